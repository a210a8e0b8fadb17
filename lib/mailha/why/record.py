# SPDX-License-Identifier: GPL-2.0-or-later
"""The record of one node: its scheduler inputs (pe-input files), fencing history and logs."""

from __future__ import annotations

import base64
import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path
from typing import Iterable, Mapping, NamedTuple

from mailha.agent.loading import FENCE_AGENTS
from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node.commands import ChildTimedOut
from mailha.node.machine import Machine
from mailha.sync import outdated

PENGINE_DIRECTORY = "/var/lib/pacemaker/pengine"

MAX_INPUTS = 500
"""How many of its newest inputs a node sends. An incident has about three."""

MAX_SIZE = 8 << 20
"""The size limit of one input in bytes, compressed or not. An input of this size is not read."""

CURRENT_CIB, FENCINGS, BOOTS = "now.xml", "fencing.xml", "boots.txt"
"""The names, in a record, of the current CIB, the fencing history and the list of boots."""

OLD_CONFIGURATION = "old-configuration.txt"
"""The name, in a record, of the message that the node runs with an old configuration."""

UNREAD = "unread.txt"
"""The name, in a record, of the list of files whose command has timed out."""

LOGS = LOG, PACEMAKER_LOG, WITNESS_LOG = "corosync.log", "pacemaker.log", "qdevice.log"

COROSYNC_STARTED = "Cluster Engine .*(starting up|started and ready)"
"""Matches the line that Corosync 3 or 2 logs when it starts."""

NO_WITNESS = "Can't connect to qnetd|Connect timeout|Server didn't send echo reply"
"""Matches the lines that corosync-qdevice repeats while it cannot reach the witness (qnetd)."""

_RELEVANT = re.compile(
    b"no active links|Members (left|joined)|A processor failed|by sysadmin|Cluster Engine|"
    b"process exited|Kernel panic|action=(off|reboot) node=|was terminated|"
    b"Result of (start|stop|promote|demote) |Self-fencing|Quorum (lost|acquired)|to panic|"
    rb"allegedly just fenced| sbd\[|" + NO_WITNESS.encode())

COMMANDS = {
    CURRENT_CIB: ("/usr/sbin/cibadmin", "--query", "--local"),
    # Without --verbose, stonith_admin shows only the oldest fencing.
    FENCINGS: ("/usr/sbin/stonith_admin", "--history", "*", "--verbose", "--output-as=xml"),
    LOG: ("journalctl", "--quiet", "--lines=20000", "_SYSTEMD_UNIT=corosync.service", "+",
          "UNIT=corosync.service", "+", "SYSLOG_IDENTIFIER=sbd",
          # Our fence agents log the power state that they read before they power a node off.
          *(f"SYSLOG_IDENTIFIER={agent}" for agent in FENCE_AGENTS)),
    PACEMAKER_LOG: ("journalctl", "--quiet", "--lines=10000",
                    "SYSLOG_IDENTIFIER=pacemaker-controld", "SYSLOG_IDENTIFIER=pacemaker-fenced"),
    # corosync-qdevice has its own query: its repeated errors would use up a shared --lines limit.
    WITNESS_LOG: ("journalctl", "--quiet", "--lines=10000", "SYSLOG_IDENTIFIER=corosync-qdevice"),
    BOOTS: ("journalctl", "--quiet", "--list-boots")}
"""The files of a record besides the inputs, and the commands that print them."""

QUERY_TIMEOUT = 3.0
"""The timeout for one Pacemaker query, in seconds."""

JOURNAL_TIMEOUT = 12.0
"""The timeout for the journal's queries, which run at the same time. Another node waits 20 s."""

PSTORE_DIRECTORIES = ("/sys/fs/pstore", "/var/lib/systemd/pstore")
"""Where a kernel's panic message is stored after the next boot, and where systemd moves it."""

PANIC = re.compile(rb"Kernel panic - .*")


