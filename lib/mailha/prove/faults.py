# SPDX-License-Identifier: GPL-2.0-or-later
"""The faults: how each one changes the real state, and what Pacemaker sees of it."""

from __future__ import annotations

from typing import Callable, Iterator, NamedTuple

from mailha.cluster.fence_agents import BMC_DEVICE
from mailha.cluster.quorum import HIGHEST, LOWEST
from mailha.prove import agent_traits, fencing
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.simulation import FAILED, ping_attribute, ping_value
from mailha.prove.world import (DONE, LOST, MEMBER, REMOTE, UNSEEN, Operation, OperationHistory,
                                World)

BMC_OWN, BMC_SHARED = "own", "shared"
"""Values of --bmc-power: a BMC has its own power supply, or loses power together with its node."""


MIDWAY = "midway:"
"""The prefix of a fault that occurs during a failover."""


class Fault(NamedTuple):
    """One fault.

    target: a node, a device or a resource.
    node: if the target is a resource, the node on which the fault occurs.
    midway: True if the fault occurs during the failover that the previous fault caused.
    """

    kind: str
    target: str = ""
    node: str = ""
    midway: bool = False

    def __str__(self) -> str:
        return (MIDWAY if self.midway else "") + self.kind \
            + (f":{self.target}" if self.target else "") + (f"@{self.node}" if self.node else "")

    @property
    def story(self) -> str:
        """The description of the fault, as a sentence without a full stop."""
        return _STORIES[self.kind].format(target=self.target, node=self.node)


def parse(text: str) -> Fault:
    """Parse the name of a fault ("power:bob", "crash:mysqld@bob"). Raises ValueError."""
    midway = text.startswith(MIDWAY)
    kind, _, rest = text[len(MIDWAY) if midway else 0:].partition(":")
    if kind not in _STORIES:
        raise ValueError(f"unknown fault '{text}'; it must begin with one of {', '.join(_STORIES)}")
    target, _, node = rest.partition("@")
    if "{node}" in _STORIES[kind] and not node:
        raise ValueError(f"'{text}' has no node; use {kind}:RESOURCE@NODE")
    if "{target}" in _STORIES[kind] and not target:
        raise ValueError(f"'{text}' has no target; use {kind}:NAME")
    return Fault(kind, target, node, midway)


_STORIES = {     # the description of each kind of fault
    "power": "{target} loses power",
    "power+bmc": "{target} and its BMC lose power",
    "cut": "{target} is cut off from the other nodes, but keeps running",
    "reboot": "{target} is rebooted by its administrator",
    "blackout": "all nodes lose power, and only {target} comes back",
    "device": "the fence device {target} does not respond",
    "witness": "the quorum device does not respond",
    "router": "the ping hosts do not respond",
    "users": "{target} is cut off from its users and its ping hosts",
    "crash": "{target} dies on {node}",
    "broken": "{target} dies on {node} and does not start there again",
    "hang": "{target} hangs on {node} and cannot be stopped",
    "refused": "{target} once failed to start on {node}, and the cause has been repaired"}

KINDS = tuple(_STORIES)

NODE_KINDS = ("power", "power+bmc", "cut", "reboot", "blackout", "users")
"""The kinds of fault that affect a whole node."""

SUDDEN_KINDS = ("power", "power+bmc", "cut")
"""The sudden losses of a node. Only these are also injected during a failover."""


