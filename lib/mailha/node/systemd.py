# SPDX-License-Identifier: GPL-2.0-or-later
"""The service manager, asked through the command systemctl; and sd_notify(3) for our own service.

While PID 1 restarts itself (systemctl daemon-reexec, every upgrade of systemd) connections
break and nobody answers; that means "ask again", never "not running" (pacemaker pull requests
3880 and 3927). systemctl gives up at once, so it is called again until the time is over.
"""

from __future__ import annotations

import os
import re
import socket
import time
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.node.commands import ChildFailed, Children

DEFAULT_TIMEOUT = 10.0
_RETRY_PAUSE = 0.1


class SystemdUnavailable(errors.Failed):
    """systemd could not be asked in time, which says nothing about any unit."""


class UnitError(errors.Failed):
    """systemd refused."""


class NoSuchUnit(UnitError):
    """systemd has no unit of that name."""


class UnitMasked(UnitError):
    """An administrator has forbidden to start the unit."""


_NO_OPERATION = ("/bin/true", "/usr/bin/true")


class Unit(NamedTuple):
    """One unit as systemd sees it.

    name: its own name, which is not the one asked for where that is an alias. load: "loaded",
    "masked", "not-found", "error", "bad-setting"... active: "active", "reloading", "inactive",
    "failed", "activating", "deactivating", "maintenance". sub: "running", "exited", "dead",
    "auto-restart"... job: "" or what is queued for it ("start", "stop", "restart"...).
    control_group: "" for none.

    commands: the argument lists of ExecStart=, each beginning with the path of the program. files:
    its own file and its drop-ins, in the order in which they count; outdated: whether one of them
    has changed since systemd read it. enabled: whether it starts at boot, in systemd's word
    ("enabled", "disabled", "static"...). restart, stop_timeout: of the same settings, "infinity"
    being possible. condition, assertion: whether those held when it was last started. result: how
    it ended, "success" if it did not fail. kind, pid_file: of a service, as in Type= and PIDFile=.
    """

    name: str
    load: str
    active: str
    sub: str
    job: str = ""
    control_group: str = ""
    commands: Sequence[Sequence[str]] = ()
    files: Sequence[str] = ()
    outdated: bool = False
    enabled: str = ""
    restart: str = "no"
    stop_timeout: str = "infinity"
    condition: bool = True
    assertion: bool = True
    result: str = "success"
    kind: str = ""
    pid_file: str = ""

    @property
    def only_groups(self) -> bool:
        """Whether it runs nothing itself, as Debian's postgresql.service: only /bin/true."""
        return bool(self.commands) and all(command[0] in _NO_OPERATION for command in self.commands)


_PROPERTIES = ("Id", "LoadState", "ActiveState", "SubState", "Job", "ControlGroup", "ExecStart",
               "FragmentPath", "DropInPaths", "NeedDaemonReload", "UnitFileState", "Restart",
               "TimeoutStopUSec", "ConditionResult", "AssertResult", "Result", "Type", "PIDFile")


