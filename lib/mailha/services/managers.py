# SPDX-License-Identifier: GPL-2.0-or-later
"""What starts and stops the processes of a group: systemd, or this agent itself.

Both managers have the same methods, so that starting and stopping a group is written once. What the
processes print can be read afterwards: in the journal, or in a file of the directly managed ones.
"""

from __future__ import annotations

import shlex
from typing import Callable, Mapping, Union

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.systemd import NoSuchUnit, SystemdUnavailable, UnitError, UnitMasked
from mailha.services import guards, records
from mailha.services.service import SYSTEMD, Group, Service

TERM, KILL, CONT = 15, 9, 18

OUTPUT_DIRECTORY = "/var/log/mailha"

# Seconds that systemd may take for one answer; a healthy one takes milliseconds.
SYSTEMD_TIMEOUT = 10.0

_JOURNAL_TIMEOUT = 5.0
_MOST_LINES = "100"
_LONGEST_LINE = 300


def manager_of(machine: Machine, group: Group, environment: Callable[[], Mapping[str, str]]
               ) -> Manager:
    """Return the manager that the group names. environment: asked only for a direct one."""
    if group.manager == SYSTEMD:
        return SystemdManager(machine, group)
    return DirectManager(machine, group, environment())


class SystemdManager:
    """Lets systemd run the units.

    Nothing is ever waited for inside systemctl: jobs are queued (--no-block), and their results are
    looked at. So no killed client and no queued job can keep the agent from its end.
    """

    def __init__(self, machine: Machine, group: Group) -> None:
        self._machine = machine
        self._group = group
        self._jobs: dict[str, str] = {}

    def prepare(self, timeout: float) -> None:
        """Write the record of the group, then the guards.

        Raises errors.Failed and errors.NotAllowedHere.
        """
        if self._machine.systemd.state(timeout=min(timeout, SYSTEMD_TIMEOUT)) == "stopping":
            raise errors.Failed("this node is shutting down, systemd starts nothing any more",
                                remedy="wait for it to come back")
        records.write(self._machine, self._group)
        # What the administrator calls optional Pacemaker does not restart.
        guards.prepare(self._machine, [each._replace(alone=each.alone or not self._group.required(
            each)) for each in self._group.services], self._group.resource, timeout=timeout,
            mount_points=self._group.mount_points)

    def launch(self, service: Service, timeout: float) -> None:
        """Queue the start of a unit. Raises errors.Failed and errors.NotAllowedHere."""
        # Five quick failures make systemd refuse the sixth start (StartLimitBurst).
        self._machine.systemd.reset_failed(service.unit, timeout=timeout)
        try:
            self._jobs[service.name] = self._machine.systemd.start(service.unit, timeout=timeout)
        except (NoSuchUnit, UnitMasked) as error:
            raise errors.NotAllowedHere(
                f"{service.name} cannot be started: {error.reason}",
                remedy=f"install it, or 'systemctl unmask {shlex.quote(service.unit)}'") from None

    def pending(self, service: Service, timeout: float) -> str:
        """Return "waiting" or "running" while systemd has our order for the unit, else ""."""
        job = self._jobs.get(service.name, "")
        return self._machine.systemd.job_state(job, timeout=timeout) if job else ""

    def abandon(self, timeout: float) -> None:
        """Take back every order that systemd has not begun to carry out.

        A unit that comes up after its start was called a failure would run behind the cluster's
        back. timeout: seconds for one question; after the first that is not answered no more are
        asked, because there is hardly any time left.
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
        """Queue the stop of a unit; nothing happens where there is no such unit.

        The second order for a unit that is being stopped joins the first one: no second SIGTERM.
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
        """Let systemd forget that the unit failed: a SIGKILL of ours is no failure."""
        try:
            self._machine.systemd.reset_failed(service.unit, timeout=timeout)
        except (SystemdUnavailable, UnitError):
            pass

    def processes(self) -> dict[str, tuple[int, int]]:
        """Return nothing: systemd knows the processes."""
        return {}


class DirectManager:
    """Runs the programs itself, each in a session of its own, where there is no systemd unit.

    environment: of the programs.
    """

    def __init__(self, machine: Machine, group: Group, environment: Mapping[str, str]) -> None:
        self._machine = machine
        self._group = group
        self._environment = environment
        self._known = dict(group.processes)

    def prepare(self, timeout: float) -> None:
        """Write the record of the group. Raises errors.Failed."""
        self._record()

    def launch(self, service: Service, timeout: float) -> None:
        """Start the program and write down its process. Raises errors.Failed.

        What it prints goes to a file: the reason of a failure is there when the service could not
        open its own log.
        """
        output: str | None = output_path(self._group.resource, service)
        try:
            self._machine.files.make_directory(OUTPUT_DIRECTORY, 0o750)
            self._machine.files.write_atomic(output_path(self._group.resource, service), b"", 0o640)
        except errors.MailhaError:
            # A full disk of the logs is no reason to have no mail.
            output = None
        pid = self._machine.children.spawn_detached(
            [service.program, *service.arguments], environment=self._environment, output=output)
        process = self._machine.processes.read(pid)
        if process is not None:
            self._known[service.name] = (pid, process.start_time)
            self._record()

    def _record(self) -> None:
        """Write the record of the group with the processes that are known by now."""
        records.write(self._machine, self._group._replace(processes=self._known))

    def pending(self, service: Service, timeout: float) -> str:
        """Return "": what was launched runs or is dead."""
        return ""

    def abandon(self, timeout: float) -> None:
        """Do nothing: nothing is queued."""

    def stop(self, service: Service, timeout: float) -> None:
        """Do nothing: the stop of a group itself signals processes that belong to no unit."""

    def kill(self, service: Service, timeout: float) -> None:
        """Do nothing, see stop()."""

    def forget_failure(self, service: Service, timeout: float) -> None:
        """Do nothing: no failure is recorded anywhere."""

    def processes(self) -> dict[str, tuple[int, int]]:
        """Return pid and start time of what was started, by the service's name."""
        return dict(self._known)


Manager = Union[SystemdManager, DirectManager]


def output_path(resource: str, service: Service) -> str:
    """Return the file that takes what a directly managed service prints."""
    return f"{OUTPUT_DIRECTORY}/{resource}-{service.name}.log"


def lines(machine: Machine, unit: str, since: float, priority: str = "debug") -> list[str]:
    """Return the last lines of a unit's processes; none if the journal cannot be read.

    since: seconds since 1970; what was said before is left out. priority: the lowest that counts.
    """
    try:
        finished = machine.children.run(
            ["journalctl", "--quiet", "--no-pager", "--output=cat", "--reverse",
             f"--lines={_MOST_LINES}",
             f"--priority={priority}", f"--since=@{int(since)}", f"_SYSTEMD_UNIT={unit}"],
            timeout=_JOURNAL_TIMEOUT)
    except errors.MailhaError:
        return []
    # With --since and without --reverse systemd 252 prints the first lines.
    return finished.stdout.decode("utf-8", "replace").splitlines()[::-1]


def last_line(machine: Machine, unit: str, since: float) -> str:
    """Return the last line that says something, fit for a message; "" if there is none."""
    return next(filter(None, map(plain, reversed(lines(machine, unit, since)))), "")


def plain(line: str) -> str:
    """Return a line of a log fit for a message."""
    return errors.plain(line)[:_LONGEST_LINE]
