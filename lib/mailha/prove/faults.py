# SPDX-License-Identifier: GPL-2.0-or-later
"""The faults: what each does to the truth, and what Pacemaker gets to see of it."""

from __future__ import annotations

from typing import Callable, Iterator, NamedTuple

from mailha.cluster.fence_agents import CONTROLLER
from mailha.cluster.quorum import HIGHEST, LOWEST
from mailha.prove import agent_traits, fencing
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.simulation import FAILED, ping_attribute, ping_value
from mailha.prove.world import DONE, LOST, MEMBER, REMOTE, UNSEEN, History, Operation, World

BMC_OWN, BMC_SHARED = "own", "shared"
"""Whether the controllers of the nodes keep their power when the nodes lose theirs."""


MIDWAY = "midway:"
"""Stands before a fault that comes in the middle of a changeover."""


class Fault(NamedTuple):
    """One fault.

    what: a node, a device or a resource. node: where, for a resource. midway: whether it comes in
    the middle of the changeover to which the one before it has led.
    """

    kind: str
    what: str = ""
    node: str = ""
    midway: bool = False

    def __str__(self) -> str:
        return (MIDWAY if self.midway else "") + self.kind \
            + (f":{self.what}" if self.what else "") + (f"@{self.node}" if self.node else "")

    @property
    def story(self) -> str:
        """What happens, as a sentence without its end."""
        return _STORIES[self.kind].format(what=self.what, node=self.node)


def parse(text: str) -> Fault:
    """Return the fault that is written so ("power:bob", "crash:mysqld@bob"). Raises ValueError."""
    midway = text.startswith(MIDWAY)
    kind, _, rest = text[len(MIDWAY) if midway else 0:].partition(":")
    if kind not in _STORIES:
        raise ValueError(f"'{text}' is no fault; the first word is one of {', '.join(_STORIES)}")
    what, _, node = rest.partition("@")
    if "{node}" in _STORIES[kind] and not node:
        raise ValueError(f"'{text}' lacks the node; write it as in {kind}:RESOURCE@NODE")
    if "{what}" in _STORIES[kind] and not what:
        raise ValueError(f"'{text}' does not say what is hit; write it as in {kind}:NAME")
    return Fault(kind, what, node, midway)


_STORIES = {
    "power": "{what} loses power",
    "power+bmc": "{what} loses power, and its BMC with it",
    "cut": "{what} is cut off from the others, but lives on",
    "reboot": "{what} is rebooted by its administrator",
    "blackout": "all nodes lose power, and only {what} comes back",
    "device": "the fence device {what} does not answer",
    "witness": "the quorum device does not answer",
    "router": "what the nodes ping does not answer",
    "users": "users do not reach {what} any more, nor does it reach what it pings",
    "crash": "{what} dies on {node}",
    "broken": "{what} dies on {node} and does not start there again",
    "hang": "{what} hangs on {node} and cannot be stopped",
    "refused": "{what} once failed to start on {node}, which has been repaired since"}

KINDS = tuple(_STORIES)

NODES = ("power", "power+bmc", "cut", "reboot", "blackout", "users")
"""Faults of a whole node."""

SUDDEN = ("power", "power+bmc", "cut")
"""Those that can come in the middle of a changeover."""


def singles(configuration: ProvedConfiguration, start: World, bmc_power: str = ""
            ) -> Iterator[Fault]:
    """Return every single fault of a cluster in which all runs.

    bmc_power: BMC_OWN, BMC_SHARED, or "" if it is not known: then both are simulated.
    """
    devices = configuration.devices
    for node in configuration.places:
        with_controller = any(each.device and each.device.method.kind == CONTROLLER
                              and fencing.claims(each, node) for each in devices)
        if node in configuration.machines:      # what a guest is has faults of its own
            if not with_controller or bmc_power != BMC_SHARED:
                yield Fault("power", node)
            if with_controller and bmc_power != BMC_OWN:
                yield Fault("power+bmc", node)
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
            if (name, node) in start.monitors:      # else nobody sees a difference
                yield Fault("broken", name, node)
                yield Fault("hang", name, node)
    yield from _refused(configuration, start)


