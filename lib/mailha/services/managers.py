# SPDX-License-Identifier: GPL-2.0-or-later
"""The two managers that start and stop the processes of a group: systemd, and the agent itself.

Both have the same methods, so start and stop are written only once. The output of the processes
goes to the journal, or to a file if they are managed directly.
"""

from __future__ import annotations

import re
import shlex
from typing import Callable, Collection, Mapping, Sequence, Union

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.systemd import NoSuchUnit, SystemdUnavailable, UnitError, UnitMasked
from mailha.services import guards, records
from mailha.services.service import SYSTEMD, Group, Service

TERM, KILL, CONT = 15, 9, 18

OUTPUT_DIRECTORY = "/var/log/mailha"

# The timeout for one query to systemd, in seconds. A healthy systemd takes milliseconds.
SYSTEMD_TIMEOUT = 10.0

_JOURNAL_TIMEOUT = 5.0
_MAX_LINES = "100"
_MAX_LINE_LENGTH = 300

_SIGNS_OF_A_CAUSE = (r"(?i)\b(fatal|emerg|panic)\b(?![./])",
                     r"(?i)\b(error|crit(ical)?)\b(?![./])",
                     r"(?i)\b(fail(ed|ure)|cannot|can't|could not|unable|denied|no such|"
                     r"not found)\b|Error:|Exception\b")
"""The patterns of a log line that tells why a service has exited, the most reliable first."""
_TIMESTAMP = r"^\d{4}[-/]\d\d[-/]\d\d[ T][\d:.,]+ ([A-Z]{3,4} \[\d+\] )?"


def manager_of(machine: Machine, group: Group, environment: Callable[[], Mapping[str, str]]
               ) -> Manager:
    """Return the manager for the group. environment() is called only for a DirectManager."""
    if group.manager == SYSTEMD:
        return SystemdManager(machine, group)
    return DirectManager(machine, group, environment())


class SystemdManager:
    """Runs the services as systemd units.

    Jobs are queued with --no-block and then polled. systemctl never waits, so neither a killed
    client nor a queued job can block the agent.
    """

    def __init__(self, machine: Machine, group: Group) -> None:
        self._machine = machine
        self._group = group
        self._jobs: dict[str, str] = {}

    def prepare(self, timeout: float, skipped: Collection[str] = ()) -> None:
        """Write the group's record to /run, then the drop-ins that guard its units (guards.py).

        skipped: the services that will not be launched. Their guards stay as they are.

        Raises errors.Failed or errors.NotAllowedHere.
        """
        if self._machine.systemd.state(timeout=min(timeout, SYSTEMD_TIMEOUT)) == "stopping":
            raise errors.Failed("this node is shutting down, so systemd will not start any units",
                                remedy="wait until the node is back")
        records.write(self._machine, self._group)
        # Pacemaker does not recover optional services, so have systemd restart them ("alone").
        services = [service._replace(alone=service.alone or not self._group.required(service))
                    for service in self._group.without(skipped).services]
        guards.prepare(self._machine, services, self._group.resource, timeout=timeout,
                       mount_points=self._group.mount_points)

    def launch(self, service: Service, timeout: float) -> None:
        """Queue the start of a unit. Raises errors.Failed or errors.NotAllowedHere."""
        # After five quick failures systemd refuses a start (StartLimitBurst), so reset the count.
        self._machine.systemd.reset_failed(service.unit, timeout=timeout)
        try:
            self._jobs[service.name] = self._machine.systemd.start(service.unit, timeout=timeout)
        except (NoSuchUnit, UnitMasked) as error:
            raise errors.NotAllowedHere(
                f"cannot start {service.name}: {error.reason}",
                remedy=f"install it, or run 'systemctl unmask {shlex.quote(service.unit)}'"
            ) from None

    def pending(self, service: Service, timeout: float) -> str:
        """Return the state of our job for the unit: "waiting", "running", or "" for no job."""
        job = self._jobs.get(service.name, "")
        return self._machine.systemd.job_state(job, timeout=timeout) if job else ""

    def abandon(self, timeout: float) -> None:
        """Cancel every job that systemd has not begun yet.

        Otherwise a unit could start, unknown to the cluster, after the agent has reported failure.

        timeout: the timeout for one query, in seconds. If a query times out, the remaining jobs are
            skipped, because little time is left.
        """
        for job in self._jobs.values():
            try:
                if self._machine.systemd.job_state(job, timeout=timeout) == "waiting":
                    self._machine.systemd.cancel(job, timeout=timeout)
            except SystemdUnavailable:
                return
            except errors.MailhaError:
                pass

    def stop(self, service: Service, timeout: float) -> None:
        """Queue the stop of a unit. Do nothing if the unit does not exist.

        systemd merges a second stop job into the first, so there is no second SIGTERM.

        Raises errors.Failed.
        """
        try:
            self._jobs[service.name] = self._machine.systemd.stop(service.unit, timeout=timeout)
        except NoSuchUnit:
            pass

    def kill(self, service: Service, timeout: float) -> None:
        """Send SIGKILL to all processes of the unit. Raises errors.Failed."""
        self._machine.systemd.kill(service.unit, timeout=timeout)

    def forget_failure(self, service: Service, timeout: float) -> None:
        """Reset the failed state of the unit, because our own SIGKILL is not a failure."""
        try:
            self._machine.systemd.reset_failed(service.unit, timeout=timeout)
        except (SystemdUnavailable, UnitError):
            pass

    def processes(self) -> dict[str, tuple[int, int]]:
        """Return no processes, because systemd tracks them."""
        return {}


