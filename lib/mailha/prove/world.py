# SPDX-License-Identifier: GPL-2.0-or-later
"""A cluster at one moment: what is true, and beside it what Pacemaker believes.

What is true: power, what runs where, what is broken. What Pacemaker believes: whom it sees, the
history of each resource, the attributes of each node. `status` writes that down as a cluster does;
each of its details has been compared with the CIBs of a real cluster, because one that is wrong
makes a finding that is none.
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
"""A node as Pacemaker sees it: there; gone without a word, so that it has to be fenced; gone
cleanly, or fenced; not seen since the cluster started; without a vote, and as its connection is."""

_STATES = {MEMBER: ("true", "online", "member", "member"),
           LOST: ("false", "offline", "down", "member"),
           DOWN: ("false", "offline", "down", "down")}
"""in_ccm, crmd, join and expected of a node's state."""

INFINITY = "INFINITY"

_FAILURES = "fail-count-"
"""Begins the names of the attributes in which Pacemaker counts failures."""

COUNT = re.compile(rf'(name="{_FAILURES}[^"]+" value=)"\d+"')
"""Finds these counts in the text of a CIB."""

DONE, TIMED_OUT = 0, 2
"""The status of an operation that ended, and of one that did not."""

Place = tuple[str, str]
"""A resource and a node."""

_TRANSITION = "1:1:{}:00000000-0000-0000-0000-000000000000"


class Operation(NamedTuple):
    """An entry of the history."""

    name: str
    interval: int
    code: int
    status: int
    expected: int
    digest: str
    time: int
    call: int = 0


class History(NamedTuple):
    """What Pacemaker keeps of a resource on a node.

    A failure goes into `failure`, and into `last` unless it recurs. A recurring monitor keeps its
    last success, and outlives the stop: without that entry a failed stop that has expired would
    read as "stopped".
    """

    last: Operation | None = None
    failure: Operation | None = None
    monitors: tuple[Operation, ...] = ()

    def add(self, operation: Operation) -> History:
        """Return the history with one operation more."""
        new = operation._replace(call=1000)
        last, failure, monitors = self
        if new.code != new.expected:
            failure = new
        if not new.interval:
            last = new
        elif new.code == new.expected:
            monitors = tuple(sorted((*(each for each in monitors if each.interval != new.interval),
                                     new), key=lambda each: each.interval))
        # Only the order of the calls means something. Numbered anew, equal courses look equal.
        order = sorted({each.call for each in (last, failure, *monitors) if each})
        last, failure, *rest = [each and each._replace(call=order.index(each.call) + 1)
                                for each in (last, failure, *monitors)]
        return History(last, failure, tuple(each for each in rest if each))


class Double(NamedTuple):
    """A resource was started or promoted on a node while another node had it.

    name: the resource. other: what the old node has: the same one, or another one with its disk or
    address.
    """

    name: str
    other: str
    old: str
    new: str

    @property
    def both(self) -> frozenset[str]:
        """Their names."""
        return frozenset((self.name, self.other))


