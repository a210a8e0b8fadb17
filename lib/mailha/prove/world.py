# SPDX-License-Identifier: GPL-2.0-or-later
"""The state of a simulated cluster at one moment: the real state, and Pacemaker's view of it.

The real state covers which nodes have power, where resources are running, and what is broken.
Pacemaker's view covers the membership, the history of each resource, and the node attributes.
cib() writes this view as XML, as a real cluster does. Each detail of that XML was compared with the
CIBs of a real cluster, because a wrong detail causes a false finding.
"""

from __future__ import annotations

import functools
import re
from dataclasses import dataclass, field
from typing import Mapping, NamedTuple
from xml.sax.saxutils import quoteattr

from mailha.prove.configuration import ProvedConfiguration, SimulatedResource

STARTED, PROMOTED = "Started", "Promoted"

MEMBER, LOST, DOWN, UNSEEN, REMOTE = "member", "lost", "down", "unseen", "remote"
"""Pacemaker's view of a node.

MEMBER: online.
LOST: gone unexpectedly, and must be fenced.
DOWN: shut down or fenced.
UNSEEN: not seen since the cluster started.
REMOTE: a node without a vote, whose state is that of its connection.
"""

_STATES = {MEMBER: ("true", "online", "member", "member"),
           LOST: ("false", "offline", "down", "member"),
           DOWN: ("false", "offline", "down", "down")}
"""The values of the in_ccm, crmd, join and expected attributes for each node state."""

INFINITY = "INFINITY"

_FAIL_COUNT_PREFIX = "fail-count-"
"""The prefix of the node attributes that hold Pacemaker's fail counts."""

FAIL_COUNT_PATTERN = re.compile(rf'(name="{_FAIL_COUNT_PREFIX}[^"]+" value=)"\d+"')
"""Matches the fail counts in the text of a CIB."""

DONE, TIMED_OUT = 0, 2
"""Values of op-status: the operation completed, or it timed out."""

Place = tuple[str, str]
"""A resource and a node."""

_TRANSITION_KEY = "1:1:{}:00000000-0000-0000-0000-000000000000"


class Operation(NamedTuple):
    """An entry in the operation history."""

    name: str
    interval: int
    code: int
    status: int
    expected: int
    digest: str
    time: int
    call: int = 0


class OperationHistory(NamedTuple):
    """Pacemaker's history of a resource on a node.

    A failure is stored in `failure`, and also in `last` unless the operation is recurring. The last
    success of a recurring monitor stays in `monitors` after a stop. Without that entry, Pacemaker
    would consider the resource stopped as soon as a failed stop has expired.
    """

    last: Operation | None = None
    failure: Operation | None = None
    monitors: tuple[Operation, ...] = ()

    def add(self, operation: Operation) -> OperationHistory:
        """Return the history with one more operation."""
        new = operation._replace(call=1000)
        last, failure, monitors = self
        if new.code != new.expected:
            failure = new
        if not new.interval:
            last = new
        elif new.code == new.expected:
            monitors = tuple(sorted((*(monitor for monitor in monitors
                                       if monitor.interval != new.interval),
                                     new), key=lambda monitor: monitor.interval))
        # Only the order of the calls matters. Renumber them, so that equal histories compare equal.
        order = sorted({entry.call for entry in (last, failure, *monitors) if entry})
        last, failure, *rest = [entry and entry._replace(call=order.index(entry.call) + 1)
                                for entry in (last, failure, *monitors)]
        return OperationHistory(last, failure, tuple(entry for entry in rest if entry))


class DoubleStart(NamedTuple):
    """A resource was started or promoted on a node while it was active on another node.

    name: the resource that was started or promoted.
    other: the resource on the old node; either the same resource, or one with the same disk or
        address.
    """

    name: str
    other: str
    old: str
    new: str

    @property
    def both(self) -> frozenset[str]:
        """The names of both resources."""
        return frozenset((self.name, self.other))


