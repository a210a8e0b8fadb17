# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep Pacemaker from promoting an old copy of DRBD's disks.

DRBD calls this on a node that has lost the copy of the other one ("fence-peer"), and suspends all
writes until it ends. So no message is acknowledged on one disk alone before the other one is
forbidden to take over. DRBD calls it again when both copies are the same ("unfence-peer").

It works for DRBD 8.4 and 9, and for Pacemaker 2.0 to 3.0.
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
"""DRBD suspends its writes until it sees the other node again, or refuses to be promoted."""
OUTDATED, GONE, SWITCHED_OFF = 4, 5, 7
"""What DRBD takes for an answer to "fence-peer": the other copy may not be used; the other node is
not there; it is off."""

FENCING = 120.0
"""Promise: seconds for which writes wait until a lost node is fenced. One that has lost its power,
BMC included, must not stop the mail. One that lives has fenced this node by then, unless the BMCs
are cut off, too: docs/guarantees.md has what is lost then."""
PROMOTION = 60.0
"""The same for a promotion, to which Pacemaker gives 90 s. It fences a node that is lost meanwhile
only after the promotion, and starts nothing else before."""
LONGEST = 400.0
"""Seconds after that for Pacemaker to take the constraint: drbdadm ends a handler after 600."""
LONGEST_REMOVAL = 30.0
"""Seconds for taking it away: DRBD sends nothing meanwhile."""
PAUSE = 1.0
QUESTION = 30.0
"""Seconds for an answer of Pacemaker or DRBD: the node may be busy."""
ANSWER = 5.0
"""Seconds for another node. A dead one has none, and is fenced while it is asked."""


def fence(machine: Machine, resource: str, peers: set[str]) -> int:
    """Return DRBD's answer as soon as no other node can be promoted.

    resource: of DRBD. peers: the nodes with the other copies, as DRBD calls them.
    """
    patience = PROMOTION if _is_secondary(machine, resource) else FENCING
    step = functools.partial(_fence, machine, resource, peers, FencedPeers(machine))
    return _try(machine, resource, patience, step) \
        or _try(machine, resource, LONGEST, lambda: step(sure=False)) or FAILED


def unfence(machine: Machine, resource: str) -> int:
    """Let other nodes be promoted again, if their copies are the same."""
    code = _try(machine, resource, LONGEST_REMOVAL, lambda: _unfence(machine, resource))
    return FAILED if code is None else code


def _try(machine: Machine, resource: str, seconds: float, step: Callable[[], int]) -> int | None:
    """Repeat a step until it does not fail; return None after some seconds."""
    deadline = machine.clock.monotonic() + seconds
    last = ""
    while machine.clock.monotonic() < deadline:
        try:
            return step()
        except (errors.MailhaError, OSError) as error:
            if str(error) != last:
                last = str(error)
                _log(resource, f"waits: {last}")
        machine.clock.sleep(PAUSE)
    return None


def _fence(machine: Machine, resource: str, peers: set[str], fenced: FencedPeers, *,
           sure: bool = True) -> int:
    """Try it once. Raises errors.Failed where it has to be tried again.

    sure: whether a node that does not answer has to be off.
    """
    configuration = cib.read(machine, QUESTION)
    if not mirrors.clone_of(configuration, resource):
        _log(resource, "is no resource of the cluster, which promotes no other copy of it")
        return GONE
    own, states = pacemaker.own_name(machine, QUESTION), pacemaker.node_states(machine, QUESTION)
    if sure:
        fenced.require_off(configuration, own, QUESTION)
    others = [each.name for each in configuration.members() if each.name != own]
    # The cluster may call its nodes otherwise than DRBD does: then all of them count.
    others = [node for node in others if _short(node) in map(_short, peers)] or others
    alive = [node for node in others if states.get(node.lower()) != pacemaker.OFF] if sure else []
    # A Pacemaker that was stopped promotes nothing, and gets the constraint when it starts.
    online = [node for node in alive if states.get(node.lower()) != pacemaker.STOPPED]
    # Pacemaker notices a dead node later than DRBD: it is online when it has answered.
    for node in online:
        _require_answer(machine, node, states)
    with mirrors.locked(machine, resource):
        known = mirrors.newest(cib.read(machine, QUESTION), resource)
        if known not in ("", own):
            _log(resource, f"is newer on {known}")
            return FAILED
        # OUTDATED and SWITCHED_OFF turn any Consistent disk into an UpToDate one, however old it
        # is. The constraint is no proof on a node that is alone: its CIB may be old, too.
        mirror = drbd.status(machine, QUESTION).get(resource)
        if not (mirror and mirror.is_up_to_date or known and alive == others):
            _log(resource, "may be older here than on the other node: bring that one online, too")
            # With one good disk of several, DRBD would go on after GONE.
            return FAILED if mirror and drbd.UP_TO_DATE in mirror.own else GONE
        if not known:
            mirrors.reserve(machine, configuration, resource, own, QUESTION)
    # Messages of the cluster keep their order: who answers now has the constraint, too.
    for node in online:
        _require_answer(machine, node, states)
    # DRBD may see the other copy again by now, and then never asks for the end of it.
    if mirrors.release(machine, resource, QUESTION):
        _log(resource, f"is promoted on {own} alone, until the copies are the same again")
    return GONE if not sure else OUTDATED if alive else SWITCHED_OFF


def _unfence(machine: Machine, resource: str) -> int:
    """Try it once. Raises errors.Failed where it has to be tried again."""
    behind = mirrors.release(machine, resource, QUESTION)
    _log(resource, f"is promoted nowhere else yet: {behind}" if behind else
         "may be promoted on each node: the copies are the same")
    return FAILED if behind else 0


def _require_answer(machine: Machine, node: str, states: Mapping[str, str]) -> None:
    """Raise errors.Failed unless the controller of a node answers."""
    if node.lower() not in states:
        raise errors.Failed(f"{node} is lost, and not fenced yet")
    said = pacemaker.ask(machine, ["/usr/sbin/crmadmin", f"--status={node}"], ANSWER)
    if b" S_" not in said:
        raise errors.Failed(f"{node} does not answer")


def _is_secondary(machine: Machine, resource: str) -> bool:
    """Return whether DRBD calls for a promotion, and not for suspended writes."""
    try:
        mirror = drbd.status(machine, QUESTION).get(resource)
    except errors.MailhaError:
        return False
    return mirror is not None and not mirror.is_primary


def _short(name: str) -> str:
    """Return the name of a node without its domain."""
    return name.partition(".")[0].lower()


def _log(resource: str, text: str) -> None:
    """Write to the journal; nobody reads what a handler prints."""
    syslog.syslog(f"DRBD's '{resource}' {text}")


def main() -> int:
    """Do what DRBD asks for; return the exit code."""
    given = os.environ
    syslog.openlog("mailha-drbd", syslog.LOG_PID, syslog.LOG_DAEMON)
    resource, verb = given.get("DRBD_RESOURCE", ""), sys.argv[1:]
    if not resource or verb not in (["fence"], ["unfence"]):
        print("DRBD calls this: see 'man mailha-drbd'", file=sys.stderr)
        return 2
    if verb == ["unfence"]:
        return unfence(Machine(), resource)
    # DRBD 8.4 names the other node, and DRBD 9 all of them.
    named = {value for name, value in given.items()
             if name == "DRBD_PEER" or name.startswith("DRBD_NODE_ID_")}
    return fence(Machine(), resource, named - {os.uname().nodename})