@dataclass
class World:
    """The cluster at one moment.

    powered: nodes that run. active: the role of what truly runs. monitors: the intervals in which
    something that runs is looked at. no_start, no_stop: what fails where. dead: fence devices that
    do not answer. dark: nodes whose BMC has no power. apart: nodes that no user reaches.
    device_votes: whether the quorum device answers. expected: how many nodes are to vote. log: what
    has happened, for people. stopped: what was interrupted since. doubled: what has become active
    twice. known: the same before any fault, which is told once. reason: why it goes no further.
    remotes: the nodes without a vote, see ProvedConfiguration. tie_breaker: the node whose half
    keeps the quorum, "" for none. had_quorum: whether the members had it when Pacemaker was last
    asked. resets: the nodes that have reset themselves.
    """

    now: int
    powered: dict[str, bool]
    seen: dict[str, str]
    attributes: dict[str, dict[str, str]]
    history: dict[Place, History] = field(default_factory=dict)
    active: dict[Place, str] = field(default_factory=dict)
    monitors: dict[Place, frozenset[int]] = field(default_factory=dict)
    no_start: set[Place] = field(default_factory=set)
    no_stop: set[Place] = field(default_factory=set)
    dead: set[str] = field(default_factory=set)
    dark: set[str] = field(default_factory=set)
    apart: set[str] = field(default_factory=set)
    device_votes: bool = True
    expected: int = 0
    log: list[str] = field(default_factory=list)
    stopped: set[str] = field(default_factory=set)
    doubled: list[Double] = field(default_factory=list)
    known: tuple[Double, ...] = ()
    reason: str = ""
    remotes: Mapping[str, str] = field(default_factory=dict)
    tie_breaker: str = ""
    had_quorum: bool = False
    resets: tuple[str, ...] = ()

    def copy(self) -> World:
        """Return another world that is the same, in which nothing has happened yet."""
        return World(
            self.now, dict(self.powered), dict(self.seen),
            {node: dict(attributes) for node, attributes in self.attributes.items()},
            dict(self.history), dict(self.active), dict(self.monitors), set(self.no_start),
            set(self.no_stop), set(self.dead), set(self.dark), set(self.apart),
            self.device_votes, self.expected, doubled=list(self.doubled), known=self.known,
            reason=self.reason, remotes=self.remotes, tie_breaker=self.tie_breaker,
            had_quorum=self.had_quorum, resets=self.resets)

    def members(self) -> list[str]:
        """Return the nodes that run and see each other, without the remote ones."""
        return [node for node, seen in self.seen.items() if seen == MEMBER and self.powered[node]]

    def reached(self) -> set[str]:
        """Return the nodes on which Pacemaker can run something."""
        members = self.members()
        return {*members, *(name for name, where in self.active
                            if name in self.remotes and where in members)}

    def lost(self) -> list[str]:
        """Return the nodes that Pacemaker has to fence, or cannot fence."""
        reached = self.reached()
        return [node for node, seen in self.seen.items() if seen == LOST
                or seen == REMOTE and not self.remotes[node] and node not in reached]

    def change_sides(self) -> None:
        """Where nobody is left who has lost a living node, go on from the sight of that node."""
        cut_off = [node for node, powered in self.powered.items()
                   if powered and self.seen[node] == LOST]
        if cut_off and not self.members():
            self.seen[cut_off[0]] = MEMBER

    def power_off(self, node: str) -> None:
        """Let all on a node end; what Pacemaker believes stays as it is."""
        self.powered[node] = False
        ended = {name.partition(":")[0] for name, where in self.active if where == node}
        self.stopped |= ended
        self.active = {place: role for place, role in self.active.items() if place[1] != node}
        self.monitors = {place: intervals for place, intervals in self.monitors.items()
                         if place[1] != node}
        self.no_stop = {place for place in self.no_stop if place[1] != node}
        for name in ended:
            self.end_guests(name)

    def end_guests(self, machine: str) -> None:
        """Let the nodes end that a virtual machine is."""
        for node in [each for each, its_machine in self.remotes.items() if its_machine == machine]:
            self.power_off(node)

    def forget(self, node: str, seen: str) -> None:
        """Let Pacemaker see a node anew, without history and attributes."""
        self.seen[node] = seen
        self.attributes[node] = {}
        for place in [each for each in self.history if each[1] == node]:
            del self.history[place]

    def boot(self, node: str) -> None:
        """Let a node that was off come back."""
        self.powered[node] = True
        self.forget(node, REMOTE if node in self.remotes else MEMBER)
        self.no_start = {place for place in self.no_start if place[0] != node}

    def fail(self, instance: str, node: str, action: str, interval: int, *, fatal: bool) -> None:
        """Count a failure. fatal: it bans the resource from the node at once.

        Pacemaker counts for each instance of a unique clone ("web:1").
        """
        attributes, name = self.attributes[node], f"{instance}#{action}_{interval}"
        count = attributes.get(_FAILURES + name, "0")
        attributes[_FAILURES + name] = \
            INFINITY if fatal or count == INFINITY else str(int(count) + 1)
        attributes[f"last-failure-{name}"] = str(self.now)

    def failures(self) -> dict[Place, int]:
        """Return how often something has failed, unless that bans it: RESOURCE#OPERATION, node."""
        return {(key[len(_FAILURES):], node): int(value)
                for node, attributes in self.attributes.items()
                for key, value in attributes.items()
                if key.startswith(_FAILURES) and value != INFINITY}

    def set_failures(self, name: str, node: str, count: int) -> None:
        """Raise one of these counts, if it is less."""
        key = _FAILURES + name
        self.attributes[node][key] = str(max(count, int(self.attributes[node][key])))

    def clean_up(self, instance: str, node: str) -> None:
        """Forget the failures of a resource."""
        attributes = self.attributes[node]
        for each in [each for each in attributes if each.startswith(
                (f"{_FAILURES}{instance}#", f"last-failure-{instance}#"))]:
            del attributes[each]

    def forgive(self, place: Place, resource: SimulatedResource) -> None:
        """Forget a failure of something that runs again, unless a second one would ban it.

        The cluster is then the one that it was, and Pacemaker need not be asked about it again.
        """
        history, node = self.history[place], place[1]
        counts = [value for key, value in self.attributes[node].items()
                  if key.startswith(f"{_FAILURES}{place[0]}#")]
        if history.failure and history.last and INFINITY not in counts \
                and resource.threshold not in (1, 2):
            self.clean_up(place[0], node)
            self.history[place] = History(monitors=history.monitors).add(history.last)

    def serving(self, configuration: ProvedConfiguration) -> set[str]:
        """Return what users get: each resource that runs and answers, and "NAME:promoted"."""
        found = set()
        for (instance, node), role in self.active.items():
            resource = configuration.resource(instance)
            if not resource.internal and node not in self.apart \
                    and (instance, node) not in self.no_stop:
                found.add(resource.name)
                if role == PROMOTED:
                    found.add(f"{resource.name}:promoted")
        return found

    def mark(self, *, every_count: bool, groups: Mapping[str, str] = {}) -> tuple[object, ...]:
        """Return a value that is equal for worlds in which the same further faults end alike.

        every_count: whether a single failure matters for the next one. groups: the group of each
        resource that has one: whichever of its members does not start, none of it can be there.
        """
        failed = {(node, groups.get(name, name), operation)
                  for node, attributes in self.attributes.items()
                  for key, value in attributes.items() if key.startswith(_FAILURES)
                  and (every_count or value == INFINITY)
                  for name, _, operation in [key[len(_FAILURES):].partition("#")]}
        return (tuple(self.seen.items()), tuple(self.powered.items()), frozenset(failed),
                frozenset(self.active.items()), frozenset(self.no_stop),
                frozenset((groups.get(name, name), node) for name, node in self.no_start),
                frozenset(self.dead), frozenset(self.dark), frozenset(self.apart),
                self.device_votes, self.expected, self.tie_breaker)