class Systemd:
    """The service manager.

    timeout: seconds that a call may take when it is not given its own. Every call raises
    SystemdUnavailable when systemd cannot be asked within that time, and UnitError when it
    refuses.
    """

    def __init__(self, root: str = "", timeout: float = DEFAULT_TIMEOUT) -> None:
        self._mark = root + "/run/systemd/system"
        self.timeout = timeout

    def running(self) -> bool:
        """Return whether systemd is this machine's init, as sd_booted(3) does."""
        return os.path.isdir(self._mark)

    def units(self, names: Sequence[str], *, timeout: float | None = None) -> dict[str, Unit]:
        """Return what systemd says about each unit, under the names asked for.

        Units that are not in memory are loaded. A name that no unit can have, and a template
        without its instance ("x@.service"), are "not-found".
        """
        deadline = self._deadline(timeout)
        found = {name: Unit(name, "not-found", "inactive", "dead") for name in names}
        asked = [name for name in found if _is_loadable(name)]
        if not asked:
            return found
        while True:
            shown = self._show(_PROPERTIES, asked, deadline)
            queued = set(map(_job_of, shown)) - {""}
            jobs = self._jobs(deadline) if queued else {}
            # A job that has ended in between has changed its unit.
            if queued.issubset(jobs):
                break
        for name, properties in zip(asked, shown):
            found[name] = _unit(name, properties, jobs.get(_job_of(properties), ("", ""))[0])
        return found

    def active(self, names: Sequence[str], *, timeout: float | None = None) -> dict[str, Unit]:
        """Return those of the units that are loaded and active, with name and state alone.

        However many they are, that is one question to systemd: for units() it puts together all
        properties of each. A unit is not found under an alias.
        """
        said = self._call(self._deadline(timeout), "list-units", "--full", "--plain", "--no-legend",
                          "--", *filter(_is_loadable, names))
        rows = [line.split() for line in said.splitlines()]
        return {row[0]: Unit(row[0], row[1], row[2], row[3]) for row in rows
                if row[1:3] == ["loaded", "active"]}

    def start(self, unit: str, *, timeout: float | None = None) -> str:
        """Queue a start and return its job, "" if it is done already; does not wait for it."""
        return self._order("start", unit, self._deadline(timeout))

    def restart(self, unit: str, *, timeout: float | None = None) -> str:
        """Queue a restart and return its job; does not wait for it."""
        return self._order("restart", unit, self._deadline(timeout))

    def stop(self, unit: str, *, timeout: float | None = None) -> str:
        """Queue a stop and return its job, "" if it is done already; does not wait for it."""
        return self._order("stop", unit, self._deadline(timeout))

    def job_state(self, job: str, *, timeout: float | None = None) -> str:
        """Return "waiting" or "running", "" when the job is gone: done, failed or cancelled."""
        return self._jobs(self._deadline(timeout)).get(job, ("", ""))[1]

    def cancel(self, job: str, *, timeout: float | None = None) -> None:
        """Cancel the job; nothing happens when it is gone."""
        deadline = self._deadline(timeout)
        if job in self._jobs(deadline):
            self._call(deadline, "cancel", job)

    def kill(self, unit: str, *, timeout: float | None = None) -> None:
        """Send SIGKILL to all processes of the unit; nothing happens when there is none."""
        try:
            self._call(self._deadline(timeout), "kill", "--signal=SIGKILL", "--", unit)
        except NoSuchUnit:
            pass

    def reset_failed(self, unit: str, *, timeout: float | None = None) -> None:
        """Forget that the unit failed, and its count of starts.

        Nothing happens when systemd has forgotten the whole unit already.
        """
        try:
            self._call(self._deadline(timeout), "reset-failed", "--", unit)
        except NoSuchUnit:
            pass

    def reload(self, *, timeout: float | None = None) -> None:
        """Make systemd read its unit files again (daemon-reload), and wait for it."""
        self._call(self._deadline(timeout), "daemon-reload")

    def state(self, *, timeout: float | None = None) -> str:
        """Return the state of the whole system: "running", "degraded", "starting", "stopping"..."""
        [shown] = self._show(("SystemState",), (), self._deadline(timeout))
        return shown.get("SystemState", [""])[0]

    def _deadline(self, timeout: float | None) -> float:
        """Return when a call that begins now has to have its answer."""
        return time.monotonic() + (self.timeout if timeout is None else timeout)

    def _order(self, order: str, unit: str, deadline: float) -> str:
        """Queue a job and return its number."""
        self._call(deadline, order, "--no-block", "--", unit)
        return _job_of(self._show(("Id", "Job"), (unit,), deadline)[0])

    def _show(self, properties: Sequence[str], units: Sequence[str], deadline: float
              ) -> list[dict[str, list[str]]]:
        """Return the values of properties, of each unit or of the manager itself.

        What has several values (ExecStart) has a line for each.
        """
        said = self._call(deadline, "show", "--property=" + ",".join(properties), "--", *units)
        found: list[dict[str, list[str]]] = []
        for block in said.split("\n\n"):
            found.append({})
            for line in block.splitlines():
                name, _, value = line.partition("=")
                found[-1].setdefault(name, []).append(value)
        if len(found) != (len(units) or 1):
            raise SystemdUnavailable(
                f"systemctl shows {len(found)} units when asked for {len(units)}")
        return found

    def _jobs(self, deadline: float) -> dict[str, tuple[str, str]]:
        """Return (type, state) of every queued job by its number."""
        rows = map(str.split, self._call(deadline, "list-jobs", "--no-legend", "--plain")
                   .splitlines())
        return {row[0]: (row[2], row[3]) for row in rows if len(row) >= 4 and row[0].isdigit()}

    def _call(self, deadline: float, *arguments: str) -> str:
        """Run systemctl and return what it prints; again and again while it reaches nobody."""
        if not self.running():
            raise SystemdUnavailable("cannot ask systemd: it is not running here",
                                     remedy="boot with systemd, or use manager=direct")
        attempt = 0
        while True:
            try:
                return Children().run(
                    ["systemctl", "--no-pager", "--no-ask-password", *arguments],
                    timeout=max(0.1, deadline - time.monotonic())
                ).stdout.decode("utf-8", "backslashreplace")
            except ChildFailed as error:
                refusal = _refusal(error)
                if refusal is not None:
                    raise refusal from None
                attempt += 1
                # Uneven, so as not to fall into step with something that reloads systemd all the
                # time: asked just before each time, it never answers.
                pause = _RETRY_PAUSE * (1 + attempt % 3)
                if error.exit_code is None or time.monotonic() + pause >= deadline:
                    raise SystemdUnavailable(
                        f"systemd does not answer: {error.reason}",
                        remedy="see whether PID 1 still lives: systemctl status") from None
            time.sleep(pause)