@dataclass
class World:
    """The cluster at one moment.

    powered: for each node, True if it has power.
    seen: Pacemaker's view of each node.
    active: the role of each resource that is really running.
    monitors: the intervals of the recurring monitors that are running, by resource and node.
    no_start, no_stop: the resources that cannot start or stop on a node.
    dead_devices: the fence devices that are not responding.
    dead_bmcs: the nodes whose BMC has no power.
    unreachable: the nodes that no user can reach.
    device_votes: True if the quorum device is responding.
    expected: Corosync's expected votes, not counting the quorum device.
    log: the events, as text.
    stopped: the resources that were interrupted.
    doubled: the resources that became active on two nodes.
    doubled_at_start: those that were active twice before any fault; not reported again for faults.
    reason: why the cluster is making no progress.
    remotes: see ProvedConfiguration.
    tie_breaker: the node whose partition keeps quorum, or "".
    had_quorum: True if the members had quorum at the last scheduler run.
    resets: the nodes that have reset themselves.
    """

    now: int
    powered: dict[str, bool]
    seen: dict[str, str]
    attributes: dict[str, dict[str, str]]
    history: dict[Place, OperationHistory] = field(default_factory=dict)
    active: dict[Place, str] = field(default_factory=dict)
    monitors: dict[Place, frozenset[int]] = field(default_factory=dict)
    no_start: set[Place] = field(default_factory=set)
    no_stop: set[Place] = field(default_factory=set)
    dead_devices: set[str] = field(default_factory=set)
    dead_bmcs: set[str] = field(default_factory=set)
    unreachable: set[str] = field(default_factory=set)
    device_votes: bool = True
    expected: int = 0
    log: list[str] = field(default_factory=list)
    stopped: set[str] = field(default_factory=set)
    doubled: list[DoubleStart] = field(default_factory=list)
    doubled_at_start: tuple[DoubleStart, ...] = ()
    reason: str = ""
    remotes: Mapping[str, str] = field(default_factory=dict)
    tie_breaker: str = ""
    had_quorum: bool = False
    resets: tuple[str, ...] = ()

    def copy(self) -> World:
        """Return a copy with an empty log and no interrupted resources."""
        return World(
            self.now, dict(self.powered), dict(self.seen),
            {node: dict(attributes) for node, attributes in self.attributes.items()},
            dict(self.history), dict(self.active), dict(self.monitors), set(self.no_start),
            set(self.no_stop), set(self.dead_devices), set(self.dead_bmcs), set(self.unreachable),
            self.device_votes, self.expected, doubled=list(self.doubled),
            doubled_at_start=self.doubled_at_start,
            reason=self.reason, remotes=self.remotes, tie_breaker=self.tie_breaker,
            had_quorum=self.had_quorum, resets=self.resets)

    def members(self) -> list[str]:
        """Return the nodes that are running and can see each other, excluding remote nodes."""
        return [node for node, seen in self.seen.items() if seen == MEMBER and self.powered[node]]

    def reached(self) -> set[str]:
        """Return the nodes on which Pacemaker can run something."""
        members = self.members()
        return {*members, *(name for name, host in self.active
                            if name in self.remotes and host in members)}

    def lost(self) -> list[str]:
        """Return the nodes that Pacemaker has lost and has not fenced yet."""
        reached = self.reached()
        return [node for node, seen in self.seen.items() if seen == LOST
                or seen == REMOTE and not self.remotes[node] and node not in reached]

    def switch_partition(self) -> None:
        """If no member is left, continue from the view of a running node that was cut off."""
        cut_off = [node for node, powered in self.powered.items()
                   if powered and self.seen[node] == LOST]
        if cut_off and not self.members():
            self.seen[cut_off[0]] = MEMBER

    def power_off(self, node: str) -> None:
        """Power a node off, which ends its resources. Pacemaker's view does not change."""
        self.powered[node] = False
        ended = {name.partition(":")[0] for name, host in self.active if host == node}
        self.stopped |= ended
        self.active = {place: role for place, role in self.active.items() if place[1] != node}
        self.monitors = {place: intervals for place, intervals in self.monitors.items()
                         if place[1] != node}
        self.no_stop = {place for place in self.no_stop if place[1] != node}
        for name in ended:
            self.end_guests(name)

    def end_guests(self, machine: str) -> None:
        """Power off the guest nodes of a virtual machine resource."""
        for node in [guest for guest, resource in self.remotes.items() if resource == machine]:
            self.power_off(node)

    def reset_view(self, node: str, seen: str) -> None:
        """Set Pacemaker's view of a node, and clear the node's history and attributes."""
        self.seen[node] = seen
        self.attributes[node] = {}
        for place in [key for key in self.history if key[1] == node]:
            del self.history[place]

    def boot(self, node: str) -> None:
        """Boot a node that was off."""
        self.powered[node] = True
        self.reset_view(node, REMOTE if node in self.remotes else MEMBER)
        self.no_start = {place for place in self.no_start if place[0] != node}

    def fail(self, instance: str, node: str, action: str, interval: int, *, fatal: bool) -> None:
        """Count a failure.

        Pacemaker keeps a separate count for each instance of a unique clone ("web:1").

        fatal: True if the failure bans the resource from the node at once.
        """
        attributes, name = self.attributes[node], f"{instance}#{action}_{interval}"
        count = attributes.get(_FAIL_COUNT_PREFIX + name, "0")
        attributes[_FAIL_COUNT_PREFIX + name] = \
            INFINITY if fatal or count == INFINITY else str(int(count) + 1)
        attributes[f"last-failure-{name}"] = str(self.now)

    def failures(self) -> dict[Place, int]:
        """Return the finite fail counts, by ("RESOURCE#OPERATION", node)."""
        return {(key[len(_FAIL_COUNT_PREFIX):], node): int(value)
                for node, attributes in self.attributes.items()
                for key, value in attributes.items()
                if key.startswith(_FAIL_COUNT_PREFIX) and value != INFINITY}

    def set_failures(self, name: str, node: str, count: int) -> None:
        """Raise a fail count to at least `count`."""
        key = _FAIL_COUNT_PREFIX + name
        self.attributes[node][key] = str(max(count, int(self.attributes[node][key])))

    def clean_up(self, instance: str, node: str) -> None:
        """Clear the fail counts of a resource."""
        attributes = self.attributes[node]
        for key in [key for key in attributes if key.startswith(
                (f"{_FAIL_COUNT_PREFIX}{instance}#", f"last-failure-{instance}#"))]:
            del attributes[key]

    def clear_recovered(self, place: Place, resource: SimulatedResource) -> None:
        """Clear the failure of a resource that has recovered, unless a second failure would ban it.

        This restores the earlier state of the cluster, so cached scheduler results can be reused.
        """
        history, node = self.history[place], place[1]
        counts = [value for key, value in self.attributes[node].items()
                  if key.startswith(f"{_FAIL_COUNT_PREFIX}{place[0]}#")]
        if history.failure and history.last and INFINITY not in counts \
                and resource.threshold not in (1, 2):
            self.clean_up(place[0], node)
            self.history[place] = OperationHistory(monitors=history.monitors).add(history.last)

    def serving(self, configuration: ProvedConfiguration) -> set[str]:
        """Return the running resources that users can reach, plus "NAME:promoted" entries."""
        services = set()
        for (instance, node), role in self.active.items():
            resource = configuration.resource(instance)
            if not resource.internal and node not in self.unreachable \
                    and (instance, node) not in self.no_stop:
                services.add(resource.name)
                if role == PROMOTED:
                    services.add(f"{resource.name}:promoted")
        return services

    def fingerprint(self, *, every_count: bool, groups: Mapping[str, str] = {}
                    ) -> tuple[object, ...]:
        """Return a value that is equal for worlds in which further faults have the same results.

        every_count: if True, every failure counts; otherwise only those with a count of INFINITY.
        groups: the group of each resource. A failed start of any member bans the whole group, so
            the members are equivalent.
        """
        failed = {(node, groups.get(name, name), operation)
                  for node, attributes in self.attributes.items()
                  for key, value in attributes.items() if key.startswith(_FAIL_COUNT_PREFIX)
                  and (every_count or value == INFINITY)
                  for name, _, operation in [key[len(_FAIL_COUNT_PREFIX):].partition("#")]}
        return (tuple(self.seen.items()), tuple(self.powered.items()), frozenset(failed),
                frozenset(self.active.items()), frozenset(self.no_stop),
                frozenset((groups.get(name, name), node) for name, node in self.no_start),
                frozenset(self.dead_devices), frozenset(self.dead_bmcs),
                frozenset(self.unreachable),
                self.device_votes, self.expected, self.tie_breaker)


