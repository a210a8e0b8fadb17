# SPDX-License-Identifier: GPL-2.0-or-later
"""Tolerate services that are down because the package manager is updating them.

A package update on the active node stops services, and starts them again after configuring them. A
recovery would interfere with the update, and a failover would go to a node with the old version. So
this state is "degraded", but only for a limited time, because an update may hang at a prompt.

`mailha update` announces its work in a file, and restarts the services itself. Until it has
finished, no monitor checks the services, because updating a library may restart any of them.
`mailha run` does the same for the administrator's script.
"""

from __future__ import annotations

import contextlib
from typing import Callable, Sequence

from mailha.agent import next_start
from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.files import pack, resource_path, unpack
from mailha.node.machine import Machine
from mailha.services import records

DIRECTORY = "/run/mailha/updating"
LOCKS = ("/var/lib/dpkg/lock", "/var/lib/dpkg/lock-frontend", "/var/lib/rpm/.rpm.lock",
         "/usr/lib/sysimage/rpm/.rpm.lock")
"""The files that dpkg, apt and rpm lock (fcntl) while they change packages."""

ANNOUNCEMENT = "/run/mailha/update/in-place"
"""Written by `mailha update` and `mailha run` on the active node. Its mtime is set to the time, in
the future, at which the announcement expires.
"""

DESCRIPTION = f"""\
While 'mailha update' or 'mailha run' works on the active node, a recurring monitor pauses: it
succeeds without any check, as long as {ANNOUNCEMENT} has a modification time in
the future. If a script fails and leaves services stopped, the pause lasts until you repeat the
script or run 'mailha run --resume'. A probe never pauses."""
"""A paragraph for the meta-data of each agent that uses monitor_unless_updating()."""

EXPIRES_AFTER = 600.0
"""If no update has been seen for this many seconds, the next one counts as a new update."""

_COMPLETE_STATES = ("installed", "config-files", "not-installed")
_DPKG_QUERY = ("dpkg-query", "-W", "-f", "${db:Status-Status} ${Package}\\n")
_RPM_QUERY = ("rpm", "-qa", "--qf", "%{NAME}\\n")


def monitor_unless_updating(call: Call, machine: Machine, monitor: Callable[[], None]) -> None:
    """Run a monitor, but let it succeed while `mailha update` or a script restarts services.

    The monitor succeeds rather than reporting "degraded", which would send an alert and stay
    visible in crm_mon for minutes after the update.
    """
    try:
        if not is_announced(call, machine):
            monitor()
            return
    except (errors.Failed, errors.NotRunning):
        if not is_announced(call, machine):
            raise
    call.log.info("'mailha update' or 'mailha run' is at work, so the services are not checked")


def validate_between_updates(call: Call, machine: Machine) -> None:
    """Let a recurring monitor ask whether the next start would be refused, if that is due."""
    with contextlib.suppress(errors.Failed):        # the next monitor asks again
        if call.is_recurring and not any(map(machine.files.is_locked, LOCKS)):
            next_start.validate_if_due(call, machine)


def is_announced(call: Call, machine: Machine) -> bool:
    """Return True while the monitors are paused."""
    try:
        expires_at = machine.files.modified(ANNOUNCEMENT)
        return expires_at is not None and machine.clock.wall() < expires_at and not call.is_probe \
            and records.is_active(machine, call.resource)
    except errors.Failed:
        return False


def describe_running_update(machine: Machine, resource: str, packages: Sequence[str], *,
                            longest: float, timeout: float) -> str:
    """Describe the running package update. Return "" if there is none or it has taken too long.

    packages: patterns for the packages that the resource runs.
    longest: how long one update is tolerated, in seconds (the 'update_timeout' parameter).
    timeout: the timeout for the queries to the package databases, in seconds.

    Never raises errors.MailhaError.
    """
    try:
        if not any(map(machine.files.is_locked, LOCKS)):
            return ""
        names = incomplete_packages(machine, packages, timeout)
        if not names:
            return ""
        since = _update_start_time(machine, resource)
    except errors.MailhaError:
        return ""
    elapsed = max(0.0, machine.clock.wall() - since)
    if elapsed > longest:
        return ""
    return (f"the package manager is updating {', '.join(names[:4])}"
            f"{'...' if len(names) > 4 else ''} (for {elapsed:.0f} s, limit {longest:.0f} s)")


def incomplete_packages(machine: Machine, packages: Sequence[str], timeout: float) -> list[str]:
    """Return the packages that are neither fully installed nor fully removed.

    rpm has no such state, but it lists both versions of a package during an update.
    """
    incomplete: list[str] = []
    # Exit code 1 means that one of the patterns matches no package.
    for line in _output_lines(machine, (*_DPKG_QUERY, *packages), timeout / 2):
        state, _, name = line.partition(" ")
        if name and state not in _COMPLETE_STATES:
            incomplete.append(name)
    names = _output_lines(machine, (*_RPM_QUERY, *packages), timeout / 2)
    return incomplete + sorted({name for name in names if names.count(name) > 1})


def _output_lines(machine: Machine, command: tuple[str, ...], timeout: float) -> list[str]:
    """Return the lines that a command prints, or [] if it fails or is not installed."""
    try:
        finished = machine.children.run(command, timeout=timeout, accept=(0, 1))
    except ChildFailed:
        return []
    return finished.stdout.decode("utf-8", "replace").splitlines()


def _update_start_time(machine: Machine, resource: str) -> float:
    """Return when this update was first seen, and record that it is still running."""
    path = resource_path(DIRECTORY, resource)
    now = machine.clock.wall()
    begin = now
    try:
        first_seen, last_seen = map(float, unpack(machine.files.read(path), end=False))
        if first_seen <= last_seen <= now and now - last_seen <= EXPIRES_AFTER:
            begin = first_seen
    except (OSError, ValueError):
        pass
    machine.files.make_directory(DIRECTORY, 0o755)
    machine.files.write_atomic(path, pack([f"{begin:.3f}", f"{now:.3f}"], end=False))
    return begin
