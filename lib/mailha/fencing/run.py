# SPDX-License-Identifier: GPL-2.0-or-later
"""Run a fence agent: from the command line to the exit code.

Exit codes as Pacemaker reads them: 0 done, for status also "the power is on"; 2 status: the power
is off; 1 for everything else. A monitor of a node that is off is no failure of the device, so it is
0 too.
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

from mailha.agent import defect, loading, output
from mailha.agent.budget import Watchdog
from mailha.agent.values import shown
from mailha.common import errors
from mailha.fencing import checks
from mailha.fencing import deadline as fencing_deadline
from mailha.fencing import metadata, race, request, transition
from mailha.fencing.deadline import Deadline, Phases
from mailha.fencing.declaration import ACTIONS, FenceAgent, FenceSettings
from mailha.fencing.failures import (FencingFailed, LoginRefused, NoAnswer, TimeUp, Unreachable,
                                     WrongInput)
from mailha.fencing.log import FenceLog
from mailha.fencing.request import Given
from mailha.fencing.transition import Power
from mailha.node.machine import Machine

DONE = 0
FAILED = 1
IS_OFF = 2

_INPUT = 25.0
"""Seconds to read stdin, unless it is a terminal."""

_ANSWERS = {"off": "Success: Powered OFF", "on": "Success: Powered ON",
            "reboot": "Success: Rebooted"}
"""On stdout, word by word as fence agents say it."""


def main(agent: FenceAgent) -> NoReturn:
    """Do what the command line asks for, or without any arguments stdin, and end the process."""
    output.open_standard_files()
    call = FenceCall(agent, sys.argv[1:], os.environ, FenceLog(agent.name), begun=loading.begun())
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, call.interrupt)
    # Whoever has it ignored bequeaths that, and then no child's exit status can be had.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    # Nothing is to be saved by taking the interpreter apart; a thread could hang in it.
    os._exit(call.perform())


class FenceCall:
    """One call of an agent.

    agent: its declaration. arguments: of the command line, none to read stdin. log: where its words
    go. clock, sleep: a test has its own. begun: when the time of the action began, by that clock;
    without it, now.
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
        self._begun = clock() if begun is None else begun
        self._phases = Phases(clock)
        self._watchdog = Watchdog(self._time_up)
        self._given = Given()
        self._settings: FenceSettings | None = None
        self._action = ""
        self._result: int | BaseException | None = None
        self._is_answering = False
        self._debug_file = ""
        self._stays_off = ""

    def perform(self) -> int:
        """Do the action, print its result, and return the exit code. Never raises."""
        try:
            try:
                self._settle(self._perform())
            finally:
                self._is_answering = True
                self._watchdog.disarm()
        # The one place that catches everything: else Pacemaker's log would have a traceback in
        # place of the reason why a node was not fenced.
        except BaseException as error:
            self._settle(error)
        try:
            self._answer()
        except BaseException:       # without memory, or where no file can be opened any more
            output.complain(output.LAST_RESORT)
        return self._result if isinstance(self._result, int) else FAILED

    def interrupt(self, number: int, frame: FrameType | None) -> None:
        """Handle a signal that ends the agent: close the session with the controller first."""
        if self._is_answering:
            return
        signal.signal(number, signal.SIG_IGN)
        self._settle(FencingFailed(f"{self._action or 'the agent'} was interrupted by signal "
                                   f"{number} and is not done"))
        self._watchdog.end_in(2 * fencing_deadline.RESERVE)
        # No code on the way handles this as an ordinary failure and goes on.
        raise KeyboardInterrupt

    def _settle(self, result: int | BaseException) -> None:
        """Keep the first result: an exit code, or the exception.

        Once the power has been read as off, the node is fenced, even if "on" or the logout fails
        afterwards.
        """
        if self._result is None:
            self._result = result

    def _perform(self) -> int:
        """Do the action and return the exit code. Raises any exception."""
        by_a_person = not self._arguments and os.isatty(0)
        if by_a_person:
            self._log.finding("INFO", "reading lines of name=value from the terminal, up to "
                              "Ctrl-D; --help shows the options of the command line")
        else:
            self._watchdog.end_in(_INPUT)
        options = self._agent.options
        self._given = request.from_arguments(self._arguments, options) if self._arguments \
            else request.from_lines(request.read_all(0), options)
        if by_a_person:
            self._begun = self._clock()     # who may take his time to type
        texts = self._given.texts
        for name, show in (("help", metadata.usage), ("version", metadata.version)):
            if texts.get(name, "0").lower() in ("1", "yes", "on", "true"):
                return self._show(show(self._agent))
        action = texts.get("action", "reboot").strip().lower()
        if action in ("metadata", "meta-data", "manpage"):
            return self._show(metadata.text(self._agent))
        if action not in ACTIONS:
            raise WrongInput(f"unrecognised action {shown(action)}",
                             remedy=f"give one of {', '.join(ACTIONS)}")
        self._action = action
        settings = self._understand()
        if action == "validate-all":
            return FAILED if checks.validate_all(self._agent, settings, self._log) else DONE
        settings.require()
        self._require_sense(settings)
        return self._act(settings)

    def _show(self, text: str) -> int:
        """Write a document to stdout. Raises errors.Failed if nobody can read it."""
        output.publish(text.encode())
        return DONE

    def _understand(self) -> FenceSettings:
        """Return the settings, and set up the log as they want it."""
        given, log = self._given, self._log
        settings = self._settings = FenceSettings(self._agent, given.texts, hide=log.hide,
                                                  nodename=given.nodename)
        level = settings["verbose_level"]
        log.verbose = bool(settings["verbose"] if level is None else level)
        log.quiet = bool(settings["quiet"])
        self._debug_file = settings["debug_file"] or ""
        if self._debug_file and not self._debug_file.startswith("/"):
            # fence_ipmilan writes it into whatever directory Pacemaker runs it in.
            given.notes.append("option debug_file is no absolute path, so that nothing is written "
                               "to it")
            self._debug_file = ""
        for note in given.notes:
            if self._action == "validate-all":
                log.finding("WARNING", note)
            else:                           # every minute is too often
                (log.debug if self._action == "monitor" else log.warning)(note)
        for remark in settings.idle():
            (log.info if self._action in _ANSWERS else log.debug)(remark)
        return settings

    def _require_sense(self, settings: FenceSettings) -> None:
        """Raise what is wrong with the settings together, or with the node."""
        checks.require_right_node(settings, self._action, by_fencer=self._by_fencer)
        if self._by_fencer and self._action == "status" \
                and not (settings["node"] or settings["port_as_ip"]):
            # The fencer asks so only where it does not know for which node the device is.
            self._log.warning(f"the device at {settings.address()} says for every node that it can "
                              f"fence it, now for {settings.nodename or 'one without a name'}: set "
                              "pcmk_host_list, and node")
        for finding in checks.findings(self._agent, settings):
            if isinstance(finding, BaseException):
                raise finding
            self._log.debug(finding)

    def _act(self, settings: FenceSettings) -> int:
        """Do what needs the controller and return the exit code. Raises FencingFailed."""
        delay = settings["delay"] if self._action in ("off", "reboot") else 0.0
        seconds = fencing_deadline.seconds(self._action, settings.slowness())
        # A busy machine may have taken some of it to start this process.
        self._watchdog.end_in(self._begun + delay + seconds - self._clock())
        if delay:
            with self._phases("delay"):
                self._sleep(max(0.0, self._begun + delay - self._clock()))
        deadline = settings.deadline = Deadline(
            self._begun + delay + seconds - fencing_deadline.RESERVE - self._clock(), self._clock,
            self._sleep)
        deadline.what = f"{self._action} at {settings.address()}"
        if self._action in _ANSWERS:
            deadline.remedy = "raise power_timeout if the controller is merely slow"
        power = Power(lambda: self._agent.connect(settings), deadline, self._phases,
                      settings.address())
        try:
            if self._action in ("off", "reboot") and settings["race_delay"]:
                self._let_rival_win(power, settings, seconds)
            code = self._switch(power, settings["power_wait"])
            self._settle(code)
            return code
        except BaseException as failure:
            self._settle(failure)       # now, as the end of the session may fail too
            raise
        finally:
            power.close()

    def _let_rival_win(self, power: Power, settings: FenceSettings, seconds: float) -> None:
        """Wait as race.wait() does; the action has its whole time after that."""
        longest = settings["race_delay"]
        self._watchdog.end_in(longest + seconds)
        power.deadline.begin_anew(longest + seconds)
        with self._phases("race"):
            race.wait(power, Machine(), settings.nodename or settings["node"] or "", longest)
        self._watchdog.end_in(seconds)
        power.deadline.begin_anew(seconds - fencing_deadline.RESERVE)

    def _switch(self, power: Power, wait: float) -> int:
        """Do the action and return the exit code. wait: seconds between off and on of a reboot."""
        if self._action == "off":
            transition.off(power)
        elif self._action == "on":
            transition.on(power)
        elif self._action == "reboot":
            transition.off(power)
            self._settle(DONE)
            self._watchdog.end_in(wait + transition.ON_AGAIN + 2 * fencing_deadline.RESERVE)
            self._stays_off = "it was not ordered on"       # should a defect keep it from that
            self._stays_off = transition.on_again(power, wait)
        else:
            with self._phases("read"):
                is_on = power.is_on()
            return DONE if is_on or self._action == "monitor" else IS_OFF
        return DONE

    def _time_up(self, place: str) -> TimeUp:
        """Return the failure of an action that is still not done when the process has to end."""
        if self._settings is None:
            what = "reading what is to be done timed out: stdin was not closed"
        else:
            what = f"{self._action} at {self._settings.address()} timed out: something hangs"
        return TimeUp(f"{what} after {self._clock() - self._begun:.1f} s")

    def _answer(self) -> None:
        """Write the log's one line, and the answer or the reason."""
        result = self._result
        if isinstance(result, BaseException):
            reason = self._reason(result)
            self._record("failed", f'reason="{reason}"')
            self._log.reason(reason)
        elif self._settings is not None and self._action != "validate-all":
            if self._action == "status":
                self._say("Status: OFF" if result == IS_OFF else "Status: ON")
            elif self._stays_off:
                # Fenced, and that is what the cluster waits for; but somebody has to see to it.
                self._say(_ANSWERS["off"])
                warning = f"the node was fenced and is not on again: {self._stays_off}"
                self._log.warning(warning)
                if not self._log.verbose:
                    self._log.finding("WARNING", in_other_words(warning))
            elif self._action in _ANSWERS:
                self._say(_ANSWERS[self._action])
            self._record("off" if result == IS_OFF else "ok")
        if self._debug_file:
            self._log.append_to(self._debug_file)

    def _say(self, text: str) -> None:
        """Write the answer; that nobody reads it does not change what was done."""
        with suppress(errors.Failed):
            output.publish(f"{text}\n".encode())

    def _record(self, result: str, *more: str) -> None:
        """Log what was done, for which node, how it ended, and where the time went."""
        fields = [f"action={self._action or '-'}"]
        if self._settings is not None:
            node = self._settings.nodename or self._settings["node"]
            fields += [f"node={node or '-'}", f"ip={self._settings['ip'] or '-'}"]
        fields += [f"result={result}", *self._phases.fields(), *more]
        say = self._log.error if result == "failed" else \
            self._log.trace if self._action == "monitor" else self._log.info
        say(" ".join(fields))

    def _reason(self, error: BaseException) -> str:
        """Return the reason in words that Pacemaker does not misunderstand."""
        failure = defect.failure_of(error, self._action or "the agent", self._log)
        if isinstance(failure, (TimeUp, NoAnswer, Unreachable)):
            return str(failure)
        hint = self._hint(self._settings) if isinstance(failure, LoginRefused) and self._settings \
            else ""
        return in_other_words(f"{failure}{hint}")

    def _hint(self, settings: FenceSettings) -> str:
        """Return what may be behind a refused login, as a part of the reason."""
        if not settings["username"]:
            unknown = ", ".join(self._given.unknown)
            return f" (username is not set{f'; unknown and ignored: {unknown}' if unknown else ''})"
        # fence_ipmilan loses them, so that they may stand in a definition that works with it.
        password = settings.known("password")
        return "" if password == password.strip() else \
            " (blanks at the ends of the given password are part of it)"


def in_other_words(reason: str) -> str:
    """Return a reason without the words by which Pacemaker knows a timeout.

    They stand in names of options, and in what libraries say.
    """
    reason = re.sub("timeout", "time-out", reason, flags=re.IGNORECASE)
    return re.sub("timed out", "ran out of time", reason, flags=re.IGNORECASE)