_UNREACHABLE = "connect|timed out|broken pipe|activate|not provided"


def _refusal(error: ChildFailed) -> UnitError | None:
    """Return systemd's refusal, None if systemctl has not reached it.

    The command tells the two apart in words only, which LC_ALL=C keeps in English.
    """
    text = error.stderr.decode("utf-8", "backslashreplace").strip()
    reason = f"systemd refuses: {text or error.reason}"
    if " is masked" in text:
        return UnitMasked(reason)
    if "not loaded" in text or "not found" in text:
        return NoSuchUnit(reason)
    return None if not text or re.search(_UNREACHABLE, text, re.IGNORECASE) else UnitError(reason)


def _job_of(properties: dict[str, list[str]]) -> str:
    """Return the number of the job that is queued for a unit, "" for none."""
    number = properties.get("Job", [""])[0]
    return "" if number == "0" else number


def _unit(name: str, properties: dict[str, list[str]], job: str) -> Unit:
    """Return the unit that systemctl shows. A property that its kind does not have is missing."""

    def one(key: str, default: str = "") -> str:
        return properties.get(key, [""])[0] or default

    commands = [command.groups() for line in properties.get("ExecStart", ())
                for command in re.finditer(r"\{ path=(.*?) ; argv\[\]=(.*?) ; ", line)]
    return Unit(one("Id", name), one("LoadState"), one("ActiveState"), one("SubState"), job,
                one("ControlGroup"),
                commands=[[path, *arguments.split(" ")[1:]] for path, arguments in commands],
                files=[*one("FragmentPath").split(), *one("DropInPaths").split()],
                outdated=one("NeedDaemonReload") == "yes", enabled=one("UnitFileState"),
                restart=one("Restart", "no"), stop_timeout=one("TimeoutStopUSec", "infinity"),
                condition=one("ConditionResult") != "no", assertion=one("AssertResult") != "no",
                result=one("Result", "success"), kind=one("Type"), pid_file=one("PIDFile"))


def _is_loadable(name: str) -> bool:
    """Return whether a unit can have this name and be loaded (no template without instance)."""
    return len(name) < 256 and re.fullmatch(
        r"[A-Za-z0-9:_.\\-]+(@[A-Za-z0-9:_.\\@-]+)?\.[a-z]+", name) is not None


def notify(*assignments: str) -> bool:
    """Send systemd a state such as "READY=1"; return whether there is one that takes it.

    Raises nothing: whether a service serves does not depend on who listens.
    """
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return False
    if address[0] == "@":
        address = "\0" + address[1:]
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC
                           | socket.SOCK_NONBLOCK) as channel:
            channel.sendto("\n".join(assignments).encode(), address)
    except OSError:
        return False
    return True


def watchdog_interval() -> float | None:
    """Return the seconds in which "WATCHDOG=1" is due at the latest; None without a watchdog."""
    text = os.environ.get("WATCHDOG_USEC", "")
    if not text.isdigit() or os.environ.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
        return None
    return int(text) / 1e6 / 2