def single_faults(configuration: ProvedConfiguration, start: World, bmc_power: str = ""
                  ) -> Iterator[Fault]:
    """Yield every single fault of a healthy cluster.

    bmc_power: BMC_OWN, BMC_SHARED, or "" to simulate both.
    """
    devices = configuration.devices
    for node in configuration.all_nodes:
        has_bmc = any(resource.device and resource.device.method.kind == BMC_DEVICE
                      and fencing.is_used_for(resource, node) for resource in devices)
        if node in configuration.machines:      # for a guest, its VM resource fails instead
            if not has_bmc or bmc_power != BMC_SHARED:
                yield Fault("power", node)
            if has_bmc and bmc_power != BMC_OWN:
                yield Fault("power+bmc", node)
        if len(configuration.all_nodes) > 1:
            yield Fault("cut", node)
        if node in configuration.nodes:
            yield Fault("reboot", node)
            if len(configuration.nodes) == 2:
                yield Fault("blackout", node)
    for device in devices:
        yield Fault("device", device.name)
    if configuration.quorum.device_votes:
        yield Fault("witness")
    if _ping_attributes(configuration):
        yield Fault("router")
        for node in configuration.nodes:
            yield Fault("users", node)
    order = list(configuration.resources)
    for name, node in sorted(start.active, key=lambda place: (
            order.index(configuration.resource(place[0]).name), place)):
        resource = configuration.resource(name)
        if not resource.internal and resource.kind not in agent_traits.PING:
            yield Fault("crash", name, node)
            if (name, node) in start.monitors:      # unmonitored, both would equal the crash
                yield Fault("broken", name, node)
                yield Fault("hang", name, node)
    yield from _failed_starts(configuration, start)


