# SPDX-License-Identifier: GPL-2.0-or-later
"""Collect the records of all online nodes of the local cluster, over SSH.

A record is the scheduler inputs (pe-input files), the fencing history and the logs of one node.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Callable

from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.peering import ssh
from mailha.why import record
from mailha.why.record import NodeRecord

REMOTE_COMMANDS = (ssh.RECORD, ssh.STANDALONE_RECORD)
"""The commands that print a node's record: one from the mailha package, one from pacemaker-prove.

They are tried in order, because the other node may have either package.
"""

SSH_TIMEOUT = 20.0
"""The timeout for fetching another node's record, in seconds."""


def collect_all(machine: Machine, warn: Callable[[str], None]) -> list[NodeRecord]:
    """Return the records of this node and of all other nodes that respond."""
    peers: list[str] = []
    try:
        local_name = pacemaker.own_name(machine, record.QUERY_TIMEOUT)
        peers = [node for node in pacemaker.status(machine, record.QUERY_TIMEOUT).online
                 if node != local_name]
    except errors.MailhaError as error:
        warn(f"reading only the records of this node: {error}")
    with ThreadPoolExecutor() as executor:
        local = executor.submit(record.collect, machine)
        remote = dict(zip(peers, executor.map(partial(_fetch, machine), peers)))
    for node, node_record in remote.items():
        if not node_record:
            warn(f"cannot get the records of {node}, so a cause may be missing; "
                 f"copy {record.PENGINE_DIRECTORY} from that node and specify both directories")
    return [local.result(), *filter(None, remote.values())]


def _fetch(machine: Machine, node: str) -> NodeRecord | None:
    """Return the record of another node, or None if the node does not send one."""
    for command in REMOTE_COMMANDS:
        try:
            for output in ssh.run_remote(machine, node, command, SSH_TIMEOUT):
                return NodeRecord.from_json(output)
        except errors.MailhaError:
            pass
    return None
