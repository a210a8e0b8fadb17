# SPDX-License-Identifier: GPL-2.0-or-later
"""Mailboxes that a power cut has closed: which of them there are, and what the agent does of it.

A unit mends them (see mending): the agent starts it after Cyrus, ends it before, and says
"degraded" as long as one stays closed. The agents of Cyrus and of BlueMind 3 and 4 share this.
"""

from __future__ import annotations

import pickle
import time
from typing import Mapping, Sequence

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import paths
from mailha.node.files import of_resource, pack, unpack
from mailha.node.machine import Machine
from mailha.products.cyrus import index
from mailha.products.cyrus.group import NAME
from mailha.services.service import SYSTEMD, Group, Service

DIRECTORY = "/run/mailha/closed"
"""Has a file for each resource with the mailboxes that could not be mended."""

LARGEST = 1 << 28
"""Bytes of such a file. An upgrade may drop every mailbox."""

STOP_TIMEOUT = 10.0
"""Seconds that a stop of the resource gives the unit. The next start goes on where it was."""

MORE = 5.0
"""Seconds that a disk has to answer besides those for the search."""


def unit(resource: str) -> str:
    """Return the unit that mends the mailboxes of a resource."""
    return f"mailha-mailboxes@{resource}.service"


def start_mending(call: Call, machine: Machine, group: Group) -> None:
    """Start the unit that mends mailboxes, if the group has a Cyrus. Failures are only logged."""
    if all(each.name != NAME for each in group.services):
        return
    try:
        # What was found before this start says nothing of the mailboxes now.
        machine.files.remove(of_resource(DIRECTORY, call.resource))
        if group.manager != SYSTEMD:
            raise errors.Failed("only systemd runs their mending", remedy="after a failover or an "
                                f"upgrade call 'mailha mailboxes --repair {call.resource}'")
        machine.systemd.restart(unit(call.resource), timeout=max(1.0, call.left() / 4))
    except errors.MailhaError as error:
        call.log.warning(f"mailboxes that a power cut has closed stay closed: {error}")


def with_mending(group: Group) -> Group:
    """Return the group for a stop: with the unit that mends mailboxes, which ends before Cyrus."""
    mending = Service("mending", unit(group.resource), needs=[NAME], stop_timeout=STOP_TIMEOUT)
    return group._replace(services=[*group.services, mending])


def look(machine: Machine, directories: Sequence[str], timeout: float) -> tuple[list[str], int]:
    """Return which directories have a closed mailbox, and how many of them were looked at.

    timeout: seconds; when they are over, what was found by then is the answer. Raises
    paths.DiskSilent if the disk does not answer at all.
    """
    end = time.monotonic() + timeout

    def scan() -> bytes:
        found: list[str] = []
        for number, directory in enumerate(directories):
            if time.monotonic() > end:
                return pickle.dumps((found, number))
            if index.is_closed(f"{machine.root}{directory}/{index.NAME}"):
                found.append(directory)
        return pickle.dumps((found, len(directories)))

    answer: tuple[list[str], int] = pickle.loads(
        paths.touch(machine, directories[0], scan, timeout + MORE)) \
        if directories else ([], 0)
    return answer


def remember(machine: Machine, resource: str, refused: Mapping[str, str]) -> None:
    """Write down, after a look at all mailboxes, which of them are still closed, and why.

    refused: the reason by directory, or by name for one without any. Raises errors.Failed.
    """
    machine.files.make_directory(DIRECTORY, 0o755)
    machine.files.write_atomic(of_resource(DIRECTORY, resource), pack(
        f"{directory}\t{errors.plain(why)}" for directory, why in refused.items()))


def remembered(machine: Machine, resource: str) -> dict[str, str] | None:
    """Return what remember() was given last since the start, None if nothing. Never raises."""
    try:
        lines = unpack(machine.files.read(of_resource(DIRECTORY, resource), LARGEST))
    except (OSError, ValueError, errors.MailhaError):
        return None
    return dict(line.split("\t", 1) for line in lines if "\t" in line)


def require_open(machine: Machine, group: Group, timeout: float) -> None:
    """Raise errors.Degraded if a mailbox that could not be mended is still closed.

    A mailbox that is closed bounces the letters of one user, while all else is green. Only what the
    last mending has left is looked at, so it is silent while that is at work. One that has failed
    is reported, too.
    """
    resource = group.resource
    if all(each.name != NAME for each in group.services):
        return
    left = remembered(machine, resource)
    if left is None and group.manager == SYSTEMD and _has_failed(machine, resource, timeout):
        raise errors.Degraded(
            "the mending of mailboxes has failed, so some may be closed",
            remedy=f"see 'journalctl -u {unit(resource)}'; then: mailha mailboxes --repair "
                   f"{resource}")
    if not left:
        return
    try:
        still = [each for each in left if not each.startswith("/")] \
            + look(machine, [each for each in left if each.startswith("/")], timeout)[0]
    except errors.MailhaError:
        return              # whether the disk is well is judged elsewhere
    if still:
        more = f" ({len(still) - 1} more are closed)" if len(still) > 1 else ""
        first = "" if still[0].startswith("/") else "bring it back as 'man mailha-cyrus' says; "
        raise errors.Degraded(f"nobody can open the mailbox {left[still[0]]}{more}",
                              remedy=f"{first}then: mailha mailboxes --repair {resource}")


def _has_failed(machine: Machine, resource: str, timeout: float) -> bool:
    """Tell whether the unit that mends has ended with an error; False if that is not known."""
    name = unit(resource)
    try:
        return machine.systemd.units([name], timeout=timeout)[name].active == "failed"
    except errors.MailhaError:
        return False