def without_failures(attributes: Mapping[str, str]) -> dict[str, str]:
    """Return the node attributes without the fail counts and the times of failures."""
    return {name: value for name, value in attributes.items()
            if not name.startswith((_FAIL_COUNT_PREFIX, "last-failure-"))}


def new(configuration: ProvedConfiguration, now: int) -> World:
    """Return the cluster with all nodes online and no resource started."""
    nodes, remotes = configuration.nodes, configuration.remotes
    return World(now, {node: node in configuration.machines for node in configuration.all_nodes},
                 {**dict.fromkeys(nodes, MEMBER), **dict.fromkeys(remotes, REMOTE)},
                 {node: {} for node in configuration.all_nodes}, expected=len(nodes),
                 remotes=remotes,
                 tie_breaker=next(iter(configuration.tie_breakers), ""))


def has_quorum(configuration: ProvedConfiguration, world: World) -> bool:
    """Return True if the nodes that see each other have quorum."""
    if UNSEEN in world.seen.values() and configuration.quorum.wait_for_all:
        return False
    if LOST in world.seen.values() and configuration.needs_both_nodes \
            or lacks_disk_and_peer(configuration, world):
        return False
    members = world.members()
    return configuration.quorum.reached(len(members), max(len(members), world.expected),
                                        device=world.device_votes,
                                        wins_tie=world.tie_breaker in members)