class NodeRecord(NamedTuple):
    """The files of one node by name: the compressed inputs, and the output of COMMANDS."""

    node: str
    files: Mapping[str, bytes]

    @property
    def unread(self) -> list[str]:
        """The keys of COMMANDS that have timed out."""
        listed = self.files.get(UNREAD, b"").split()
        return [name for name in COMMANDS if name.encode() in listed]

    def to_json(self) -> str:
        """Serialize the record for another node."""
        return json.dumps([self.node, {name: base64.b64encode(data).decode()
                                       for name, data in self.files.items()}])

    @classmethod
    def from_json(cls, text: bytes) -> NodeRecord:
        """Parse the record that another node has sent. Raises errors.Failed."""
        try:
            node, files = json.loads(text)
            return cls(str(node), {name: base64.b64decode(data) for name, data in files.items()})
        except (ValueError, TypeError, AttributeError):
            raise errors.Failed("cannot parse the reply of another node",
                                remedy="install the same release of mailha on that node") from None


def collect(machine: Machine) -> NodeRecord:
    """Return the record of this node. Files that cannot be read are omitted."""
    files = _read_newest_inputs(Path(machine.root + PENGINE_DIRECTORY))
    files.update(_run_commands(machine))
    for directory in PSTORE_DIRECTORIES:
        for path in Path(machine.root + directory).rglob("dmesg*"):
            panic = PANIC.search(path.read_bytes())
            if panic:
                when = time.strftime("%b %d %H:%M:%S", time.localtime(path.stat().st_mtime))
                files[LOG] = files.get(LOG, b"") + f"{when} kernel: ".encode() + panic[0] + b"\n"
    try:
        name = pacemaker.own_name(machine, QUERY_TIMEOUT)
    except errors.MailhaError:
        name = os.uname().nodename.partition(".")[0]
    if messages := [record.describe(name) for record in outdated.of_senders(machine)]:
        files[OLD_CONFIGURATION] = "; ".join(messages).encode("utf-8", "replace")
    return NodeRecord(name, files)


def _run_commands(machine: Machine) -> dict[str, bytes]:
    """Return the output of COMMANDS by name, and UNREAD if one has timed out."""
    queries = {}
    with ThreadPoolExecutor(len(COMMANDS)) as executor:
        for name, command in COMMANDS.items():
            timeout = JOURNAL_TIMEOUT if command[0] == "journalctl" else QUERY_TIMEOUT
            queries[name] = executor.submit(pacemaker.run_tool, machine, command, timeout)
    files: dict[str, bytes] = {}
    for name, query in queries.items():
        try:
            output = query.result()
        except ChildTimedOut:
            files[UNREAD] = files.get(UNREAD, b"") + f"{name}\n".encode()
        except errors.MailhaError:
            continue
        else:
            files[name] = relevant_lines(output.splitlines()) if name in LOGS else output
    return files


def _read_newest_inputs(directory: Path) -> dict[str, bytes]:
    """Return the newest inputs in a directory."""
    inputs = {}
    for path in sorted(directory.glob("*.bz2"), key=os.path.getmtime)[-MAX_INPUTS:]:
        inputs[path.name] = path.read_bytes()
    return inputs


def relevant_lines(lines: Iterable[bytes]) -> bytes:
    """Return the relevant lines of a log, and its first line, which shows when the log begins."""
    return b"".join(line.rstrip(b"\r\n") + b"\n" for number, line in enumerate(lines)
                    if not number or _RELEVANT.search(line))


def time_of_day(when: float) -> str:
    """Return the time of day."""
    return time.strftime("%H:%M:%S", time.localtime(when))


def parse_time(text: str) -> int:
    """Parse a time such as "2026-12-24 02:47:41 +01:00" or with Z. Return 0 if it is invalid."""
    try:
        return int(datetime.fromisoformat(
            re.sub(r" ?([+-]\d\d):?(\d\d)$", r"\1:\2", text.replace("Z", "+00:00"))).timestamp())
    except ValueError:
        return 0
