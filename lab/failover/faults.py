# SPDX-License-Identifier: GPL-2.0-or-later
"""The tests of the demo: power cut, pulled plug, switchover and killed service."""

from __future__ import annotations

import contextlib
import imaplib
import time
from dataclasses import dataclass, field
from typing import Callable, List, Optional, Sequence, Set

from failover import record
from failover.cluster import PATIENCE, Cluster, NotInTime, Say
from failover.mail import ANSWER_LIMIT, MailSender
from failover.product import Move, Product, Reader
from failover.record import Happening

PLUG_LIMIT = 45.0
"""Seconds from a pulled plug to the first message, with Corosync's token of 3 s."""


class NotPassed(Exception):
    """The cluster failed a test."""


@dataclass
class Fault:
    """One fault and the events that followed it."""

    title: str
    what: str               # what was done, for the timeline
    when: float             # seconds since the epoch
    happenings: List[Happening] = field(default_factory=list)
    ended: float = 0.0      # when the service had recovered


def node_failure(cluster: Cluster, senders: Sequence[MailSender], say: Say) -> Fault:
    """Cut the power of the active node, and wait until it has rejoined the cluster.

    The survivor must fence the node, start all resources and accept mail. No resource may move back
    when the node rejoins. Raises NotInTime and NotPassed.
    """
    victim = _where_it_runs(cluster)
    survivor = next(node for node in cluster.nodes if node != victim)
    fault = Fault(f"{cluster.product.node_failure}: {victim} loses power",
                  f"{victim}'s power was cut",
                  time.time())
    changed = cluster.product.change_configuration(cluster.lab, victim)
    if changed:
        say(f"{changed} on {victim}, and {survivor} has acknowledged it")
        fault.when = time.time()
    say(f"{fault.title}")
    cluster.lab.poweroff(victim)
    watch = _Watch(cluster, fault, survivor, say)
    watch.until(f"{survivor} runs all resources", lambda: cluster.survivor_runs(survivor))
    served = time.time()
    fencings = record.fencings(cluster.lab, survivor, victim)
    if fencings != ["success"]:
        raise NotPassed(f"all resources run on {survivor}, but the fencing history of {victim} "
                        f"is: {', '.join(fencings) or 'empty'}")
    watch.until("mail is accepted again", lambda: _is_accepted(senders, served))
    fault.ended = time.time()
    if changed:
        watch.until(f"{survivor} uses the changed configuration",
                    lambda: cluster.product.serves_with_it(cluster.lab.connect))
    load = cluster.product.load(cluster.lab, survivor)
    if load:
        say(f"  {load}")
    watch.until(f"{victim} is back", lambda: cluster.all_run(survivor))
    # The demo has no timer that would record the failover before the next switchover.
    cluster.lab.execute(survivor, ["mailha", "status", "--here"], timeout=60, check=False)
    return fault


def pulled_plug(cluster: Cluster, senders: Sequence[MailSender], say: Say) -> Fault:
    """Cut the power of the active node and of its BMC, and wait until mail is accepted again.

    That may take at most PLUG_LIMIT. Raises NotInTime and NotPassed.
    """
    victim = _where_it_runs(cluster)
    survivor = next(node for node in cluster.nodes if node != victim)
    fault = Fault(f"Pulled plug: {victim} and its BMC lose power",
                  f"{victim}'s plug was pulled", time.time())
    say(fault.title)
    cluster.lab.pull_plug(victim)
    dead = time.time() + ANSWER_LIMIT
    # Do not query the cluster meanwhile, because each query takes CPU from the failover.
    cluster.wait_until("mail is accepted again", lambda: _is_accepted(senders, dead))
    fault.ended = max(sender.acknowledged_since(dead)[0].when for sender in senders)
    _Watch(cluster, fault, survivor, say).until(f"{survivor} runs all resources",
                                                lambda: cluster.survivor_runs(survivor))
    if fault.ended - fault.when > PLUG_LIMIT:
        raise NotPassed(f"mail was accepted again after {fault.ended - fault.when:.1f} s, not "
                        f"within {PLUG_LIMIT:.0f} s")
    return fault


def switchover(cluster: Cluster, senders: Sequence[MailSender], move: Move, say: Say) -> Fault:
    """Move a group as an administrator does, and wait until mail is accepted again.

    The group must move without fencing, and stay when the constraint is cleared. An IMAP client
    stays connected, because that makes a server slower to stop. The client tries to log in only
    once, since mail may be down before the switchover. Raises NotInTime and NotPassed.
    """
    lab, observer = cluster.lab, cluster.nodes[0]
    reader = _try_to_log_in(cluster)
    fault = Fault(f"Switchover: {move.group} to {move.node}",
                  f"move of {move.group} to {move.node} requested", time.time())
    say(fault.title)
    lab.execute(observer, ["crm_resource", "--move", "--resource", move.group,
                           "--node", move.node], timeout=60)
    watch = _Watch(cluster, fault, observer, say)
    watch.until(f"{move.group} runs on {move.node}",
                lambda: cluster.all_run(move.node, of=move.resource))
    served = time.time()
    _hang_up(reader)
    watch.until("mail is accepted", lambda: _is_accepted(senders, served))
    fault.ended = time.time()
    lab.execute(observer, ["crm_resource", "--clear", "--resource", move.group], timeout=60)
    watch.until(f"{move.group} stays on {move.node}", lambda: cluster.is_idle()
                and cluster.all_run(move.node, of=move.resource))
    return fault