def inject(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    """Apply a fault to a world. Return True if it had an effect."""
    return _INJECTORS.get(fault.kind, _fail_resource)(configuration, world, fault)


def repair(configuration: ProvedConfiguration, world: World) -> None:
    """Repair everything that is broken, and boot every node that is off or not a member."""
    world.no_start, world.no_stop = set(), set()
    world.dead_devices, world.dead_bmcs, world.unreachable = set(), set(), set()
    world.device_votes = True
    for node, attributes in world.attributes.items():
        if not world.remotes.get(node) \
                and (not world.powered[node] or world.seen[node] not in (MEMBER, REMOTE)):
            world.power_off(node)
            world.boot(node)
        attributes = world.attributes[node]
        for name, value in _ping_attributes(configuration).items():
            if name in attributes:
                attributes[name] = value


def _failed_starts(configuration: ProvedConfiguration, start: World) -> Iterator[Fault]:
    """Yield a failed start for the first member of each group, on a node where it is not running.

    A failed start bans the whole group from the node, so one member stands for all of them.
    """
    seen_groups = set()
    for (name, node) in sorted(start.active):
        resource = configuration.resource(name)
        if resource.internal or resource.cloned or resource.top in seen_groups:
            continue
        seen_groups.add(resource.top)
        for peer in configuration.all_nodes:
            if peer != node and configuration.may_run(resource, peer):
                yield Fault("refused", name, peer)
                break


def _ping_attributes(configuration: ProvedConfiguration) -> dict[str, str]:
    """Return the node attributes that ping agents set, with their healthy values."""
    pings = [resource for resource in configuration.resources.values()
             if resource.kind in agent_traits.PING and not resource.stopped]
    return {ping_attribute(ping): ping_value(ping) for ping in pings}


def _lose_power(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    node = fault.target
    if not world.powered[node]:
        return False
    world.power_off(node)
    if fault.kind == "power+bmc":
        world.dead_bmcs.add(node)
    if world.seen[node] == MEMBER:
        world.seen[node] = LOST
    if node in world.remotes:
        _disconnect(configuration, world, node)
    return True


def _cut(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    """Cut a node off from the other nodes. Its resources keep running."""
    if fault.target in world.remotes:
        if not world.remotes[fault.target]:       # a guest is reachable again after its restart
            world.no_start |= {(fault.target, node) for node in configuration.nodes}
        return _disconnect(configuration, world, fault.target)
    if world.members() in ([], [fault.target]) or fault.target not in world.members():
        return False
    lost_node = fault.target
    if lost_node == world.tie_breaker and len(world.members()) == world.expected == 2:
        # The tie breaker keeps quorum, so from the cluster's view it is the other node that is
        # lost.
        [lost_node] = set(world.members()) - {lost_node}
    world.seen[lost_node] = LOST
    return True


def _disconnect(configuration: ProvedConfiguration, world: World, node: str) -> bool:
    """Break the connection to a remote node, and record the failed monitor."""
    return any(_fail_resource(configuration, world, Fault("crash", node, host))
               for name, host in list(world.active) if name == node)


def _shut_down(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    if fault.target not in world.members():
        return False
    world.attributes[fault.target]["shutdown"] = str(world.now)
    return True


def _black_out(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    for node in world.powered:
        world.power_off(node)
        world.reset_view(node, UNSEEN)
    world.boot(fault.target)
    world.had_quorum = False
    # For "lowest" or "highest", Corosync picks the tie breaker from the last quorate membership.
    # After a blackout there is none, so only a node that is configured by its id can win a tie.
    is_named_tie_breaker = configuration.quorum.tie_breaker not in (LOWEST, HIGHEST) \
        and fault.target in configuration.tie_breakers
    world.tie_breaker = fault.target if is_named_tie_breaker else ""
    return True


def _kill_device(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    world.dead_devices.add(fault.target)
    return True


def _kill_witness(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    world.device_votes = False
    return True


def _kill_router(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    for attributes in world.attributes.values():
        for name in _ping_attributes(configuration):
            if name in attributes:
                attributes[name] = "0"
    return True


def _cut_from_users(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    attributes = world.attributes[fault.target]
    for name in _ping_attributes(configuration):
        if name in attributes:
            attributes[name] = "0"
    world.unreachable.add(fault.target)
    return True


def _fail_start(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    """Record a failed start, and the stop that followed it."""
    if fault.node not in world.members() or (fault.target, fault.node) in world.active:
        return False
    history = world.history.get((fault.target, fault.node), OperationHistory())
    for name, code in ("start", FAILED), ("stop", 0):
        history = history.add(Operation(name, 0, code, DONE, 0, "", world.now))
    world.history[fault.target, fault.node] = history
    world.fail(fault.target, fault.node, "start", 0, fatal=True)
    world.now += DAY
    return True


def _fail_resource(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    """Make a resource die or hang, and record the failed monitor."""
    place = fault.target, fault.node
    if not world.powered[fault.node] or place not in world.active or place in world.no_stop:
        return False
    hangs = fault.kind == "hang"
    if hangs:
        world.no_stop.add(place)
    else:
        del world.active[place]
        world.end_guests(fault.target)
        for upper in _stacked_on(configuration, fault.target):
            _fail_resource(configuration, world, Fault("crash", upper, fault.node))
    if fault.kind == "broken":
        world.no_start.add(place)
    intervals = world.monitors.get(place)
    if not intervals:
        world.reason = UNWATCHED
        return True
    history, interval = world.history[place], min(intervals)
    last = next(monitor for monitor in history.monitors if monitor.interval == interval)
    # Pacemaker reacts the same way to "not running", an error and a timeout, so one result
    # represents all three.
    world.history[place] = history.add(last._replace(code=FAILED, status=DONE, time=world.now))
    world.fail(fault.target, fault.node, "monitor", interval, fatal=False)
    return True


def _stacked_on(configuration: ProvedConfiguration, name: str) -> list[str]:
    """Return the DRBD resources that are stacked on this one."""
    return [resource.name for resource in configuration.resources.values()
            if resource.kind == configuration.resource(name).kind == "drbd"
            and name in resource.colocated]


UNWATCHED = "the failure is not detected: there is no monitor operation"
"""The value of World.reason after a fault that no monitor notices."""

DAY = 90000
"""A little more than a day, in seconds: longer than any typical failure-timeout."""

_INJECTORS: dict[str, Callable[[ProvedConfiguration, World, Fault], bool]] = {
    "power": _lose_power, "power+bmc": _lose_power, "cut": _cut, "reboot": _shut_down,
    "blackout": _black_out, "device": _kill_device, "witness": _kill_witness,
    "router": _kill_router, "users": _cut_from_users, "refused": _fail_start}