class DirectManager:
    """Runs the programs without systemd units, each in a new session.

    environment: the environment of the programs.
    """

    def __init__(self, machine: Machine, group: Group, environment: Mapping[str, str]) -> None:
        self._machine = machine
        self._group = group
        self._environment = environment
        self._processes = dict(group.processes)

    def prepare(self, timeout: float, skipped: Collection[str] = ()) -> None:
        """Write the record of the group. Raises errors.Failed."""
        self._record()

    def launch(self, service: Service, timeout: float) -> None:
        """Start the program and record its process. Raises errors.Failed.

        The output goes to a file, so that an error is visible even if the service cannot open its
        own log.
        """
        output: str | None = output_path(self._group.resource, service)
        try:
            self._machine.files.make_directory(OUTPUT_DIRECTORY, 0o750)
            self._machine.files.write_atomic(output_path(self._group.resource, service), b"", 0o640)
        except errors.MailhaError:
            # A full log disk must not keep the mail service from starting.
            output = None
        command = [service.link or service.program, *service.arguments]
        pid = self._machine.children.spawn_detached(
            command, environment=self._environment, output=output)
        process = self._machine.processes.read(pid)
        if process is not None:
            self._processes[service.name] = (pid, process.start_time)
            self._record()

    def _record(self) -> None:
        """Write the record of the group with the processes started so far."""
        records.write(self._machine, self._group._replace(processes=self._processes))

    def pending(self, service: Service, timeout: float) -> str:
        """Return "", because this manager has no job queue."""
        return ""

    def abandon(self, timeout: float) -> None:
        """Do nothing, because this manager has no job queue."""

    def stop(self, service: Service, timeout: float) -> None:
        """Do nothing. The Stop class itself signals processes that belong to no unit."""

    def kill(self, service: Service, timeout: float) -> None:
        """Do nothing; see stop()."""

    def forget_failure(self, service: Service, timeout: float) -> None:
        """Do nothing, because this manager records no failures."""

    def processes(self) -> dict[str, tuple[int, int]]:
        """Return the pid and start time of each started service, by name."""
        return dict(self._processes)


Manager = Union[SystemdManager, DirectManager]


def output_path(resource: str, service: Service) -> str:
    """Return the output file of a directly managed service."""
    return f"{OUTPUT_DIRECTORY}/{resource}-{service.name}.log"


def journal_lines(machine: Machine, unit: str, since: float, priority: str = "debug") -> list[str]:
    """Return the last journal lines of a unit's processes, or [] if the journal is unreadable.

    since: a time in seconds since 1970. Older lines are skipped.
    priority: the lowest priority to include.
    """
    try:
        finished = machine.children.run(
            ["journalctl", "--quiet", "--no-pager", "--output=cat", "--reverse",
             f"--lines={_MAX_LINES}",
             f"--priority={priority}", f"--since=@{int(since)}", f"_SYSTEMD_UNIT={unit}"],
            timeout=_JOURNAL_TIMEOUT)
    except errors.MailhaError:
        return []
    # Without --reverse, systemd 252 prints the first lines instead of the last if --since is given.
    # So ask for the reverse order, and undo it here.
    return finished.stdout.decode("utf-8", "replace").splitlines()[::-1]


def last_line(machine: Machine, unit: str, since: float) -> str:
    """Return the last non-empty journal line as printable text, or ""."""
    return next(filter(None, map(printable_line, reversed(journal_lines(machine, unit, since)))),
                "")


def telling_line(machine: Machine, unit: str, since: float) -> str:
    """Return the journal line that best explains a failed start, or else the last one, or "".

    The last line is often only that of a wrapper, such as "Examine the log output."
    """
    lines = [printable_line(line) for line in journal_lines(machine, unit, since) if line.strip()]
    line = find_cause(lines) or "".join(lines[-1:])
    return re.sub(_TIMESTAMP, "", line)


def find_cause(lines: Sequence[str]) -> str:
    """Return the first of the most serious errors in a log, or "". Later ones are consequences."""
    for pattern in _SIGNS_OF_A_CAUSE:
        for line in lines:
            if re.search(pattern, line):
                return line
    return ""


def printable_line(line: str) -> str:
    """Return a log line as printable text of limited length."""
    return errors.one_line(line)[:_MAX_LINE_LENGTH]
