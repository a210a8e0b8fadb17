# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep Pacemaker from promoting an outdated DRBD copy.

DRBD calls this handler ("fence-peer") on a node that has lost the connection to its peer, and
suspends all writes until the handler exits. As a result, the peer is barred from taking over before
any message that exists on only one disk is acknowledged. DRBD calls the handler again
("unfence-peer") when both copies are in sync.

The handler works with DRBD 8.4 and 9, and with Pacemaker 2.0 to 3.0.
"""

from __future__ import annotations

import functools
import os
import sys
import syslog
from typing import Callable, Mapping

from mailha.cluster import cib, mirrors, pacemaker
from mailha.cluster.absence import FencedPeers
from mailha.common import errors
from mailha.node import drbd
from mailha.node.machine import Machine

FAILED = 1
"""This exit code makes DRBD suspend writes until the peer returns, or refuse the promotion."""
OUTDATED, GONE, POWERED_OFF = 4, 5, 7
"""Exit codes for "fence-peer": the peer's copy is outdated, the peer is unreachable, and the peer
is powered off, respectively.
"""

FENCING = 120.0
"""Promise: writes wait at most this many seconds for a lost node to be fenced.

A peer that has lost power together with its BMC must not bring the mail service down. A peer that
is still running will have fenced this node within that time, unless the BMCs are also unreachable.
docs/guarantees.md describes what is lost in that case.
"""
PROMOTION = 60.0
"""Replaces FENCING during a promotion, for which Pacemaker allows 90 s. If a node is lost in the
meantime, Pacemaker neither fences it nor starts anything else until the promotion has finished.
"""
CONSTRAINT_TIMEOUT = 400.0
"""Additional seconds for Pacemaker to accept the constraint. drbdadm kills a handler at 600 s."""
REMOVAL_TIMEOUT = 30.0
"""Timeout for removing the constraint, in seconds. DRBD sends no data in the meantime."""
PAUSE = 1.0
QUERY_TIMEOUT = 30.0
"""Timeout for one Pacemaker or DRBD query, in seconds. It allows for a busy node."""
REPLY_TIMEOUT = 5.0
"""Seconds to wait for another node's reply. A dead node never replies, and is fenced meanwhile."""


def fence(machine: Machine, resource: str, peers: set[str]) -> int:
    """Return the exit code for DRBD as soon as no other node can be promoted.

    resource: the DRBD resource.
    peers: DRBD's names for the nodes that hold the other copies.
    """
    timeout = PROMOTION if _is_secondary(machine, resource) else FENCING
    step = functools.partial(_fence, machine, resource, peers, FencedPeers(machine))
    return _retry(machine, resource, timeout, step) \
        or _retry(machine, resource, CONSTRAINT_TIMEOUT, lambda: step(sure=False)) or FAILED


def unfence(machine: Machine, resource: str) -> int:
    """Allow the promotion of other nodes again if their copies are in sync."""
    code = _retry(machine, resource, REMOVAL_TIMEOUT, lambda: _unfence(machine, resource))
    return FAILED if code is None else code


def _retry(machine: Machine, resource: str, seconds: float, step: Callable[[], int]) -> int | None:
    """Repeat a step until it succeeds. Return None after the given number of seconds."""
    deadline = machine.clock.monotonic() + seconds
    last_error = ""
    while machine.clock.monotonic() < deadline:
        try:
            return step()
        except (errors.MailhaError, OSError) as error:
            if str(error) != last_error:
                last_error = str(error)
                _log(resource, f"is waiting: {last_error}")
        machine.clock.sleep(PAUSE)
    return None


