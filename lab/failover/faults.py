# SPDX-License-Identifier: GPL-2.0-or-later
"""The two tests, with mail running: a node loses its power, and a service is killed."""

from __future__ import annotations

import contextlib
import imaplib
import time
from dataclasses import dataclass, field
from typing import Callable, List, Optional, Sequence, Set

from failover import record
from failover.cluster import PATIENCE, Cluster, NotInTime, Say
from failover.mail import ANSWER_LIMIT, Postman
from failover.product import Move, Product, Reader
from failover.record import Happening

PLUG_LIMIT = 45.0
"""Seconds from a pulled plug to the first message, with Corosync's token of 3 s."""


class NotPassed(Exception):
    """A test found the cluster to do what it must not; the text says what."""


@dataclass
class Fault:
    """One fault and what came of it."""

    title: str
    what: str               # what was done, for the timeline
    when: float             # seconds since the epoch
    happenings: List[Happening] = field(default_factory=list)
    ended: float = 0.0      # when all was well again


def node_failure(cluster: Cluster, postmen: Sequence[Postman], say: Say) -> Fault:
    """Take the power from the node that runs the mail server; return when the cluster is whole.

    Passed if the survivor fenced that node, then ran everything, then took mail; and if, once the
    node is back in the cluster, nothing has moved back. Raises NotInTime and NotPassed.
    """
    victim = _where_it_runs(cluster)
    survivor = next(node for node in cluster.nodes if node != victim)
    fault = Fault(f"{cluster.product.node_failure}: {victim} loses its power",
                  f"{victim}'s power was cut",
                  time.time())
    changed = cluster.product.change_configuration(cluster.lab, victim)
    if changed:
        say(f"{changed} on {victim}, and {survivor} has acknowledged it")
        fault.when = time.time()
    say(f"{fault.title}")
    cluster.lab.poweroff(victim)
    watch = _Watch(cluster, fault, survivor, say)
    watch.until(f"{survivor} runs everything", lambda: cluster.survivor_runs(survivor))
    served = time.time()
    fencings = record.fencings(cluster.lab, survivor, victim)
    if fencings != ["success"]:
        raise NotPassed(f"everything runs on {survivor}, but the fencings of {victim} that the "
                        f"cluster knows of are: {', '.join(fencings) or 'none'}")
    watch.until("mail is accepted again", lambda: _is_accepted(postmen, served))
    fault.ended = time.time()
    if changed:
        watch.until(f"{survivor} serves with what was changed",
                    lambda: cluster.product.serves_with_it(cluster.lab.connect))
    load = cluster.product.load(cluster.lab, survivor)
    if load:
        say(f"  {load}")
    watch.until(f"{victim} is back", lambda: cluster.all_run(survivor))
    return fault


def pulled_plug(cluster: Cluster, postmen: Sequence[Postman], say: Say) -> Fault:
    """Take the power from the active node and from its BMC; return when mail is accepted again.

    Passed if that takes at most PLUG_LIMIT. Raises NotInTime and NotPassed.
    """
    victim = _where_it_runs(cluster)
    survivor = next(node for node in cluster.nodes if node != victim)
    fault = Fault(f"Pulled plug: {victim} and its BMC lose their power",
                  f"{victim}'s plug was pulled", time.time())
    say(fault.title)
    cluster.lab.pull_plug(victim)
    dead = time.time() + ANSWER_LIMIT
    # No look at the cluster meanwhile: each one would take time from the failover.
    cluster.wait_until("mail is accepted again", lambda: _is_accepted(postmen, dead))
    fault.ended = max(postman.acknowledged_since(dead)[0].when for postman in postmen)
    _Watch(cluster, fault, survivor, say).until(f"{survivor} runs everything",
                                                lambda: cluster.survivor_runs(survivor))
    if fault.ended - fault.when > PLUG_LIMIT:
        raise NotPassed(f"mail was accepted again after {fault.ended - fault.when:.1f} s, not "
                        f"within {PLUG_LIMIT:.0f} s")
    return fault


def changeover(cluster: Cluster, postmen: Sequence[Postman], move: Move, say: Say) -> Fault:
    """Move a group as an administrator does; return when it has arrived and all mail is taken.

    Passed if it came there without a fencing, and stayed when the order was taken back. A mail
    client is connected meanwhile, since a server takes longer to stop then. It tries only once to
    log in: a move may also be what brings the mail back.
    Raises NotInTime and NotPassed.
    """
    lab, witness = cluster.lab, cluster.nodes[0]
    reader = _try_to_log_in(cluster)
    fault = Fault(f"Changeover on command: {move.group} to {move.node}",
                  f"{move.group} was ordered to {move.node}", time.time())
    say(fault.title)
    lab.execute(witness, ["crm_resource", "--move", "--resource", move.group,
                          "--node", move.node], timeout=60)
    watch = _Watch(cluster, fault, witness, say)
    watch.until(f"{move.group} runs on {move.node}",
                lambda: cluster.all_run(move.node, of=move.resource))
    served = time.time()
    _hang_up(reader)
    watch.until("mail is accepted", lambda: _is_accepted(postmen, served))
    fault.ended = time.time()
    lab.execute(witness, ["crm_resource", "--clear", "--resource", move.group], timeout=60)
    watch.until(f"{move.group} stays there", lambda: cluster.is_idle()
                and cluster.all_run(move.node, of=move.resource))
    return fault


