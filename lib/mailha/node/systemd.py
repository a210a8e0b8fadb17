# SPDX-License-Identifier: GPL-2.0-or-later
"""Control systemd through systemctl, and implement sd_notify(3) for the config-sync sender.

While PID 1 re-executes itself (systemctl daemon-reexec, every systemd upgrade), connections break
and systemd does not respond. That means "try again", never "not running" (Pacemaker pull requests
3880 and 3927). systemctl fails immediately in this case, so Systemd retries it until the timeout.
The functions list_units(), show() and is_active() ask only once.

mailha.steps.units makes the same queries on a Node, with the parsers of this module.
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
    """systemd did not respond in time, so the state of the units is unknown."""


class UnitError(errors.Failed):
    """systemd refused the request."""


class NoSuchUnit(UnitError):
    """systemd has no unit of that name."""


class UnitMasked(UnitError):
    """The unit is masked, so it cannot be started."""


_NO_OP_PROGRAMS = ("/bin/true", "/usr/bin/true")


class Unit(NamedTuple):
    """A unit as systemd reports it.

    name: the real name, which differs from the requested name if that is an alias.
    load: "loaded", "masked", "not-found", "error", "bad-setting"...
    active: "active", "reloading", "inactive", "failed", "activating", "deactivating" or
        "maintenance".
    sub: "running", "exited", "dead", "auto-restart"...
    job: the queued job ("start", "stop", "restart"...), or "".
    control_group: "" if the unit has none.
    commands: the argument lists of ExecStart=, each beginning with the path of the program.
    files: the unit file and its drop-ins, in the order in which they apply.
    outdated: True if one of these files has changed since systemd read it.
    enabled: the UnitFileState property: "enabled", "disabled", "static"...
    restart, stop_timeout: the values of Restart= and TimeoutStopSec=; the latter can be "infinity".
    condition, assertion: True if the conditions and assertions held at the last start.
    result: the result of the last run; "success" unless it failed.
    kind, pid_file, user, group: Type=, PIDFile=, User= and Group= of a service.
    commands_before: like `commands`, for ExecStartPre=.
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
    user: str = ""
    group: str = ""
    commands_before: Sequence[Sequence[str]] = ()

    @property
    def is_wrapper(self) -> bool:
        """True if the unit only runs /bin/true, like Debian's postgresql.service."""
        return bool(self.commands) and all(command[0] in _NO_OP_PROGRAMS
                                           for command in self.commands)


_PROPERTIES = ("Id", "LoadState", "ActiveState", "SubState", "Job", "ControlGroup", "ExecStart",
               "FragmentPath", "DropInPaths", "NeedDaemonReload", "UnitFileState", "Restart",
               "TimeoutStopUSec", "ConditionResult", "AssertResult", "Result", "Type", "PIDFile",
               "User", "Group", "ExecStartPre")