def lacks_disk_and_peer(configuration: ProvedConfiguration, world: World) -> bool:
    """Return True if SBD on one of two nodes has lost both its disk and the other node."""
    return bool(configuration.sbd_disks & world.dead_devices) and len(configuration.nodes) == 2 \
        and not configuration.quorum.device_votes and len(world.members()) < 2


def reset_without_quorum(configuration: ProvedConfiguration, world: World) -> None:
    """Reset the nodes that have just lost quorum, as SBD does regardless of no-quorum-policy.

    These nodes then boot again. SBD does not reset a node that has not had quorum since it booted.
    """
    had_quorum, world.had_quorum = world.had_quorum, has_quorum(configuration, world)
    if world.had_quorum or not had_quorum or configuration.needs_both_nodes:
        return
    resetting = set(configuration.nodes) if configuration.sbd_disks & world.dead_devices \
        else set() if configuration.sbd_disks else configuration.watchdog_nodes
    world.resets = tuple(node for node in configuration.nodes
                         if node in resetting and world.powered[node])
    for node in world.resets:
        world.log.append(f"{node} resets itself")
        world.power_off(node)
        if world.seen[node] == MEMBER:
            world.boot(node)


def recalculate_votes(configuration: ProvedConfiguration, world: World) -> None:
    """Recalculate the votes, as Corosync does some time after the loss of a node.

    One of the remaining nodes becomes the tie breaker. last_man_standing lowers the expected votes.
    """
    if not has_quorum(configuration, world):
        return
    members = world.members()
    world.tie_breaker = next((node for node in configuration.tie_breakers if node in members), "")
    if configuration.quorum.last_man_standing:
        world.expected = len(members)


