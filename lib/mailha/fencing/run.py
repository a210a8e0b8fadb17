# SPDX-License-Identifier: GPL-2.0-or-later
"""Run a fence agent, from the command line to the exit code.

The exit codes are those that Pacemaker expects: 0 for success (for status: the power is on), 2 if
status finds the power off, and 1 for everything else. A monitor also exits with 0 if the node is
off, because the device itself works.
"""

from __future__ import annotations

import os
import re
import signal
import sys
import time
from contextlib import suppress
from types import FrameType
from typing import Callable, Mapping, NoReturn, Sequence

from mailha.agent import internal_error, loading, output
from mailha.agent.budget import ActionAlarm
from mailha.agent.values import quote_value
from mailha.common import errors
from mailha.fencing import checks
from mailha.fencing import deadline as fencing_deadline
from mailha.fencing import metadata, race, request, transition
from mailha.fencing.deadline import Deadline, Phases
from mailha.fencing.declaration import ACTIONS, FenceAgent, FenceSettings
from mailha.fencing.failures import (BmcUnreachable, FenceTimedOut, FencingFailed, InvalidOption,
                                     LoginRefused, NoResponse)
from mailha.fencing.log import FenceLog
from mailha.fencing.request import RawOptions
from mailha.fencing.transition import Power
from mailha.node.machine import Machine

DONE = 0
FAILED = 1
IS_OFF = 2

_STDIN_TIMEOUT = 25.0
"""Timeout in seconds for reading stdin, unless it is a terminal."""

_SUCCESS_LINES = {"off": "Success: Powered OFF", "on": "Success: Powered ON",
                  "reboot": "Success: Rebooted"}
"""Printed on stdout, with the same wording as other fence agents."""


def main(agent: FenceAgent) -> NoReturn:
    """Run the action from the command line (or from stdin if there are no arguments) and exit."""
    output.open_standard_files()
    call = FenceCall(agent, sys.argv[1:], os.environ, FenceLog(agent.name),
                     begun=loading.start_time())
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, call.interrupt)
    # The parent may have set SIGCHLD to "ignore", which would hide the exit status of our children.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    # Skip interpreter shutdown: it is not needed, and it could hang waiting for a thread.
    os._exit(call.perform())


