# SPDX-License-Identifier: GPL-2.0-or-later
"""Move the mail services, and bring them back if they do not start.

After most failed starts Pacemaker returns them by itself. But exit code 6 bars a resource from all
nodes, and agents return it for faults of one node, such as a missing interface.

This module only sets preferences and clears failures. So it cannot override what protects the data:
the agents' version check, DRBD's constraint, fencing, and a node that is out of service.
"""

from __future__ import annotations

import time
from typing import Iterable, Sequence

from mailha.check.outages import FATAL_EXIT_CODE, is_barring
from mailha.cluster import constraints, pacemaker
from mailha.cluster.cib import Cib
from mailha.cluster.pacemaker import DEGRADED, Failure, Status
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.site.addresses.addresses import ip_of, is_address
from mailha.site.model import mail_service
from mailha.site.model.mail_service import MailService
from mailha.site.model.model import SYNC, is_mta
from mailha.steps import transitions

CLEANUP_REMEDY = "after fixing the cause, run 'crm_resource --cleanup'"

QUIET_POLLS = 3
"""How often Pacemaker must plan nothing before services that have not failed count as stopped.

DRBD's promotion score reaches the CIB a moment after the action that has set it.
"""


class MovedBack(errors.Failed):
    """A move has failed, and the mail services are running. The message says where."""


class NoNodeServes(errors.Failed):
    """The mail services could not be started on any node. The message says why."""


def pending_switchover(configuration: Cib, service: MailService) -> str:
    """Return the target of a switchover that has not removed its constraint yet, else ""."""
    constraint = configuration.by_id(f"cli-prefer-{service.server}")
    if constraint is None or constraint.find(".//date_expression") is None:
        return ""
    return next((test.get("value", "") for test in constraint.iter("expression")), "")


def is_running_on(status: Status, resources: Iterable[str], node: str) -> bool:
    """Return True if all resources have started on a node, and none has failed or is stopping."""
    for name in resources:
        is_placed = node in status.places.get(name, ())
        if not is_placed or name in status.failed or name in status.changing:
            return False
    return True


