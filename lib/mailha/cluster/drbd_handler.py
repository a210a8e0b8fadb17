# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep Pacemaker from promoting an outdated DRBD copy.

DRBD calls this handler ("fence-peer") when it has lost the connection to its peer, and suspends all
writes until the handler exits. The handler adds a location constraint that allows a promotion only
on this node. The peer is therefore unable to take over by the time that this node acknowledges a
message which the peer does not have.

DRBD also calls "fence-peer" before it promotes a node that is not connected; drbd_rules.py decides
whether that copy may serve. When both copies are in sync again, DRBD calls "unfence-peer", and the
handler removes the constraint.

The handler works with DRBD 8.4 and 9, and with Pacemaker 2.0 to 3.0.
"""

from __future__ import annotations

import functools
import os
import sys
import syslog
from typing import Callable, Mapping

from mailha.cluster import cib, drbd_consent, drbd_rules, mirrors, pacemaker
from mailha.cluster.absence import FencedPeers
from mailha.cluster.drbd_rules import FENCING_TIMEOUT, Peer, Verdict
from mailha.common import errors
from mailha.node import drbd, drbd_contact, kernel_log
from mailha.node.machine import Machine

FAILED = 1
"""Exit code: DRBD keeps writes suspended until the peer returns, or refuses the promotion."""
OUTDATED = 4
"""Exit code: the peer is running, and its copy is outdated. DRBD continues."""
GONE = 5
"""Exit code: the peer is unreachable. DRBD continues only if a local disk is already UpToDate."""
MAY_BE_OLD = 6
"""Exit code: DRBD refuses the promotion, and marks the local disk Outdated until the peer connects.

After FAILED, DRBD and its resource agent would try again until the promotion times out.
"""
POWERED_OFF = 7
"""Exit code: the peer is powered off. DRBD continues."""

PROMOTION_FENCING_TIMEOUT = 60.0
"""Seconds to wait for a lost node to be fenced if DRBD calls the handler for a promotion.

This is shorter than FENCING_TIMEOUT, because Pacemaker allows only 90 s for a promotion. A longer
wait would not help: if a node is lost during a promotion, Pacemaker does not fence that node, or
start anything else, until the promotion has finished.
"""
CONSTRAINT_TIMEOUT = 400.0
"""Seconds to keep trying to add the constraint after the wait for fencing has timed out.

The two timeouts together must stay below 600 s, after which drbdadm kills the handler.
"""
REMOVAL_TIMEOUT = 30.0
"""Timeout for removing the constraint, in seconds. DRBD sends no data in the meantime."""
JOURNAL_TIMEOUT = 10.0
"""Seconds to wait for a busy journal before a promotion is refused."""
RETRY_PAUSE = 1.0
QUERY_TIMEOUT = 30.0
"""Timeout for one Pacemaker or DRBD query, in seconds. It allows for a busy node."""
REPLY_TIMEOUT = 5.0
"""Seconds to wait for another node's reply.