class FenceCall:
    """One call of a fence agent.

    agent: the declaration.
    arguments: the command line; if it is empty, the options are read from stdin.
    log: writes the messages.
    clock, sleep: the time functions, which tests replace.
    begun: the start time of the action, as a value of the clock; by default, the current time.
    """

    def __init__(self, agent: FenceAgent, arguments: Sequence[str],
                 environment: Mapping[str, str], log: FenceLog, *,
                 clock: Callable[[], float] = time.monotonic,
                 sleep: Callable[[float], None] = time.sleep, begun: float | None = None) -> None:
        self._agent = agent
        self._arguments = arguments
        self._by_fencer = environment.get("PCMK_service") == "pacemaker-fenced"
        self._log = log
        self._clock = clock
        self._sleep = sleep
        self._start = clock() if begun is None else begun
        self._phases = Phases(clock)
        self._alarm = ActionAlarm(self._timeout_error)
        self._raw_options = RawOptions()
        self._settings: FenceSettings | None = None
        self._action = ""
        self._result: int | BaseException | None = None
        self._is_reporting = False
        self._debug_file = ""
        self._power_on_error = ""

    def perform(self) -> int:
        """Run the action, print its result, and return the exit code. Never raises."""
        try:
            try:
                self._set_result(self._perform())
            finally:
                self._is_reporting = True
                self._alarm.disarm()
        # This is the only place that catches every exception. Without it, Pacemaker's log would
        # show a traceback instead of the reason why a node was not fenced.
        except BaseException as error:
            self._set_result(error)
        try:
            self._report()
        except BaseException:       # out of memory or file descriptors
            output.write_stderr(output.FALLBACK_REASON)
        return self._result if isinstance(self._result, int) else FAILED

    def interrupt(self, number: int, frame: FrameType | None) -> None:
        """Handle a termination signal, so that the BMC session is closed before the exit."""
        if self._is_reporting:
            return
        signal.signal(number, signal.SIG_IGN)
        self._set_result(FencingFailed(f"{self._action or 'the agent'} was interrupted by signal "
                                       f"{number} before it finished"))
        self._alarm.arm(2 * fencing_deadline.RESERVED_TIME)
        # Use an exception that no retry loop can mistake for an ordinary failure of the BMC.
        raise KeyboardInterrupt

    def _set_result(self, result: int | BaseException) -> None:
        """Record the result (an exit code or an exception), unless one is already recorded.

        The first result wins. Once the power has been read as off, the node is fenced, even if the
        power-on or the logout fails afterwards.
        """
        if self._result is None:
            self._result = result

    def _perform(self) -> int:
        """Run the action and return the exit code. May raise any exception."""
        is_interactive = not self._arguments and os.isatty(0)
        if is_interactive:
            self._log.finding("INFO", "reading name=value lines from the terminal until Ctrl-D; "
                              "see --help for the command-line options")
        else:
            self._alarm.arm(_STDIN_TIMEOUT)
        options = self._agent.options
        self._raw_options = request.from_arguments(self._arguments, options) if self._arguments \
            else request.from_lines(request.read_all(0), options)
        if is_interactive:
            self._start = self._clock()     # the time spent typing does not count
        texts = self._raw_options.texts
        for name, show in (("help", metadata.usage), ("version", metadata.version)):
            if texts.get(name, "0").lower() in ("1", "yes", "on", "true"):
                return self._show(show(self._agent))
        action = texts.get("action", "reboot").strip().lower()
        if action in ("metadata", "meta-data", "manpage"):
            return self._show(metadata.text(self._agent))
        if action not in ACTIONS:
            raise InvalidOption(f"unrecognised action {quote_value(action)}",
                                remedy=f"use one of {', '.join(ACTIONS)}")
        self._action = action
        settings = self._load_settings()
        if action == "validate-all":
            return FAILED if checks.validate_all(self._agent, settings, self._log) else DONE
        settings.require()
        self._check_settings(settings)
        return self._act_on_bmc(settings)

    def _show(self, text: str) -> int:
        """Write a document to stdout. Raises errors.Failed if that fails."""
        output.write_stdout(text.encode())
        return DONE

    def _load_settings(self) -> FenceSettings:
        """Parse the settings, configure logging from them, and return them."""
        given, log = self._raw_options, self._log
        settings = self._settings = FenceSettings(self._agent, given.texts, hide=log.hide,
                                                  nodename=given.nodename)
        level = settings["verbose_level"]
        log.verbose = bool(settings["verbose"] if level is None else level)
        log.quiet = bool(settings["quiet"])
        self._debug_file = settings["debug_file"] or ""
        if self._debug_file and not self._debug_file.startswith("/"):
            # fence_ipmilan would create the file in Pacemaker's working directory.
            given.notes.append("option debug_file is ignored, because it is not an absolute path")
            self._debug_file = ""
        for note in given.notes:
            if self._action == "validate-all":
                log.finding("WARNING", note)
            else:                           # a warning from every monitor would flood the log
                (log.debug if self._action == "monitor" else log.warning)(note)
        for remark in settings.ignored_options():
            (log.info if self._action in _SUCCESS_LINES else log.debug)(remark)
        return settings

    def _check_settings(self, settings: FenceSettings) -> None:
        """Raise an error if the settings conflict or the action targets the wrong node."""
        checks.require_right_node(settings, self._action, by_fencer=self._by_fencer)
        if self._by_fencer and self._action == "status":
            checks.require_known_node(self._agent, settings)
        for finding in checks.findings(self._agent, settings):
            if isinstance(finding, BaseException):
                raise finding
            self._log.debug(finding)

    def _act_on_bmc(self, settings: FenceSettings) -> int:
        """Run an action that needs the BMC and return the exit code. Raises FencingFailed."""
        delay = settings["delay"] if self._action in ("off", "reboot") else 0.0
        time_limit = fencing_deadline.time_limit(self._action, settings.largest_timeout())
        # Count from the start of the process, which can be slow on a busy machine.
        self._alarm.arm(self._start + delay + time_limit - self._clock())
        if delay:
            with self._phases("delay"):
                self._sleep(max(0.0, self._start + delay - self._clock()))
        deadline = settings.deadline = Deadline(
            self._start + delay + time_limit - fencing_deadline.RESERVED_TIME - self._clock(),
            self._clock,
            self._sleep)
        deadline.subject = f"{self._action} at {settings.address()}"
        if self._action in _SUCCESS_LINES:
            deadline.remedy = "raise power_timeout if the BMC is just slow"
        power = Power(lambda: self._agent.connect(settings), deadline, self._phases,
                      settings.address())
        try:
            if self._action in ("off", "reboot") and settings["race_delay"]:
                self._wait_for_race(power, settings, time_limit)
            code = self._run_power_action(power, settings["power_wait"])
            self._set_result(code)
            return code
        except BaseException as failure:
            self._set_result(failure)   # record it now, because the logout may fail too
            raise
        finally:
            power.close()

    def _wait_for_race(self, power: Power, settings: FenceSettings, time_limit: float) -> None:
        """Wait in race.wait(), then restart the deadline so that the action has its full time."""
        max_delay = settings["race_delay"]
        self._alarm.arm(max_delay + time_limit)
        power.deadline.restart(max_delay + time_limit)
        with self._phases("race"):
            race.wait(power, Machine(), settings.nodename or settings["node"] or "", max_delay)
        self._alarm.arm(time_limit)
        power.deadline.restart(time_limit - fencing_deadline.RESERVED_TIME)

    def _run_power_action(self, power: Power, power_wait: float) -> int:
        """Run the action and return the exit code.

        power_wait: seconds between off and on in a reboot.
        """
        if self._action == "off":
            transition.off(power)
        elif self._action == "on":
            transition.on(power)
        elif self._action == "reboot":
            transition.off(power)
            self._set_result(DONE)
            self._alarm.arm(power_wait + transition.POWER_ON_TIMEOUT
                            + 2 * fencing_deadline.RESERVED_TIME)
            # This text is reported if the next call raises an internal error.
            self._power_on_error = "the power-on command was not sent"
            self._power_on_error = transition.power_on_after_reboot(power, power_wait)
        else:
            with self._phases("read"):
                is_on = power.is_on()
            return DONE if is_on or self._action == "monitor" else IS_OFF
        return DONE

    def _timeout_error(self, location: str) -> FenceTimedOut:
        """Return the error for an action that is still running when the process must exit."""
        elapsed = f"{self._clock() - self._start:.1f} s"
        if self._settings is None:
            return FenceTimedOut(
                f"reading the options timed out after {elapsed}: stdin was not closed")
        return FenceTimedOut(f"{self._action} at {self._settings.address()} timed out after "
                             f"{elapsed}: the agent was blocked")

    def _report(self) -> None:
        """Log the summary line, and print the result or the reason."""
        result = self._result
        if isinstance(result, BaseException):
            reason = self._reason(result)
            self._log_summary("failed", f'reason="{reason}"')
            self._log.reason(reason)
        elif self._settings is not None and self._action != "validate-all":
            if self._action == "status":
                self._print("Status: OFF" if result == IS_OFF else "Status: ON")
            elif self._power_on_error:
                # Report success, because the node is fenced. The administrator must power it on.
                self._print(_SUCCESS_LINES["off"])
                warning = f"the node was fenced, but did not power on again: {self._power_on_error}"
                self._log.warning(warning)
                if not self._log.verbose:
                    self._log.finding("WARNING", avoid_timeout_words(warning))
            elif self._action in _SUCCESS_LINES:
                self._print(_SUCCESS_LINES[self._action])
            self._log_summary("off" if result == IS_OFF else "ok")
        if self._debug_file:
            self._log.append_to(self._debug_file)

    def _print(self, text: str) -> None:
        """Print the result. A write error is ignored, because the action is already done."""
        with suppress(errors.Failed):
            output.write_stdout(f"{text}\n".encode())

    def _log_summary(self, result: str, *extra: str) -> None:
        """Log the action, the node, the result and the duration of each phase."""
        fields = [f"action={self._action or '-'}"]
        if self._settings is not None:
            node = self._settings.nodename or self._settings["node"]
            fields += [f"node={node or '-'}", f"ip={self._settings['ip'] or '-'}"]
        fields += [f"result={result}", *self._phases.fields(), *extra]
        log = self._log.error if result == "failed" else \
            self._log.trace if self._action == "monitor" else self._log.info
        log(" ".join(fields))

    def _reason(self, error: BaseException) -> str:
        """Return the reason, worded so that Pacemaker does not mistake it for a timeout."""
        failure = internal_error.to_failure(error, self._action or "the agent", self._log)
        if isinstance(failure, (FenceTimedOut, NoResponse, BmcUnreachable)):
            return str(failure)
        hint = self._login_hint(self._settings) \
            if isinstance(failure, LoginRefused) and self._settings else ""
        return avoid_timeout_words(f"{failure}{hint}")

    def _login_hint(self, settings: FenceSettings) -> str:
        """Return a likely cause of a refused login, to append to the reason."""
        if not settings["username"]:
            unknown = ", ".join(self._raw_options.unknown)
            return f" (username is not set{f'; unknown and ignored: {unknown}' if unknown else ''})"
        # fence_ipmilan strips spaces around a password, so a definition that works with that agent
        # may contain stray ones.
        password = settings.cached_secret("password")
        return "" if password == password.strip() else \
            " (the spaces around the given password are part of it)"


def avoid_timeout_words(reason: str) -> str:
    """Replace the words that make Pacemaker treat a failure as a timeout.

    These words occur in option names and in messages from libraries and devices.
    """
    reason = reason.replace("raise power_timeout",
                            "follow 'A slow BMC' in /usr/share/doc/mailha/docs/fencing.md")
    reason = re.sub("timeout", "time-out", reason, flags=re.IGNORECASE)
    return re.sub("timed out", "ran out of time", reason, flags=re.IGNORECASE)