def without_failures(attributes: Mapping[str, str]) -> dict[str, str]:
    """Return the attributes of a node that agents have set."""
    return {name: value for name, value in attributes.items()
            if not name.startswith((_FAILURES, "last-failure-"))}


def new(configuration: ProvedConfiguration, now: int) -> World:
    """Return the cluster with all nodes there and nothing started yet."""
    nodes, remotes = configuration.nodes, configuration.remotes
    return World(now, {node: node in configuration.machines for node in configuration.places},
                 {**dict.fromkeys(nodes, MEMBER), **dict.fromkeys(remotes, REMOTE)},
                 {node: {} for node in configuration.places}, expected=len(nodes), remotes=remotes,
                 tie_breaker=next(iter(configuration.tie_breakers), ""))


def has_quorum(configuration: ProvedConfiguration, world: World) -> bool:
    """Tell whether Corosync lets the nodes that see each other go on."""
    if UNSEEN in world.seen.values() and configuration.quorum.wait_for_all:
        return False
    if LOST in world.seen.values() and configuration.needs_both \
            or lacks_disk_and_peer(configuration, world):
        return False
    members = world.members()
    return configuration.quorum.reached(len(members), max(len(members), world.expected),
                                        device=world.device_votes,
                                        wins_tie=world.tie_breaker in members)


def lacks_disk_and_peer(configuration: ProvedConfiguration, world: World) -> bool:
    """Return whether SBD on one of two nodes has lost both its disk and the other node."""
    return bool(configuration.sbd_disks & world.dead) and len(configuration.nodes) == 2 \
        and not configuration.quorum.device_votes and len(world.members()) < 2


def reset_without_quorum(configuration: ProvedConfiguration, world: World) -> None:
    """Reset the nodes that have just lost the quorum, as SBD does with any no-quorum-policy.

    They boot again, and SBD leaves a node alone that has had no quorum yet.
    """
    had_quorum, world.had_quorum = world.had_quorum, has_quorum(configuration, world)
    if world.had_quorum or not had_quorum or configuration.needs_both:
        return
    watched = set(configuration.nodes) if configuration.sbd_disks & world.dead \
        else set() if configuration.sbd_disks else configuration.watched
    world.resets = tuple(node for node in configuration.nodes
                         if node in watched and world.powered[node])
    for node in world.resets:
        world.log.append(f"{node} resets itself")
        world.power_off(node)
        if world.seen[node] == MEMBER:
            world.boot(node)