A dead node never replies, so the handler retries until Pacemaker has fenced that node.
"""

_MAY_BE_OLDER = "may be older here than on the other node"


def fence(machine: Machine, resource: str, peers: set[str]) -> int:
    """Keep the other nodes from being promoted, and return the exit code for DRBD.

    At first, every peer must either know of the constraint or be proven off. If that takes too
    long, a Primary adds the constraint without such proof, and a Secondary is refused.

    resource: the DRBD resource.
    peers: DRBD's names for the nodes that hold the other copies.
    """
    timeout = PROMOTION_FENCING_TIMEOUT if _is_secondary(machine, resource) else FENCING_TIMEOUT
    attempt = functools.partial(_try_fence, machine, resource, peers, FencedPeers(machine))
    return _retry(machine, resource, timeout, attempt) \
        or _retry(machine, resource, CONSTRAINT_TIMEOUT, lambda: attempt(require_proof=False)) \
        or FAILED


def unfence(machine: Machine, resource: str) -> int:
    """Allow the promotion of other nodes again if their copies are in sync."""
    code = _retry(machine, resource, REMOVAL_TIMEOUT, lambda: _try_unfence(machine, resource))
    return FAILED if code is None else code


def _retry(machine: Machine, resource: str, timeout: float,
           attempt: Callable[[], int]) -> int | None:
    """Call `attempt` until it raises no error, and return its result; None on timeout."""
    deadline = machine.clock.monotonic() + timeout
    last_error = ""
    while machine.clock.monotonic() < deadline:
        try:
            return attempt()
        except (errors.MailhaError, OSError) as error:
            if str(error) != last_error:
                last_error = str(error)
                _log(resource, f"is waiting: {last_error}")
        machine.clock.sleep(RETRY_PAUSE)
    return None


def _try_fence(machine: Machine, resource: str, peers: set[str], fenced_peers: FencedPeers, *,
               require_proof: bool = True) -> int:
    """Make one attempt to keep the peers from being promoted. Return the exit code for DRBD.

    require_proof: if True, a peer that does not reply must be proven off. If False, the state of
        the peers is ignored.

    Raises errors.Failed if the attempt must be repeated.
    """
    configuration = cib.read(machine, QUERY_TIMEOUT)
    if not mirrors.clone_of(configuration, resource):
        _log(resource, "is not a cluster resource, so the cluster promotes no other copy of it")
        return GONE
    this_node = pacemaker.own_name(machine, QUERY_TIMEOUT)
    states = pacemaker.node_states(machine, QUERY_TIMEOUT)
    if require_proof:
        fenced_peers.require_off(configuration, this_node, QUERY_TIMEOUT)
    peer_nodes = [member.name for member in configuration.members() if member.name != this_node]
    # If the cluster and DRBD use different node names, all other nodes are treated as peers.
    peer_nodes = [node for node in peer_nodes
                  if _short_name(node) in map(_short_name, peers)] or peer_nodes
    running_peers = [node for node in peer_nodes
                     if states.get(node.lower()) != pacemaker.OFF] if require_proof else []
    # A node whose Pacemaker is stopped need not reply. It promotes nothing now, and receives the
    # constraint when Pacemaker starts.
    online_peers = [node for node in running_peers if states.get(node.lower()) != pacemaker.STOPPED]
    # Pacemaker notices a dead node later than DRBD does, so verify that these nodes still reply.
    for node in online_peers:
        _require_answer(machine, node, states)
    if not require_proof:
        peer = Peer.UNKNOWN
    else:
        peer = Peer.RUNNING if running_peers == peer_nodes else Peer.OFF
    with mirrors.locked(machine, resource):
        newest = mirrors.node_with_newest_data(cib.read(machine, QUERY_TIMEOUT), resource)
        refusal = _refusal(machine, resource, peer, newest, this_node)
        if refusal:
            return refusal
        if not newest:
            mirrors.add_constraint(machine, configuration, resource, this_node, QUERY_TIMEOUT)
    # Ask the peers again. Cluster messages arrive in order, so a node that replies now has also
    # received the constraint.
    for node in online_peers:
        _require_answer(machine, node, states)
    # If DRBD has reconnected in the meantime, it will never call "unfence-peer", so try to remove
    # the constraint here. Normally the copies are not in sync, and the constraint stays.
    if mirrors.remove_constraint_if_in_sync(machine, resource, QUERY_TIMEOUT):
        _log(resource, f"may be promoted only on {this_node} until the copies are in sync again")
    return GONE if not require_proof else OUTDATED if running_peers else POWERED_OFF


def _refusal(machine: Machine, resource: str, peer: Peer, newest: str, this_node: str
             ) -> int | None:
    """Return the exit code that keeps DRBD from writing alone; None if it may.

    After OUTDATED or POWERED_OFF, DRBD marks a Consistent local disk UpToDate, even if its data is
    old. So this function is the last check.

    newest: the node that the constraint names.
    """
    mirror = drbd.status(machine, QUERY_TIMEOUT).get(resource)
    verdict = drbd_rules.judge(mirrors.own_copy(mirror, newest, this_node), peer,
                               has_consent=drbd_consent.is_given(machine))
    if verdict is Verdict.ALLOWED:
        return None
    if verdict is Verdict.PEER_IS_NEWER:
        _log(resource, f"is newer on {newest}")
        return FAILED
    if verdict is Verdict.OF_ANY_AGE:
        _log(resource, f"{_MAY_BE_OLDER}: bring that node online too")
        # GONE stops DRBD only if no local disk is UpToDate. If a resource has several disks and
        # some of them are UpToDate, it takes FAILED to stop DRBD.
        return FAILED if mirror and drbd.UP_TO_DATE in mirror.own else GONE
    if mirror and mirror.is_connected:
        return None     # DRBD has reconnected, and ignores the exit code
    if verdict is Verdict.NO_PROOF:
        doubt = "that node does not answer, and has not been fenced"
    else:
        doubt = _why_not_recent(machine, resource)
    if not doubt:
        return None
    _log(resource, f"{_MAY_BE_OLDER}: {doubt}. Bring that node online, or run 'mailha takeover'")
    return MAY_BE_OLD


def _why_not_recent(machine: Machine, resource: str) -> str:
    """Return why the peer may have accepted mail alone; "" if it cannot have begun yet.

    The connection may have been lost a moment ago, so the journal gets time to show that.
    """
    limit = drbd_rules.promotion_limit(drbd_contact.notice_time(machine, resource, QUERY_TIMEOUT))
    deadline = machine.clock.monotonic() + JOURNAL_TIMEOUT
    while True:
        loss = drbd_contact.last_loss(machine, resource, QUERY_TIMEOUT)
        if loss and loss.age < limit:
            _log(resource, f"lost its connection {loss.age:.0f} s ago, so this copy is the newest")
            return ""
        if machine.clock.monotonic() >= deadline:
            break
        machine.clock.sleep(kernel_log.PAUSE)
    if loss is None:
        return "the journal does not show when the connection was lost"
    return f"the connection was lost {loss.age:.0f} s ago, and the limit is {limit:.0f} s"


def _try_unfence(machine: Machine, resource: str) -> int:
    """Make one attempt to remove the constraint. Raises errors.Failed if it must be retried."""
    why_behind = mirrors.remove_constraint_if_in_sync(machine, resource, QUERY_TIMEOUT)
    _log(resource, f"must not be promoted elsewhere yet: {why_behind}" if why_behind else
         "may be promoted on every node: the copies are in sync")
    return FAILED if why_behind else 0


def _require_answer(machine: Machine, node: str, states: Mapping[str, str]) -> None:
    """Raise errors.Failed unless pacemaker-controld on the node replies."""
    if node.lower() not in states:
        raise errors.Failed(f"{node} is lost and has not been fenced yet")
    output = pacemaker.run_tool(machine, ["/usr/sbin/crmadmin", f"--status={node}"], REPLY_TIMEOUT)
    if b" S_" not in output:
        raise errors.Failed(f"{node} does not answer")


def _is_secondary(machine: Machine, resource: str) -> bool:
    """Return True if this node is Secondary, which means that DRBD is about to promote it.

    On a Primary, DRBD calls the handler because it has suspended writes.
    """
    try:
        mirror = drbd.status(machine, QUERY_TIMEOUT).get(resource)
    except errors.MailhaError:
        return False
    return mirror is not None and not mirror.is_primary


def _short_name(name: str) -> str:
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
