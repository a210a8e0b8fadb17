# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the mailboxes damaged by a power cut, so that the agent can report them.

A systemd unit, mailha-mailboxes@RESOURCE.service, repairs them (see index_repair.py). The agent
starts this repair unit after Cyrus, and stops it before Cyrus. The monitor reports "degraded" as
long as a mailbox remains damaged. The agents for Cyrus and for BlueMind 3 and 4 share this code.
"""

from __future__ import annotations

import pickle
import time
from typing import Mapping, Sequence

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import paths
from mailha.node.files import pack, resource_path, unpack
from mailha.node.machine import Machine
from mailha.products.cyrus import index
from mailha.products.cyrus.group import NAME
from mailha.services.service import SYSTEMD, Group, Service

DIRECTORY = "/run/mailha/closed"
"""Contains one file for each resource, listing the mailboxes that could not be repaired."""

MAX_FILE_SIZE = 1 << 28
"""Maximum size of one file in DIRECTORY, in bytes.

It is large because an upgrade may drop every mailbox, and the file then lists them all.
"""

STOP_TIMEOUT = 10.0
"""Timeout for stopping the repair unit, in seconds. The next start resumes the repair."""

EXTRA_TIMEOUT = 5.0
"""Seconds that a disk may take to answer, in addition to the time for the search."""


def unit(resource: str) -> str:
    """Return the unit that repairs the mailboxes of a resource."""
    return f"mailha-mailboxes@{resource}.service"


def start_repair(call: Call, machine: Machine, group: Group) -> None:
    """Start the repair unit if the group includes Cyrus. Failures are only logged."""
    if all(service.name != NAME for service in group.services):
        return
    try:
        # The results from before this start are outdated.
        machine.files.remove(resource_path(DIRECTORY, call.resource))
        if group.manager != SYSTEMD:
            raise errors.Failed(
                "the automatic repair needs systemd",
                remedy="after a failover or an upgrade, run "
                       f"'mailha mailboxes --repair {call.resource}'")
        machine.systemd.restart(unit(call.resource), timeout=max(1.0, call.time_left() / 4))
    except errors.MailhaError as error:
        call.log.warning(f"mailboxes damaged by a power cut will not be repaired: {error}")


def with_repair_unit(group: Group) -> Group:
    """Return the group for a stop. It includes the repair unit, which stops before Cyrus."""
    repair = Service("repair", unit(group.resource), needs=[NAME], stop_timeout=STOP_TIMEOUT)
    return group._replace(services=[*group.services, repair])


def find_damaged(machine: Machine, directories: Sequence[str], timeout: float
                 ) -> tuple[list[str], int]:
    """Return the directories with a damaged mailbox, and how many directories were checked.

    timeout: the number of seconds after which a partial result is returned.

    Raises paths.DiskTimedOut if the disk does not answer at all.
    """
    deadline = time.monotonic() + timeout

    def scan() -> bytes:
        damaged: list[str] = []
        for number, directory in enumerate(directories):
            if time.monotonic() > deadline:
                return pickle.dumps((damaged, number))
            if index.is_damaged(f"{machine.root}{directory}/{index.NAME}"):
                damaged.append(directory)
        return pickle.dumps((damaged, len(directories)))

    answer: tuple[list[str], int] = pickle.loads(
        paths.access_in_child(machine, directories[0], scan, timeout + EXTRA_TIMEOUT)) \
        if directories else ([], 0)
    return answer


def save_unrepaired(machine: Machine, resource: str, reasons: Mapping[str, str]) -> None:
    """Save which mailboxes are still damaged after a check of all mailboxes, and why.

    reasons: keyed by directory, or by name for a mailbox that an upgrade has dropped.

    Raises errors.Failed.
    """
    machine.files.make_directory(DIRECTORY, 0o755)
    machine.files.write_atomic(resource_path(DIRECTORY, resource), pack(
        f"{directory}\t{errors.one_line(why)}" for directory, why in reasons.items()))


def read_unrepaired(machine: Machine, resource: str) -> dict[str, str] | None:
    """Return what save_unrepaired() has saved since Cyrus started, or None. Never raises."""
    try:
        lines = unpack(machine.files.read(resource_path(DIRECTORY, resource), MAX_FILE_SIZE))
    except (OSError, ValueError, errors.MailhaError):
        return None
    return dict(line.split("\t", 1) for line in lines if "\t" in line)


def require_undamaged(machine: Machine, group: Group, timeout: float) -> None:
    """Raise errors.Degraded if a mailbox that could not be repaired is still damaged.

    Mail for a damaged mailbox bounces even though all other checks pass. Only the mailboxes that
    the last repair run could not fix are checked, so nothing is reported during a repair. A failed
    repair unit is also reported.
    """
    resource = group.resource
    if all(service.name != NAME for service in group.services):
        return
    unrepaired = read_unrepaired(machine, resource)
    if unrepaired is None and group.manager == SYSTEMD and _has_failed(machine, resource, timeout):
        raise errors.Degraded(
            "the mailbox repair has failed, so some mailboxes may be damaged",
            remedy=f"see 'journalctl -u {unit(resource)}'; then: mailha mailboxes --repair "
                   f"{resource}")
    if not unrepaired:
        return
    try:
        unusable = [key for key in unrepaired if not key.startswith("/")] \
            + find_damaged(machine, [key for key in unrepaired if key.startswith("/")], timeout)[0]
    except errors.MailhaError:
        return              # another check reports a disk that does not answer
    if unusable:
        more = f" ({len(unusable) - 1} more cannot be opened)" if len(unusable) > 1 else ""
        restore_hint = "" if unusable[0].startswith("/") \
            else "restore it (see 'man mailha-cyrus'); "
        raise errors.Degraded(f"Cyrus cannot open the mailbox {unrepaired[unusable[0]]}{more}",
                              remedy=f"{restore_hint}then: mailha mailboxes --repair {resource}")


def _has_failed(machine: Machine, resource: str, timeout: float) -> bool:
    """Return True if the repair unit has failed; False if it has not or that is unknown."""
    name = unit(resource)
    try:
        return machine.systemd.units([name], timeout=timeout)[name].active == "failed"
    except errors.MailhaError:
        return False