class Systemd:
    """The service manager.

    timeout: the default timeout of a call, in seconds.

    Every method raises SystemdUnavailable if systemd does not respond in time, and UnitError if
    systemd refuses the request.
    """

    def __init__(self, root: str = "", timeout: float = DEFAULT_TIMEOUT,
                 children: Children | None = None) -> None:
        self._children = children or Children()
        self._runtime_directory = root + "/run/systemd/system"
        self.timeout = timeout

    def running(self) -> bool:
        """Return True if systemd is the init system, as sd_booted(3) does."""
        return os.path.isdir(self._runtime_directory)

    def units(self, names: Sequence[str], *, timeout: float | None = None) -> dict[str, Unit]:
        """Return the state of each unit, keyed by the requested name.

        systemd loads units that are not in memory. An invalid name, or a template without an
        instance ("x@.service"), is "not-found".
        """
        deadline = self._deadline(timeout)
        units = {name: Unit(name, "not-found", "inactive", "dead") for name in names}
        loadable = [name for name in units if _is_loadable(name)]
        if not loadable:
            return units
        while True:
            results = self._show(_PROPERTIES, loadable, deadline)
            queued = set(map(_job_of, results)) - {""}
            jobs = self._jobs(deadline) if queued else {}
            # If a job ended between the two queries, the unit state is outdated, so query again.
            if queued.issubset(jobs):
                break
        for name, properties in zip(loadable, results):
            units[name] = _parse_unit(name, properties, jobs.get(_job_of(properties), ("", ""))[0])
        return units

    def active(self, names: Sequence[str], *, timeout: float | None = None) -> dict[str, Unit]:
        """Return the units that are loaded and active, with only their name and state.

        This is cheaper than units(): it is a single request for any number of units, whereas
        units() makes systemd collect all properties of each unit. Aliases are not resolved.
        """
        output = self._systemctl(self._deadline(timeout), "list-units", "--full", "--plain",
                                 "--no-legend", "--", *filter(_is_loadable, names))
        return {unit.name: unit for unit in parse_units(output)
                if unit.load == "loaded" and unit.active == "active"}

    def start(self, unit: str, *, timeout: float | None = None) -> str:
        """Queue a start without waiting. Return the job id, or "" if the job is already done."""
        return self._queue_job("start", unit, self._deadline(timeout))

    def restart(self, unit: str, *, timeout: float | None = None) -> str:
        """Queue a restart without waiting, and return the job id."""
        return self._queue_job("restart", unit, self._deadline(timeout))

    def stop(self, unit: str, *, timeout: float | None = None) -> str:
        """Queue a stop without waiting. Return the job id, or "" if the job is already done."""
        return self._queue_job("stop", unit, self._deadline(timeout))

    def job_state(self, job: str, *, timeout: float | None = None) -> str:
        """Return "waiting" or "running"; "" if the job is done, has failed or was cancelled."""
        return self._jobs(self._deadline(timeout)).get(job, ("", ""))[1]

    def cancel(self, job: str, *, timeout: float | None = None) -> None:
        """Cancel the job if it still exists."""
        deadline = self._deadline(timeout)
        if job in self._jobs(deadline):
            self._systemctl(deadline, "cancel", job)

    def kill(self, unit: str, *, timeout: float | None = None) -> None:
        """Send SIGKILL to all processes of the unit. An unknown unit is ignored."""
        try:
            self._systemctl(self._deadline(timeout), "kill", "--signal=SIGKILL", "--", unit)
        except NoSuchUnit:
            pass

    def reset_failed(self, unit: str, *, timeout: float | None = None) -> None:
        """Reset the failed state and the start counter of the unit, if it is still loaded."""
        try:
            self._systemctl(self._deadline(timeout), "reset-failed", "--", unit)
        except NoSuchUnit:
            pass

    def reload(self, *, timeout: float | None = None) -> None:
        """Make systemd read its unit files again (daemon-reload), and wait for it."""
        self._systemctl(self._deadline(timeout), "daemon-reload")

    def state(self, *, timeout: float | None = None) -> str:
        """Return the state of the whole system: "running", "degraded", "starting", "stopping"..."""
        [properties] = self._show(("SystemState",), (), self._deadline(timeout))
        return properties.get("SystemState", "")

    def _deadline(self, timeout: float | None) -> float:
        """Return the deadline for a call that starts now."""
        return time.monotonic() + (self.timeout if timeout is None else timeout)

    def _queue_job(self, verb: str, unit: str, deadline: float) -> str:
        """Queue a job and return its id."""
        self._systemctl(deadline, verb, "--no-block", "--", unit)
        return _job_of(self._show(("Id", "Job"), (unit,), deadline)[0])

    def _show(self, properties: Sequence[str], units: Sequence[str], deadline: float
              ) -> list[dict[str, str]]:
        """Return the properties of each unit, or of the manager if no unit is given."""
        output = self._systemctl(deadline, "show", "--property=" + ",".join(properties), "--",
                                 *units)
        results = parse_properties(output)
        if len(results) != (len(units) or 1):
            raise SystemdUnavailable(
                f"systemctl returned {len(results)} units instead of {len(units)}")
        return results

    def _jobs(self, deadline: float) -> dict[str, tuple[str, str]]:
        """Return (type, state) of every queued job, by job id."""
        rows = map(str.split, self._systemctl(deadline, "list-jobs", "--no-legend", "--plain")
                   .splitlines())
        return {row[0]: (row[2], row[3]) for row in rows if len(row) >= 4 and row[0].isdigit()}

    def _systemctl(self, deadline: float, *arguments: str) -> str:
        """Run systemctl and return its output. Retry while it cannot reach systemd."""
        if not self.running():
            raise SystemdUnavailable("cannot query systemd: it is not running on this node",
                                     remedy="boot with systemd, or use manager=direct")
        attempt = 0
        while True:
            try:
                return self._children.run(
                    ["systemctl", "--no-pager", "--no-ask-password", *arguments],
                    timeout=max(0.1, deadline - time.monotonic())
                ).stdout.decode("utf-8", "backslashreplace")
            except ChildFailed as error:
                refusal = _parse_refusal(error)
                if refusal is not None:
                    raise refusal from None
                attempt += 1
                # Vary the pause. With a fixed pause, every attempt could collide with a program
                # that reloads systemd at the same interval.
                pause = _RETRY_PAUSE * (1 + attempt % 3)
                if error.exit_code is None or time.monotonic() + pause >= deadline:
                    raise SystemdUnavailable(
                        f"systemd is not responding: {error.reason}",
                        remedy="check PID 1 with 'systemctl status'") from None
            time.sleep(pause)


LIST_UNITS = ("systemctl", "list-units", "--plain", "--no-legend", "--full")
LIST_UNIT_FILES = ("systemctl", "list-unit-files", "--plain", "--no-legend")


