# SPDX-License-Identifier: GPL-2.0-or-later
"""Find out when DRBD has lost the contact to its peer.

Neither DRBD 8.4 nor 9 keeps that time in its status, or calls a handler on a Secondary at that
moment. But both log it, so no program of ours has to run on the standby.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from mailha.node import kernel_log
from mailha.node.machine import Machine

SETTINGS = ("drbdsetup", "show", "--show-defaults")

_LOSS = r"pdsk\( (UpToDate|Diskless|Failed|Detaching) -> DUnknown \)"
"""The peer's disk is known only after a complete handshake, so a failed attempt does not match."""

_OUTDATED_BY_HANDLER = "Peer is primary, outdating myself"
"""What DRBD logs when the fence-peer handler has refused a copy that was UpToDate."""


class LostContact(NamedTuple):
    """The last loss of the connection.

    age: the seconds since DRBD has noticed it.
    logged: its time in the kernel's log.
    """

    age: float
    logged: float


def last_loss(machine: Machine, resource: str, timeout: float) -> LostContact | None:
    """Return the last loss since the boot; None if the journal has none. Raises errors.Failed."""
    entry = kernel_log.find(machine, _line(resource, _LOSS), timeout)
    if entry is None:
        return None
    return LostContact(kernel_log.age(machine, entry, timeout), entry.logged)


def was_up_to_date(machine: Machine, resource: str, loss: LostContact, timeout: float) -> bool:
    """Return True if a disk that is Outdated now was UpToDate at the loss. Raises errors.Failed."""
    pattern = _line(resource, _OUTDATED_BY_HANDLER)
    entry = kernel_log.find(machine, pattern, timeout, kernel_log.WARNING)
    return entry is not None and entry.logged >= loss.logged


def _line(resource: str, text: str) -> str:
    """Return the pattern of a message about a resource.

    It begins with "drbd mail:", "drbd mail/0 drbd0:" or, in DRBD 9, "drbd mail/0 drbd0 alice:".
    """
    return rf"^drbd {re.escape(resource)}[:/ ].*{text}"


def notice_time(machine: Machine, resource: str, timeout: float) -> float:
    """Return the seconds that DRBD may need to notice a dead connection. Raises errors.Failed.

    The result is 0 after `drbdadm disconnect`, which removes the settings of the network.
    """
    output = machine.children.run([*SETTINGS, resource], timeout=timeout).stdout
    intervals = [int(value) for value in re.findall(rb"\bping-int\s+(\d+);", output)]
    tenths = [int(value) for value in re.findall(rb"\bping-timeout\s+(\d+);", output)]
    # DRBD omits a ping if data have arrived in the last interval.
    return 2 * max(intervals, default=0) + max(tenths, default=0) / 10
