# SPDX-License-Identifier: GPL-2.0-or-later
"""What a node has kept of the past: inputs of the scheduler, fencings, its log."""

from __future__ import annotations

import base64
import json
import os
import re
import time
from datetime import datetime
from pathlib import Path
from typing import Iterable, Mapping, NamedTuple

from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node.machine import Machine

PLACE = "/var/lib/pacemaker/pengine"

MOST = 500
"""Inputs that a node hands out, the newest ones; an incident has about three."""

LARGEST = 8 << 20
"""Bytes of one input, packed or not, from which on it is not read."""

NOW, FENCINGS, BOOTS = "now.xml", "fencing.xml", "boots.txt"

LOGS = LOG, CONTROLLER_LOG, WITNESS_LOG = "corosync.log", "pacemaker.log", "qdevice.log"

STARTED = "Cluster Engine .*(starting up|started and ready)"
"""What Corosync 3 and 2 log when they start."""

NO_WITNESS = "Can't connect to qnetd|Connect timeout|Server didn't send echo reply"
"""What corosync-qdevice logs again and again while it does not reach the witness."""

_RELEVANT = re.compile(
    b"no active links|Members (left|joined)|A processor failed|by sysadmin|Cluster Engine|"
    b"process exited|Kernel panic|action=(off|reboot) node=|was terminated|"
    b"Result of (start|stop|promote|demote) |Self-fencing|Quorum (lost|acquired)|to panic|"
    rb"allegedly just fenced| sbd\[|" + NO_WITNESS.encode())

_FENCE_AGENTS = ("fence_ipmi", "fence_bmc_redfish", "fence_racadm", "fence_libvirt")
"""These log the power that they find before they switch a node off."""

COMMANDS = {
    NOW: ("/usr/sbin/cibadmin", "--query", "--local"),
    # Without --verbose it shows the oldest fencing alone.
    FENCINGS: ("/usr/sbin/stonith_admin", "--history", "*", "--verbose", "--output-as=xml"),
    LOG: ("journalctl", "--quiet", "--lines=20000", "_SYSTEMD_UNIT=corosync.service", "+",
          "UNIT=corosync.service", "+", "SYSLOG_IDENTIFIER=sbd",
          *(f"SYSLOG_IDENTIFIER={agent}" for agent in _FENCE_AGENTS)),
    CONTROLLER_LOG: ("journalctl", "--quiet", "--lines=10000",
                     "SYSLOG_IDENTIFIER=pacemaker-controld", "SYSLOG_IDENTIFIER=pacemaker-fenced"),
    # Its complaints would push all other lines out of a common log.
    WITNESS_LOG: ("journalctl", "--quiet", "--lines=10000", "SYSLOG_IDENTIFIER=corosync-qdevice"),
    BOOTS: ("journalctl", "--quiet", "--list-boots")}
"""What else a directory with a node's inputs may hold, and the commands that print it."""

QUESTION = 3.0
"""Seconds for one answer of Pacemaker or of the journal."""

CRASHES = ("/sys/fs/pstore", "/var/lib/systemd/pstore")
"""Where the last words of a kernel are found after a boot, and where systemd moves them."""

PANIC = re.compile(rb"Kernel panic - .*")


class NodeRecord(NamedTuple):
    """What one node has kept: inputs as Pacemaker packs them, and what COMMANDS print, by name."""

    node: str
    files: Mapping[str, bytes]

    def to_json(self) -> str:
        """Return it for another node."""
        return json.dumps([self.node, {name: base64.b64encode(data).decode()
                                       for name, data in self.files.items()}])

    @classmethod
    def of(cls, text: bytes) -> NodeRecord:
        """Return what another node has sent. Raises errors.Failed."""
        try:
            node, files = json.loads(text)
            return cls(str(node), {name: base64.b64decode(data) for name, data in files.items()})
        except (ValueError, TypeError, AttributeError):
            raise errors.Failed("another node's answer cannot be read",
                                remedy="install the same release of mailha there") from None


def collect(machine: Machine) -> NodeRecord:
    """Return what this node has kept. What cannot be read is left out."""
    files = _newest(Path(machine.root + PLACE))
    for name, command in COMMANDS.items():
        try:
            files[name] = pacemaker.ask(machine, command, QUESTION)
        except errors.MailhaError:
            continue
        if name in LOGS:
            files[name] = relevant_lines(files[name].splitlines())
    for place in CRASHES:
        for path in Path(machine.root + place).rglob("dmesg*"):
            found = PANIC.search(path.read_bytes())
            if found:
                when = time.strftime("%b %d %H:%M:%S", time.localtime(path.stat().st_mtime))
                files[LOG] = files.get(LOG, b"") + f"{when} kernel: ".encode() + found[0] + b"\n"
    try:
        name = pacemaker.own_name(machine, QUESTION)
    except errors.MailhaError:
        name = os.uname().nodename.partition(".")[0]
    return NodeRecord(name, files)


def _newest(place: Path) -> dict[str, bytes]:
    """Return the newest inputs in a directory."""
    found = {}
    for path in sorted(place.glob("*.bz2"), key=os.path.getmtime)[-MOST:]:
        found[path.name] = path.read_bytes()
    return found


def relevant_lines(lines: Iterable[bytes]) -> bytes:
    """Return the first line of a log, which says how far back it reaches, and those that matter."""
    return b"".join(line.rstrip(b"\r\n") + b"\n" for number, line in enumerate(lines)
                    if not number or _RELEVANT.search(line))


def clock(when: float) -> str:
    """Return the time of day."""
    return time.strftime("%H:%M:%S", time.localtime(when))


def moment(text: str) -> int:
    """Return the second of a time such as "2026-12-24 02:47:41 +01:00" or with Z; 0 for none."""
    try:
        return int(datetime.fromisoformat(
            re.sub(r" ?([+-]\d\d):?(\d\d)$", r"\1:\2", text.replace("Z", "+00:00"))).timestamp())
    except ValueError:
        return 0