def resource_failure(cluster: Cluster, postmen: Sequence[Postman], service: str, say: Say) -> Fault:
    """Kill a service with signal 9; return when it serves again.

    Passed if it is another process than before, and mail is accepted. Where others need it,
    Pacemaker has to notice by itself and to recover the resource where it was. Else nothing but the
    service may have stopped, and whoever delivers or reads through the others goes on. A mail
    client is connected in both cases.
    Raises NotInTime and NotPassed.
    """
    product, resource = cluster.product, cluster.product.resource_of(service)
    node = _where_it_runs(cluster, resource)
    before = product.processes(cluster.lab, node, service)
    if not before:
        raise NotPassed(f"{service} does not run on {node}, although the cluster says so")
    is_alone = product.is_alone(service)
    reader = _log_in(cluster)
    fault = Fault(f"{product.resource_failure}: kill -9 {service}", f"{service} was killed",
                  time.time())
    say(fault.title)
    product.kill(cluster.lab, node, service)
    watch = _Watch(cluster, fault, node, say)

    def others() -> Set[str]:
        return product.processes(cluster.lab, node, service) - before

    if is_alone:
        watch.until(f"systemd has started {service} again", others)
        fault.happenings = [*fault.happenings, Happening(
            time.time(), "started", service, node, f"{service} started again by systemd")]
    else:
        watch.until(f"Pacemaker has started {service} again", lambda: any(
            each.kind == "started" and each.subject == resource
            for each in watch.happenings()) and cluster.all_run(node, of=resource))
        if not others():
            raise NotPassed(f"the cluster says that it recovered {service}, but its processes were "
                            f"{sorted(before)} and are no others")
    served = fault.ended = time.time()
    watch.until("mail is accepted", lambda: _is_accepted(postmen, served))
    if is_alone:
        _went_on(product, service, fault, postmen, reader)
    else:
        _hang_up(reader)
        cluster.clean_up()
    return fault


def _log_in(cluster: Cluster) -> Reader:
    """Return a mail client that has logged in; what a login needs may have been killed just now."""
    reader = cluster.wait_until("a mail client can log in", lambda: _try_to_log_in(cluster))
    assert reader is not None
    return reader


def _try_to_log_in(cluster: Cluster) -> Optional[Reader]:
    """Return a mail client that has logged in, None if it cannot."""
    try:
        return cluster.product.read(cluster.connect)
    except (OSError, imaplib.IMAP4.error):
        return None


def _hang_up(reader: Optional[Reader]) -> None:
    """Close the connection of a client whose server may have been stopped."""
    if reader is not None:
        with contextlib.suppress(OSError):
            reader.shutdown()


def _went_on(product: Product, service: str, fault: Fault, postmen: Sequence[Postman],
             reader: Reader) -> None:
    """Raise NotPassed if a service's death interrupted more than what goes through it."""
    stopped = [each.text for each in fault.happenings if each.kind == "stopped"]
    if stopped:
        raise NotPassed(f"nothing needs {service}, but the cluster has stopped something for it: "
                        f"{', '.join(stopped)}")
    refused = [why for postman in postmen for when, why in postman.refusals if when >= fault.when]
    if refused and service not in product.delivering:
        raise NotPassed(f"{service} delivers no letters, but one was refused: {refused[0]}")
    try:
        reader.noop()
        reader.logout()
    except (OSError, imaplib.IMAP4.error) as error:
        if service not in product.reading:
            raise NotPassed(f"{service} serves no mail client, but one was cut off: {error}"
                            ) from error


class _Watch:
    """Tells what the logs say while something is awaited, each thing once."""

    def __init__(self, cluster: Cluster, fault: Fault, witness: str, say: Say) -> None:
        self._witness = witness
        self._cluster = cluster
        self._fault = fault
        self._say = say

    def until(self, what: str, look: Callable[[], object]) -> None:
        """Wait until `look` returns something true."""
        def look_and_tell() -> object:
            self.happenings()
            return look()

        self._cluster.wait_until(what, look_and_tell, timeout=PATIENCE)
        self.happenings()

    def happenings(self) -> Sequence[Happening]:
        """Return all that has happened since the fault; say what is new."""
        known = set(self._fault.happenings)
        found = record.since(self._cluster.lab, self._cluster.running_nodes(), self._fault.when,
                             self._witness)
        for each in found:
            if each not in known:
                self._say(f"  {each.text}")
        self._fault.happenings = sorted(known.union(found))
        return self._fault.happenings


def _where_it_runs(cluster: Cluster, resource: str = "") -> str:
    """Return the node of a resource, or of the mail server."""
    resource = resource or cluster.product.main
    state = cluster.state()
    node = state.only_place(resource) if state else None
    if node is None:
        raise NotInTime(f"{resource} does not run on exactly one node")
    return node


def _is_accepted(postmen: Sequence[Postman], since: float) -> bool:
    """Say whether every postman got rid of a letter after a moment."""
    return all(postman.acknowledged_since(since) for postman in postmen)