def _fence(machine: Machine, resource: str, peers: set[str], fenced: FencedPeers, *,
           sure: bool = True) -> int:
    """Make one attempt to bar the peers. Raises errors.Failed if it must be retried.

    sure: if True, require proof that an unresponsive node is off.
    """
    configuration = cib.read(machine, QUERY_TIMEOUT)
    if not mirrors.clone_of(configuration, resource):
        _log(resource, "is not a cluster resource, so the cluster promotes no other copy of it")
        return GONE
    this_node = pacemaker.own_name(machine, QUERY_TIMEOUT)
    states = pacemaker.node_states(machine, QUERY_TIMEOUT)
    if sure:
        fenced.require_off(configuration, this_node, QUERY_TIMEOUT)
    others = [member.name for member in configuration.members() if member.name != this_node]
    # If the cluster and DRBD use different node names, all other nodes are treated as peers.
    others = [node for node in others if _short(node) in map(_short, peers)] or others
    alive = [node for node in others if states.get(node.lower()) != pacemaker.OFF] if sure else []
    # A node whose Pacemaker is stopped promotes nothing, and receives the constraint at startup.
    online = [node for node in alive if states.get(node.lower()) != pacemaker.STOPPED]
    # Pacemaker notices a dead node later than DRBD, so a node counts as online only if it replies.
    for node in online:
        _require_answer(machine, node, states)
    with mirrors.locked(machine, resource):
        newest = mirrors.newest(cib.read(machine, QUERY_TIMEOUT), resource)
        if newest not in ("", this_node):
            _log(resource, f"is newer on {newest}")
            return FAILED
        # OUTDATED and POWERED_OFF turn any Consistent disk into an UpToDate one, however old it is.
        # On an isolated node the constraint proves nothing, because the node's CIB may be stale.
        mirror = drbd.status(machine, QUERY_TIMEOUT).get(resource)
        if not (mirror and mirror.is_up_to_date or newest and alive == others):
            _log(resource, "may be older here than on the other node: bring that node online too")
            # If only some of the disks are good, DRBD would continue after GONE.
            return FAILED if mirror and drbd.UP_TO_DATE in mirror.own else GONE
        if not newest:
            mirrors.reserve(machine, configuration, resource, this_node, QUERY_TIMEOUT)
    # Cluster messages arrive in order, so a node that replies now also has the constraint.
    for node in online:
        _require_answer(machine, node, states)
    # If DRBD has reconnected in the meantime, it will never call "unfence-peer".
    if mirrors.release(machine, resource, QUERY_TIMEOUT):
        _log(resource, f"may be promoted only on {this_node} until the copies are in sync again")
    return GONE if not sure else OUTDATED if alive else POWERED_OFF


def _unfence(machine: Machine, resource: str) -> int:
    """Make one attempt to remove the constraint. Raises errors.Failed if it must be retried."""
    behind = mirrors.release(machine, resource, QUERY_TIMEOUT)
    _log(resource, f"must not be promoted elsewhere yet: {behind}" if behind else
         "may be promoted on every node: the copies are in sync")
    return FAILED if behind else 0


def _require_answer(machine: Machine, node: str, states: Mapping[str, str]) -> None:
    """Raise errors.Failed unless pacemaker-controld on the node replies."""
    if node.lower() not in states:
        raise errors.Failed(f"{node} is lost and has not been fenced yet")
    output = pacemaker.run_tool(machine, ["/usr/sbin/crmadmin", f"--status={node}"], REPLY_TIMEOUT)
    if b" S_" not in output:
        raise errors.Failed(f"{node} does not answer")


def _is_secondary(machine: Machine, resource: str) -> bool:
    """Return True if DRBD called the handler for a promotion, not for suspended writes."""
    try:
        mirror = drbd.status(machine, QUERY_TIMEOUT).get(resource)
    except errors.MailhaError:
        return False
    return mirror is not None and not mirror.is_primary


def _short(name: str) -> str:
    """Return the name of a node without its domain."""
    return name.partition(".")[0].lower()


def _log(resource: str, text: str) -> None:
    """Write to the journal, because DRBD discards the output of a handler."""
    syslog.syslog(f"DRBD's '{resource}' {text}")


def main() -> int:
    """Run the action that DRBD requests, and return the exit code."""
    environment = os.environ
    syslog.openlog("mailha-drbd", syslog.LOG_PID, syslog.LOG_DAEMON)
    resource, verb = environment.get("DRBD_RESOURCE", ""), sys.argv[1:]
    if not resource or verb not in (["fence"], ["unfence"]):
        print("only DRBD should call this program: see 'man mailha-drbd'", file=sys.stderr)
        return 2
    if verb == ["unfence"]:
        return unfence(Machine(), resource)
    # DRBD 8.4 passes the name of the other node; DRBD 9 passes the names of all nodes.
    nodes = {value for name, value in environment.items()
             if name == "DRBD_PEER" or name.startswith("DRBD_NODE_ID_")}
    return fence(Machine(), resource, nodes - {os.uname().nodename})