def resource_failure(cluster: Cluster, senders: Sequence[MailSender], service: str,
                     say: Say) -> Fault:
    """Kill a service with SIGKILL, and wait until it works again.

    The service must have a new process, and mail must be accepted. If other services need it,
    Pacemaker must detect the failure and recover the resource on the same node. Otherwise no other
    service may stop, and their clients must not be interrupted. An IMAP client stays connected in
    both cases. Raises NotInTime and NotPassed.
    """
    product, resource = cluster.product, cluster.product.resource_of(service)
    node = _where_it_runs(cluster, resource)
    before = product.processes(cluster.lab, node, service)
    if not before:
        raise NotPassed(f"{service} does not run on {node}, but the cluster reports it as started")
    is_alone = product.is_alone(service)
    reader = _log_in(cluster)
    fault = Fault(f"{product.resource_failure}: kill -9 {service}", f"{service} was killed",
                  time.time())
    say(fault.title)
    product.kill(cluster.lab, node, service)
    watch = _Watch(cluster, fault, node, say)

    def new_processes() -> Set[str]:
        return product.processes(cluster.lab, node, service) - before

    if is_alone:
        watch.until(f"systemd has restarted {service}", new_processes)
        fault.happenings = [*fault.happenings, Happening(
            time.time(), "started", service, node, f"{service} restarted by systemd")]
    else:
        watch.until(f"Pacemaker has restarted {service}", lambda: any(
            event.kind == "started" and event.subject == resource
            for event in watch.happenings()) and cluster.all_run(node, of=resource))
        if not new_processes():
            raise NotPassed(f"the cluster reports that it recovered {service}, but there is no new "
                            f"process; old PIDs: {sorted(before)}")
    served = fault.ended = time.time()
    watch.until("mail is accepted", lambda: _is_accepted(senders, served))
    if is_alone:
        _check_no_interruption(product, service, fault, senders, reader)
    else:
        _hang_up(reader)
        cluster.clean_up()
    return fault


def _log_in(cluster: Cluster) -> Reader:
    """Return a logged-in mail client. Retry, because the login service may still be restarting."""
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


def _check_no_interruption(product: Product, service: str, fault: Fault,
                           senders: Sequence[MailSender], reader: Reader) -> None:
    """Raise NotPassed if the killed service interrupted other services or their clients."""
    stopped = [event.text for event in fault.happenings if event.kind == "stopped"]
    if stopped:
        raise NotPassed(f"no service needs {service}, but the cluster stopped resources: "
                        f"{', '.join(stopped)}")
    refused = [why for sender in senders for when, why in sender.refusals if when >= fault.when]
    if refused and service not in product.delivering:
        raise NotPassed(f"{service} delivers no mail, but a message was refused: {refused[0]}")
    try:
        reader.noop()
        reader.logout()
    except (OSError, imaplib.IMAP4.error) as error:
        if service not in product.reading:
            raise NotPassed(f"{service} serves no clients, but a client was disconnected: {error}"
                            ) from error


class _Watch:
    """Prints each new event from the logs while waiting for a condition."""

    def __init__(self, cluster: Cluster, fault: Fault, witness: str, say: Say) -> None:
        self._witness = witness
        self._cluster = cluster
        self._fault = fault
        self._say = say

    def until(self, what: str, condition: Callable[[], object]) -> None:
        """Wait until `condition` returns a true value."""
        def report_and_check() -> object:
            self.happenings()
            return condition()

        self._cluster.wait_until(what, report_and_check, timeout=PATIENCE)
        self.happenings()

    def happenings(self) -> Sequence[Happening]:
        """Return all events since the fault, and print the new ones."""
        known = set(self._fault.happenings)
        events = record.since(self._cluster.lab, self._cluster.running_nodes(), self._fault.when,
                              self._witness)
        for event in events:
            if event not in known:
                self._say(f"  {event.text}")
        self._fault.happenings = sorted(known.union(events))
        return self._fault.happenings


def _where_it_runs(cluster: Cluster, resource: str = "") -> str:
    """Return the node of a resource, or of the mail server."""
    resource = resource or cluster.product.main
    state = cluster.state()
    node = state.only_place(resource) if state else None
    if node is None:
        raise NotInTime(f"{resource} does not run on exactly one node")
    return node


def _is_accepted(senders: Sequence[MailSender], since: float) -> bool:
    """Return True if each sender has had a message accepted since a given time."""
    return all(sender.acknowledged_since(since) for sender in senders)