def list_units(children: Children, *selection: str, timeout: float) -> list[Unit]:
    """Return units with only their name and state. Raises ChildFailed.

    selection: the options and patterns of 'systemctl list-units'.
    """
    return parse_units(os.fsdecode(children.run([*LIST_UNITS, *selection], timeout=timeout).stdout))


def show(children: Children, names: Sequence[str], wanted: str, *, timeout: float
         ) -> list[dict[str, str]]:
    """Return properties of each unit. wanted: their names, with commas. Raises ChildFailed."""
    if not names:
        return []       # systemctl would show the manager
    output = children.run(show_command(names, wanted), timeout=timeout).stdout
    return [properties for properties in parse_properties(os.fsdecode(output)) if properties]


def show_command(names: Sequence[str], wanted: str) -> list[str]:
    """Return the command for show()."""
    return ["systemctl", "show", f"--property={wanted}", "--", *names]


def is_active(children: Children, unit: str, *, timeout: float) -> bool:
    """Return True if systemd reports the unit as active. Raises ChildFailed after the timeout."""
    result = children.run(["systemctl", "is-active", unit], timeout=timeout, accept=range(256))
    return result.code == 0


def parse_units(output: str) -> list[Unit]:
    """Parse the output of LIST_UNITS."""
    units = []
    for line in output.splitlines():
        if line.strip():
            name, load, active, sub = [*line.split(), "", "", ""][:4]
            units.append(Unit(name, load, active, sub))
    return units


def parse_unit_files(output: str) -> dict[str, str]:
    """Parse the output of LIST_UNIT_FILES. Return a state such as "enabled" for each name."""
    return {row[0]: row[1] for row in map(str.split, output.splitlines()) if len(row) > 1}


def parse_properties(output: str) -> list[dict[str, str]]:
    """Parse the output of 'systemctl show'. The lines of one property (ExecStart) are joined."""
    results = []
    for block in output.split("\n\n"):
        properties: dict[str, str] = {}
        for line in block.splitlines():
            name, _, value = line.partition("=")
            properties[name] = f"{properties[name]} {value}" if name in properties else value
        results.append(properties)
    return results


_UNREACHABLE_PATTERN = "connect|timed out|broken pipe|activate|not provided"


def _parse_refusal(error: ChildFailed) -> UnitError | None:
    """Return the error if systemd refused the request; None if systemctl did not reach systemd.

    Only the error text distinguishes the two cases. LC_ALL=C keeps it in English.
    """
    text = error.stderr.decode("utf-8", "backslashreplace").strip()
    reason = f"systemd refused the request: {text or error.reason}"
    if " is masked" in text:
        return UnitMasked(reason)
    if "not loaded" in text or "not found" in text:
        return NoSuchUnit(reason)
    return None if not text or re.search(_UNREACHABLE_PATTERN, text,
                                         re.IGNORECASE) else UnitError(reason)


def _job_of(properties: dict[str, str]) -> str:
    """Return the id of the job that is queued for a unit, or ""."""
    number = properties.get("Job", "")
    return "" if number == "0" else number


def _parse_unit(name: str, properties: dict[str, str], job: str) -> Unit:
    """Build a Unit from 'systemctl show', which omits properties that the unit type lacks."""

    def value(key: str, default: str = "") -> str:
        return properties.get(key) or default

    def commands(key: str) -> list[list[str]]:
        found = re.findall(r"\{ path=(.*?) ; argv\[\]=(.*?) ; ", value(key))
        return [[path, *arguments.split(" ")[1:]] for path, arguments in found]

    return Unit(value("Id", name), value("LoadState"), value("ActiveState"), value("SubState"), job,
                value("ControlGroup"),
                commands=commands("ExecStart"), commands_before=commands("ExecStartPre"),
                files=[*value("FragmentPath").split(), *value("DropInPaths").split()],
                outdated=value("NeedDaemonReload") == "yes", enabled=value("UnitFileState"),
                restart=value("Restart", "no"), stop_timeout=value("TimeoutStopUSec", "infinity"),
                condition=value("ConditionResult") != "no", assertion=value("AssertResult") != "no",
                result=value("Result", "success"), kind=value("Type"), pid_file=value("PIDFile"),
                user=value("User"), group=value("Group"))


def _is_loadable(name: str) -> bool:
    """Return True if the name is a valid unit name and not a template without an instance."""
    return len(name) < 256 and re.fullmatch(
        r"[A-Za-z0-9:_.\\-]+(@[A-Za-z0-9:_.\\@-]+)?\.[a-z]+", name) is not None


def notify(*assignments: str) -> bool:
    """Send a state such as "READY=1" to systemd. Return True if it was sent.

    Never raises, because the service works even if the notification is lost.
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
    """Return how often to send "WATCHDOG=1", in seconds; None if there is no watchdog."""
    text = os.environ.get("WATCHDOG_USEC", "")
    if not text.isdigit() or os.environ.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
        return None
    return int(text) / 1e6 / 2