def strike(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    """Let a fault happen to a world, and return whether it made any difference."""
    return _STRIKES.get(fault.kind, _hit_resource)(configuration, world, fault)


def repair(configuration: ProvedConfiguration, world: World) -> None:
    """Let everything that is broken work again, and every node that is off or unseen boot."""
    world.no_start, world.no_stop = set(), set()
    world.dead, world.dark, world.apart = set(), set(), set()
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


def _refused(configuration: ProvedConfiguration, start: World) -> Iterator[Fault]:
    """Return a failed start for the first member of each group, on a node that does not run it.

    It bans the whole group from there, so one member stands for all of them.
    """
    known = set()
    for (name, node) in sorted(start.active):
        resource = configuration.resource(name)
        if resource.internal or resource.cloned or resource.top in known:
            continue
        known.add(resource.top)
        for other in configuration.places:
            if other != node and configuration.may_run(resource, other):
                yield Fault("refused", name, other)
                break


def _ping_attributes(configuration: ProvedConfiguration) -> dict[str, str]:
    """Return the attributes in which agents note who answers, with their healthy values."""
    pings = [each for each in configuration.resources.values()
             if each.kind in agent_traits.PING and not each.stopped]
    return {ping_attribute(each): ping_value(each) for each in pings}


def _lose_power(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    node = fault.what
    if not world.powered[node]:
        return False
    world.power_off(node)
    if fault.kind == "power+bmc":
        world.dark.add(node)
    if world.seen[node] == MEMBER:
        world.seen[node] = LOST
    if node in world.remotes:
        _disconnect(configuration, world, node)
    return True


def _cut(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    """Let a node vanish from the sight of the others, with all that it runs."""
    if fault.what in world.remotes:
        if not world.remotes[fault.what]:       # a guest answers again when it has been restarted
            world.no_start |= {(fault.what, node) for node in configuration.nodes}
        return _disconnect(configuration, world, fault.what)
    if world.members() in ([], [fault.what]) or fault.what not in world.members():
        return False
    loser = fault.what
    if loser == world.tie_breaker and len(world.members()) == world.expected == 2:
        # It keeps the quorum, so what happens is decided on its side of the cut.
        [loser] = set(world.members()) - {loser}
    world.seen[loser] = LOST
    return True


def _disconnect(configuration: ProvedConfiguration, world: World, node: str) -> bool:
    """Let the connection to a remote node end, and its monitor find it so."""
    return any(_hit_resource(configuration, world, Fault("crash", node, host))
               for name, host in list(world.active) if name == node)


def _leave(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    if fault.what not in world.members():
        return False
    world.attributes[fault.what]["shutdown"] = str(world.now)
    return True


def _black_out(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    for node in world.powered:
        world.power_off(node)
        world.forget(node, UNSEEN)
    world.boot(fault.what)
    world.had_quorum = False
    # Corosync takes the lowest or highest id from the last majority, and has not seen one yet.
    is_listed = configuration.quorum.tie_breaker not in (LOWEST, HIGHEST) \
        and fault.what in configuration.tie_breakers
    world.tie_breaker = fault.what if is_listed else ""
    return True


def _kill_device(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    world.dead.add(fault.what)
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


def _part_from_users(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    attributes = world.attributes[fault.what]
    for name in _ping_attributes(configuration):
        if name in attributes:
            attributes[name] = "0"
    world.apart.add(fault.what)
    return True


def _refuse(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    """Leave a failed start behind, and the stop that followed it."""
    if fault.node not in world.members() or (fault.what, fault.node) in world.active:
        return False
    history = world.history.get((fault.what, fault.node), History())
    for name, code in ("start", FAILED), ("stop", 0):
        history = history.add(Operation(name, 0, code, DONE, 0, "", world.now))
    world.history[fault.what, fault.node] = history
    world.fail(fault.what, fault.node, "start", 0, fatal=True)
    world.now += DAY
    return True


def _hit_resource(configuration: ProvedConfiguration, world: World, fault: Fault) -> bool:
    """Let a resource die or hang, and its monitor find it so."""
    place = fault.what, fault.node
    if not world.powered[fault.node] or place not in world.active or place in world.no_stop:
        return False
    hangs = fault.kind == "hang"
    if hangs:
        world.no_stop.add(place)
    else:
        del world.active[place]
        world.end_guests(fault.what)
        for upper in _stacked_on(configuration, fault.what):
            _hit_resource(configuration, world, Fault("crash", upper, fault.node))
    if fault.kind == "broken":
        world.no_start.add(place)
    intervals = world.monitors.get(place)
    if not intervals:
        world.reason = UNWATCHED
        return True
    history, interval = world.history[place], min(intervals)
    last = next(each for each in history.monitors if each.interval == interval)
    # Whether the monitor finds it dead, failed or too slow, Pacemaker does the same about it. So it
    # is asked once for all of them.
    world.history[place] = history.add(last._replace(code=FAILED, status=DONE, time=world.now))
    world.fail(fault.what, fault.node, "monitor", interval, fatal=False)
    return True


def _stacked_on(configuration: ProvedConfiguration, name: str) -> list[str]:
    """Return the DRBD resources whose disk is this one."""
    return [each.name for each in configuration.resources.values()
            if each.kind == configuration.resource(name).kind == "drbd" and name in each.beside]


UNWATCHED = "nobody looks after it: there is no monitor operation"

DAY = 90000
"""Seconds after which every usual failure-timeout has passed."""

_STRIKES: dict[str, Callable[[ProvedConfiguration, World, Fault], bool]] = {
    "power": _lose_power, "power+bmc": _lose_power, "cut": _cut, "reboot": _leave,
    "blackout": _black_out, "device": _kill_device, "witness": _kill_witness,
    "router": _kill_router, "users": _part_from_users, "refused": _refuse}