class MailPlacement:
    """Controls on which node the mail services run. Each method can raise errors.Failed.

    node: where the commands run.
    server: the mail server's resource, if the cluster may have several.
    """

    def __init__(self, node: Node, server: str = "") -> None:
        self._cluster = Cluster(node)
        configuration = self._cluster.configuration()
        service = mail_service.find(configuration, server)
        if service is None:
            raise errors.Failed("this cluster has no mail server")
        self.service = service
        self._needed = {service.server}
        for member in service.members:
            is_main_address = is_address(member) and ip_of(member) == service.address
            if (is_main_address or is_mta(member)) and not member.is_stopped:
                self._needed.add(member.identifier)
        self._awaited = constraints.needed_by(configuration, self._needed)
        self._companions = constraints.started_after(configuration, service.server) | {
            member.identifier for member in service.members
        }

    def status(self) -> Status:
        """Return what crm_mon shows."""
        return self._cluster.status()

    def serving(self, status: Status) -> str:
        """Return the node that runs the mail server, the MTA and the address; "" if none does."""
        node = self.service.node(status) or ""
        return node if is_running_on(status, self._needed, node) else ""

    def wait(self) -> Status:
        """Wait until the services run or Pacemaker has given up, and return the status."""
        for _ in range(QUIET_POLLS):
            transitions.wait_for(self._cluster.node, self._awaited, self._companions)
            status = self.status()
            if self.serving(status) or self._bars(status):
                break
        return status

    def move(self, target: str) -> str:
        """Move the services, and leave no constraint behind.

        Returns a line for each resource that is degraded there, or for a companion that is down.
        Raises MovedBack or NoNodeServes if they do not start on the target.
        """
        before = self.status()
        origin = self.service.node(before) or ""
        try:
            self._release()
            status = self._start_on(target)
        except errors.Failed as error:
            cause, failures = error.reason, []
        else:
            if self.serving(status) == target and not self._has_lost_address(before, status):
                return self._describe_companions(status, target)
            failures = [
                failure
                for failure in status.failures
                if failure not in before.failures
                and failure.resource in self._awaited | self._companions
                and failure.code not in DEGRADED
            ]
            cause = _why_not(status, target, failures)
            if self.serving(status) == target and origin in status.online:
                self._retry_on(origin, failures)
        reason = f"the mail services did not start on {target}: {cause}"
        try:
            node = self.restore(origin)
        except NoNodeServes as error:
            raise NoNodeServes(
                f"the switchover to {target} has failed, and {error.reason}", remedy=error.remedy
            ) from None
        if node == target and not failures:  # the start was only slow
            return self._describe_companions(self.status(), target)
        state = f"they are running on {node} {'again' if node == origin else 'now'}"
        for name, lack in self.status().partial.items():
            state += f", but '{name}' is {lack}"
        raise MovedBack(f"{reason}; {state}", remedy=CLEANUP_REMEDY if failures else "")

    def restore(self, home: str) -> str:
        """Make the services run, and return their node. Services that are running stay untouched.

        home: the node to try first. Each node is tried at most once.
        Raises NoNodeServes.
        """
        self._release()
        try:
            status = self.wait()
        except errors.Failed as error:
            if self.serving(self.status()):
                raise
            raise NoNodeServes(
                f"no node is running the mail services: {error.reason}", remedy=error.remedy
            ) from None
        bars = self._bars(status)
        failed_nodes = {failure.node for failure in bars}
        for name in sorted(status.nodes, key=lambda name: (name in failed_nodes, name != home)):
            is_stranded = name == home and self.service.node(status) not in (None, home)
            if (
                not self.serving(status)
                and (bars or is_stranded)
                and name in status.online
                and name not in status.standby
            ):
                status = self._retry_on(name, bars)
                bars += self._bars(status)
        if not self.serving(status):
            raise _no_node_serves(status, bars)
        return self.serving(status)

    def _start_on(self, target: str, cleared: Sequence[Failure] = ()) -> Status:
        """Prefer a node until Pacemaker has acted, and return the status afterwards.

        cleared: failures to clean up. The preference comes first; otherwise stickiness would make
            Pacemaker repeat the start on the node where it has failed.
        """
        try:
            if self.service.node(self.status()) != target:  # crm_resource would refuse
                self._cluster.resource(
                    self.service.server, "--move", "--node", target, "--lifetime", "PT30M"
                )
            for resource, name in sorted({(failure.resource, failure.node) for failure in cleared}):
                self._cluster.resource(resource, "--cleanup", "--node", name)
            self.wait()
        finally:
            self._release()
        return self.wait()

    def _retry_on(self, name: str, failures: Sequence[Failure]) -> Status:
        """Clear the failures that bar a node, start the services there, and return the status."""
        own = [failure for failure in failures if failure.node == name]
        fatal = [
            failure
            for failure in failures
            if failure.node != name and failure.code == FATAL_EXIT_CODE
        ]
        status = self._start_on(name, [*own, *fatal])
        for failure in fatal:
            if failure.node not in status.places.get(failure.resource, ()):
                self._count_failure(failure)
        return status

    def _count_failure(self, failure: Failure) -> None:
        """Record a failed start on one node, so that no status says that the node can take over."""
        attributes = {
            pacemaker.FAIL_COUNT_SET: "true",
            f"last-failure-{failure.resource}#start_0": f"{time.time():.0f}",
            f"fail-count-{failure.resource}#start_0": "INFINITY",
        }
        for name, value in attributes.items():
            self._cluster.set_transient_attribute(failure.node, name, value)

    def _release(self) -> None:
        if pending_switchover(self._cluster.configuration(), self.service):
            self._cluster.resource(self.service.server, "--clear")

    def _bars(self, status: Status) -> list[Failure]:
        """Return the failures that keep the services from a node. A failed stop needs fencing."""
        return [
            failure
            for failure in status.failures
            if failure.resource in self._awaited
            and failure.action != "stop"
            and is_barring(status, failure)
        ]

    def _has_lost_address(self, before: Status, status: Status) -> bool:
        """Return True if a floating address, such as that for IPv6, has not followed the others."""
        addresses = [member.identifier for member in self.service.members if is_address(member)]
        return any(before.places.get(name) and not status.places.get(name) for name in addresses)

    def _describe_companions(self, status: Status, node: str) -> str:
        # config-sync is degraded until it has connected, so WaitForSync reports it.
        names = {member.identifier for member in self.service.members if member.agent != SYNC}
        lines = []
        for failure in status.failures:
            is_down = failure.resource in status.failed and failure.resource in self._companions
            is_degraded = failure.code in DEGRADED and failure.resource in names
            if failure.node == node and (is_down or is_degraded):
                lines.append(describe(failure))
        return "\n".join(lines)


def describe(failure: Failure) -> str:
    """Return a failed action or a degraded state in words."""
    state = "is degraded" if failure.code in DEGRADED else "has failed"
    reason = failure.reason or f"its {failure.action} ended with exit code {failure.code}"
    return f"'{failure.resource}' {state} on {failure.node}: {reason}"


def _why_not(status: Status, node: str, failures: Sequence[Failure]) -> str:
    """Return why a node is not running the mail services."""
    if node in status.lost:
        return f"{node} is lost and has not been fenced"
    if node not in status.online:
        return f"{node} is not online"
    if node in status.standby:
        return f"{node} is out of service"
    for failure in reversed(failures):
        if failure.node == node:
            return describe(failure)
    for failure in failures:
        if failure.action == "stop" or failure.code == FATAL_EXIT_CODE:
            return f"{node} is blocked by the failure of '{failure.resource}' on {failure.node}"
    if not status.quorate:
        return f"{node} has no quorum"
    if status.lost:
        return f"{node} is waiting for fencing"
    return f"Pacemaker does not place them on {node} ('crm_simulate -sL' shows the scores)"


def _no_node_serves(status: Status, bars: Sequence[Failure]) -> NoNodeServes:
    stops = [failure for failure in status.failures if failure.action == "stop"]
    reasons = "; ".join(_why_not(status, node, [*stops, *bars]) for node in status.nodes)
    return NoNodeServes(
        f"no node can run the mail services: {reasons}",
        remedy=CLEANUP_REMEDY if bars else "'mailha status' shows what to do",
    )