def cib(configuration: ProvedConfiguration, world: World) -> str:
    """Return the whole CIB, as the scheduler reads it."""
    members = world.members()
    quorate = has_quorum(configuration, world)
    dc_id = configuration.nodes[members[0]] if members else "0"
    return (f'<cib {configuration.head} have-quorum="{int(quorate)}" dc-uuid="{dc_id}" '
            f'execution-date="{world.now}">{configuration.body}<status>'
            + "".join(_node_state(configuration, world, node) for node in configuration.all_nodes)
            + _tickets(configuration, world) + "</status></cib>")


def _tickets(configuration: ProvedConfiguration, world: World) -> str:
    """Return the status section's XML for the tickets of a geo cluster."""
    granted = "".join(f'<ticket_state id={quoteattr(name)} granted="true" standby="false" '
                      f'last-granted="{world.now}"/>' for name in configuration.tickets)
    return f"<tickets>{granted}</tickets>" if granted else ""


def _node_state(configuration: ProvedConfiguration, world: World, node: str) -> str:
    """Return the status section's XML for a node, or "" if the node was never seen."""
    if world.seen[node] == UNSEEN:
        return ""
    node_id, name = configuration.nodes.get(node, node), quoteattr(node)
    if node in configuration.remotes:
        state = f'remote_node="true" node_fenced="{int(world.seen[node] == DOWN)}"'
    else:
        state = 'in_ccm="{}" crmd="{}" join="{}" expected="{}"'.format(*_STATES[world.seen[node]])
    resources = "".join(_resource_history_xml(configuration, place[0], name, history)
                        for place, history in sorted(world.history.items()) if place[1] == node)
    pairs = "".join(f'<nvpair id="{node_id}-{key}" name="{key}" value={quoteattr(value)}/>'
                    for key, value in sorted(world.attributes[node].items()))
    return (f'<node_state id="{node_id}" uname={name} {state} crm-debug-origin="prove">'
            f'<lrm id="{node_id}"><lrm_resources>{resources}</lrm_resources></lrm>'
            f'<transient_attributes id="{node_id}">'
            f'<instance_attributes id="status-{node_id}">{pairs}'
            "</instance_attributes></transient_attributes></node_state>")


def _resource_history_xml(configuration: ProvedConfiguration, instance: str, node: str,
                          history: OperationHistory) -> str:
    """Return the history of a resource on a node."""
    resource = configuration.resource(instance)
    return _history_text(instance, resource.standard, resource.provider, resource.kind, node,
                         history, configuration.feature_set)


@functools.lru_cache(maxsize=20000)
def _history_text(instance: str, standard: str, provider: str, kind: str, node: str,
                  history: OperationHistory, feature_set: str) -> str:
    provider_attribute = f' provider="{provider}"' if provider else ""
    names = [(f"{instance}_last_0", history.last), (f"{instance}_last_failure_0", history.failure),
             *((f"{instance}_monitor_{monitor.interval}", monitor) for monitor in history.monitors)]
    return (f'<lrm_resource id="{instance}" class="{standard}"{provider_attribute} type="{kind}">'
            + "".join(_operation_text(name, instance, node, feature_set, operation)
                      for name, operation in names if operation)
            + "</lrm_resource>")


def _operation_text(name: str, instance: str, node: str, feature_set: str, operation: Operation
                    ) -> str:
    key = _TRANSITION_KEY.format(operation.expected)
    # Write the time only for failed operations. Pacemaker counts the failures again for each
    # operation that has a time, which would take a quarter of a scheduler run.
    failed = (operation.code, operation.status) != (operation.expected, DONE)
    time = f' last-rc-change="{operation.time}"' if failed else ""
    digest = f' op-digest="{operation.digest}"' if operation.digest else ""
    return (f'<lrm_rsc_op id="{name}" operation="{operation.name}" '
            f'operation_key="{instance}_{operation.name}_{operation.interval}" '
            f'crm-debug-origin="prove" crm_feature_set="{feature_set}" transition-key="{key}" '
            f'transition-magic="{operation.status}:{operation.code};{key}" on_node={node} '
            f'call-id="{operation.call}" rc-code="{operation.code}" op-status="{operation.status}" '
            f'interval="{operation.interval}"{time} exec-time="1" queue-time="0"{digest}/>')
