# SPDX-License-Identifier: GPL-2.0-or-later
"""Fencing by a watchdog (sbd): the settings that setup writes, and those that a node has.

A lost node resets itself, and the other one only waits. So each time must be longer than the one
that it waits for. No default of sbd, Pacemaker or corosync-qdevice is safe for a pair.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from mailha import errors
from mailha.node import typed
from mailha.node.machine import Machine

TIMEOUT = 10
"""Promise: seconds after which a watchdog that is not fed resets its node."""

HEARTBEAT, SYNC = 3, 5
"""Seconds between two signs of life for the witness, and for its vote after a new membership. The
witness needs 1.2 heartbeats to drop a dead node, and the heuristic runs meanwhile."""

MARGIN = 5
"""Seconds for sbd to notice that its node has no quorum."""

FENCING = SYNC + TIMEOUT + MARGIN
"""Promise: with a witness, seconds after which a lost node counts as off."""

MESSAGE_WAIT = 2 * TIMEOUT
"""The same with a disk for sbd (msgwait)."""

PROPERTIES = {"stonith-watchdog-timeout": f"{FENCING}s", "no-quorum-policy": "suicide",
              "fence-reaction": "panic"}
"""Of a pair with a witness. With "freeze", a quorum that comes back could give two writers."""

FILES = ("/etc/default/sbd", "/etc/sysconfig/sbd")
"""Debian has the first one, RHEL and SUSE the second."""

HEURISTIC = "/usr/sbin/mailha-vote"
"""Succeeds where the directory in its argument is mounted, so the mail's node wins a split."""


class SbdSettings(NamedTuple):
    """The settings of sbd on one node, with the defaults of sbd. disks: none with a witness."""

    device: str = "/dev/watchdog"
    timeout: int = 5
    disks: tuple[str, ...] = ()
    delays_start: bool = False

    def to_text(self) -> str:
        """Return the file. The boot delay of mailha holds back Corosync, so sbd needs none."""
        return "".join(f"{line}\n" for line in (
            "# Made by 'mailha setup'.", *[f'SBD_DEVICE="{";".join(self.disks)}"'] * bool(self.disks),
            f"SBD_WATCHDOG_DEV={self.device}", f"SBD_WATCHDOG_TIMEOUT={self.timeout}",
            "SBD_DELAY_START=no", "SBD_PACEMAKER=yes", "SBD_STARTMODE=always",
            "SBD_SYNC_RESOURCE_STARTUP=yes", "SBD_TIMEOUT_ACTION=noflush,reboot"))


def parse(text: str) -> SbdSettings:
    """Return the settings in the text of one of FILES."""
    values = {name: typed.value(value) for name, value in
              re.findall(r"(?m)^\s*(?:export\s+)?SBD_(\w+)=(.*)$", text)}
    usual, timeout = SbdSettings(), values.get("WATCHDOG_TIMEOUT", "")
    return SbdSettings(
        values.get("WATCHDOG_DEV") or usual.device,
        int(timeout) if timeout.isdecimal() else usual.timeout,
        tuple(filter(None, map(str.strip, values.get("DEVICE", "").split(";")))),
        values.get("DELAY_START", "").lower() not in ("", "no", "n", "false", "off", "0"))


def read(machine: Machine) -> SbdSettings | None:
    """Return the settings of this node; None without the file."""
    for path in FILES:
        try:
            return parse(typed.decode(machine.files.read(path)))
        except (OSError, errors.MailhaError):
            continue
    return None


def quorum_section(witness: str, directory: str) -> str:
    """Return the section "quorum" of corosync.conf. directory: where the mail disk is mounted."""
    return f"""\
quorum {{
    provider: corosync_votequorum
    device {{
        model: net
        votes: 1
        timeout: {HEARTBEAT * 1000}
        sync_timeout: {SYNC * 1000}
        net {{
            host: {witness}
            tls: required
            algorithm: ffsplit
        }}
        heuristics {{
            mode: sync
            exec_mail: {HEURISTIC} {directory}
        }}
    }}
}}
"""