def count_anew(configuration: ProvedConfiguration, world: World) -> None:
    """Let Corosync expect only the votes of those that are left, some time after a loss.

    The tie breaker is one of them from then on.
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
    controller = configuration.nodes[members[0]] if members else "0"
    return (f'<cib {configuration.head} have-quorum="{int(quorate)}" dc-uuid="{controller}" '
            f'execution-date="{world.now}">{configuration.body}<status>'
            + "".join(_node_state(configuration, world, node) for node in configuration.places)
            + _tickets(configuration, world) + "</status></cib>")


def _tickets(configuration: ProvedConfiguration, world: World) -> str:
    """Return what the status says of the tickets of a geo cluster."""
    granted = "".join(f'<ticket_state id={quoteattr(name)} granted="true" standby="false" '
                      f'last-granted="{world.now}"/>' for name in configuration.tickets)
    return f"<tickets>{granted}</tickets>" if granted else ""


def _node_state(configuration: ProvedConfiguration, world: World, node: str) -> str:
    """Return what the status says of a node; nothing if it was never seen."""
    if world.seen[node] == UNSEEN:
        return ""
    number, name = configuration.nodes.get(node, node), quoteattr(node)
    if node in configuration.remotes:
        state = f'remote_node="true" node_fenced="{int(world.seen[node] == DOWN)}"'
    else:
        state = 'in_ccm="{}" crmd="{}" join="{}" expected="{}"'.format(*_STATES[world.seen[node]])
    resources = "".join(_entry(configuration, place[0], name, history)
                        for place, history in sorted(world.history.items()) if place[1] == node)
    pairs = "".join(f'<nvpair id="{number}-{key}" name="{key}" value={quoteattr(value)}/>'
                    for key, value in sorted(world.attributes[node].items()))
    return (f'<node_state id="{number}" uname={name} {state} crm-debug-origin="prove">'
            f'<lrm id="{number}"><lrm_resources>{resources}</lrm_resources></lrm>'
            f'<transient_attributes id="{number}"><instance_attributes id="status-{number}">{pairs}'
            "</instance_attributes></transient_attributes></node_state>")


def _entry(configuration: ProvedConfiguration, instance: str, node: str, history: History) -> str:
    """Return the history of a resource on a node."""
    resource = configuration.resource(instance)
    return _history_text(instance, resource.standard, resource.provider, resource.kind, node,
                         history, configuration.feature_set)


@functools.lru_cache(maxsize=20000)
def _history_text(instance: str, standard: str, provider: str, kind: str, node: str,
                  history: History, feature_set: str) -> str:
    by = f' provider="{provider}"' if provider else ""
    names = [(f"{instance}_last_0", history.last), (f"{instance}_last_failure_0", history.failure),
             *((f"{instance}_monitor_{each.interval}", each) for each in history.monitors)]
    return (f'<lrm_resource id="{instance}" class="{standard}"{by} type="{kind}">'
            + "".join(_operation_text(name, instance, node, feature_set, each)
                      for name, each in names if each)
            + "</lrm_resource>")


def _operation_text(name: str, instance: str, node: str, feature_set: str, operation: Operation
                    ) -> str:
    key = _TRANSITION.format(operation.expected)
    # For each operation with a time Pacemaker counts failures, which takes a quarter of a question.
    # To one that succeeded it makes no difference.
    failed = (operation.code, operation.status) != (operation.expected, DONE)
    time = f' last-rc-change="{operation.time}"' if failed else ""
    digest = f' op-digest="{operation.digest}"' if operation.digest else ""
    return (f'<lrm_rsc_op id="{name}" operation="{operation.name}" '
            f'operation_key="{instance}_{operation.name}_{operation.interval}" '
            f'crm-debug-origin="prove" crm_feature_set="{feature_set}" transition-key="{key}" '
            f'transition-magic="{operation.status}:{operation.code};{key}" on_node={node} '
            f'call-id="{operation.call}" rc-code="{operation.code}" op-status="{operation.status}" '
            f'interval="{operation.interval}"{time} exec-time="1" queue-time="0"{digest}/>')
