# SPDX-License-Identifier: GPL-2.0-or-later
"""What is wrong with a cluster after faults: data first, then service, and what brings it back."""

from __future__ import annotations

import shlex
from typing import NamedTuple, Sequence

from mailha.cluster.mail_pair import is_mail_pair
from mailha.common.errors import listed
from mailha.prove import agent_traits, faults, reasons
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.faults import Fault
from mailha.prove.simulation import GOES_ROUND, Simulation
from mailha.prove.world import DOWN, LOST, MEMBER, PROMOTED, World, has_quorum, lacks_disk_and_peer

DATA, SERVICE, HINT = "data", "service", "hint"
"""Severities: data can be lost; the service does not come back by itself; good to know."""


class Flaw(NamedTuple):
    """One thing that is wrong after faults.

    cause: equal for what has the same reason, so that it is told once. text: what happens, a
    sentence without its end. lost: what has stopped, and would run if all were well. torn: two
    resources that had to be on one node. twice: what is active on two nodes. only: the one node
    that it may run on. depends_on: a fact outside the configuration without which it is no flaw.
    """

    severity: str
    cause: str
    text: str
    lost: frozenset[str] = frozenset()
    torn: tuple[str, str] | None = None
    twice: frozenset[str] = frozenset()
    only: str = ""
    depends_on: str = ""

    @property
    def about(self) -> frozenset[str]:
        """The resources that it is about."""
        return self.twice or frozenset(name.partition(":")[0] for name in self.lost)

    @property
    def hurts(self) -> bool:
        """Whether users are left without something, be it as the configuration wants it."""
        return self.severity != HINT or bool(self.lost) and self.cause != MINOR


class Hazard(NamedTuple):
    """A flaw of the configuration itself, before any fault.

    depends_on: a fact that is not in the configuration, without which it is none. about: the
    resources that it is about.
    """

    severity: str
    cause: str
    story: str
    remedy: str
    depends_on: str = ""
    about: frozenset[str] = frozenset()


# Causes. --ignore and --json name them.
DOUBLED = "doubled"             # active on two nodes
APART = "apart"                 # nothing keeps together what needs each other
UNORDERED = "unordered"         # may start before its disk is mounted
UNFENCED = "unfenced"           # a lost node cannot be switched off
HOSTAGE = "hostage"             # so what dies on a healthy node does not restart either
NO_DEVICE = "no-device"         # no fence device is for a node
WRONG_NODE = "wrong-node"       # a fence device switches off another node than it should
MUTUAL = "mutual"               # two nodes switch each other off
MINORITY = "minority"           # one node switches off two or more
UNWATCHED = "unwatched"         # without a monitor
QUORUM = "quorum"               # too few votes
WITNESS = "witness"             # the same without the quorum device
WATCHDOG = "watchdog"           # SBD switches off the healthy node, too
MANUAL = "manual"               # an administrator has to move it
NEVER = "never-starts"          # not even with all nodes healthy
ONE_NODE = "one-node"           # constraints allow it on one node only
LEFT_OVER = "left-over"         # a constraint of an old move
IGNORED = "ignored"             # Pacemaker passes over a part of the configuration
RESTARTS = "restarts"           # a node that returns interrupts the others
AWAY = "away"                   # any other reason, with the kind of the fault

# Causes of hints.
COLD = "cold-start"             # a node alone after a power cut waits
MINOR = "minor"                 # critical=false
LINGERS = "lingers"             # on-fail=ignore
YIELDS = "yields"               # makes room for something else, as a constraint demands
FAILBACK = "failback"           # moves back to a node that returns
COLLATERAL = "collateral"       # interrupted by what it does not need

CAUSES = (DOUBLED, APART, UNORDERED, UNFENCED, HOSTAGE, NO_DEVICE, WRONG_NODE, MUTUAL, MINORITY,
          UNWATCHED, QUORUM, WITNESS, WATCHDOG, MANUAL, NEVER, ONE_NODE, LEFT_OVER, IGNORED,
          RESTARTS, AWAY, COLD, MINOR, LINGERS, YIELDS, FAILBACK, COLLATERAL)

WAIT, CONFIRM, CLEANUP, REPAIR, BOTH, NOTHING = \
    "wait", "confirm", "cleanup", "repair", "repair+cleanup", "nothing"

HELP = {
    WAIT: "until the failure-timeout has passed",
    CONFIRM: 'until you see that it is off and run "{confirm}"',
    CLEANUP: 'until you run "crm_resource --cleanup"',
    REPAIR: "until what broke is repaired",
    BOTH: 'until it is repaired and you run "crm_resource --cleanup"',
    NOTHING: "and neither repair nor cleanup brings it back"}
"""By what is to be done, how long something stays away."""


def judge(configuration: ProvedConfiguration, start: World, world: World, struck: Sequence[Fault]
          ) -> list[Flaw]:
    """Return what is wrong with a world that is at rest after faults. start: before them."""
    if world.doubled:
        return [_doubled(configuration, world)]
    parted = _parted(configuration, world)
    if parted:
        return parted
    lost = start.serving(configuration) - world.serving(configuration)
    if world.reason == faults.UNWATCHED:
        return _unwatched(configuration, start, next(
            fault for fault in reversed(struck) if fault.kind in ("crash", "broken", "hang")
            or fault.what in configuration.remotes))
    able = _could_run(configuration, world, lost)
    pinned = _nowhere_to_go(configuration, lost - able)
    if able:
        # What waits for something pinned is told with that, and not twice.
        return [_away(configuration, world, frozenset(able if pinned else lost), struck), *pinned]
    return pinned or _collateral(configuration, start, world, struck[-1])


def idle(configuration: ProvedConfiguration, start: World) -> list[Flaw]:
    """Return what does not run although all is well."""
    serving = start.serving(configuration)
    lost = frozenset(each.name for each in configuration.resources.values()
                     if not each.internal and not each.stopped and each.name not in serving)
    if not lost:
        return [Flaw(SERVICE, NEVER, f"With all nodes healthy, {start.reason}")] \
            if start.reason == GOES_ROUND else []
    what = _names(configuration, set(lost))
    text = f"With all nodes healthy, {listed(what)} "
    text += "do not start" if len(what) > 1 else "does not start"
    torn = reasons.torn(configuration, start, lost)
    if torn:
        return [Flaw(SERVICE, NEVER, f"{text}: {torn.text}", lost, (torn.one, torn.other))]
    reason = start.reason or _kept_down(configuration, lost)
    if reason:
        return [Flaw(SERVICE, NEVER, f"{text}: {reason}", lost)]
    return [Flaw(SERVICE, NEVER, text, lost,
                 depends_on="nothing outside the cluster sets an attribute that it needs")]


def _kept_down(configuration: ProvedConfiguration, names: frozenset[str]) -> str:
    """Return what keeps one of these resources from every node, "" if nothing certain does."""
    for name in sorted(names):
        disabled = sorted(each for each in configuration.resources[name].needs
                          if configuration.resources[each].stopped)
        if disabled:
            return f"{name} needs {listed(disabled)}, which somebody has disabled"
        if not configuration.allowed(name):
            return f"constraints allow {name} on no node"
    return ""


def on_return(simulation: Simulation, world: World, node: str) -> tuple[list[str], list[str]]:
    """Return what moves when a node comes back, and what restarts where it is: a second outage."""
    configuration = simulation.configuration
    before = {place for place in world.active if not configuration.resource(place[0]).internal
              and not configuration.resource(place[0]).cloned}
    back = world.copy()
    back.dark.discard(node)
    back.boot(node)
    simulation.settle(back)
    moved = {configuration.resource(name).name for name, where in before
             if (name, where) not in back.active} & back.stopped     # not what migrates live
    restarted = {name for name in back.stopped - moved if not agent_traits.matches(
        configuration.resources[name].kind, agent_traits.OBSERVERS)}
    return _names(configuration, moved), _names(configuration, restarted)


def _doubled(configuration: ProvedConfiguration, world: World) -> Flaw:
    """Return the finding that something is active twice."""
    at_stake = [each for each in world.doubled if configuration.resources[each.name].holds_data]
    first = (at_stake or world.doubled)[0]
    names = {each.name for each in at_stake or world.doubled}
    told = _names(configuration, names)
    same = "them" if len(told) > 1 else "it"
    what = f"{first.new} starts {listed(told)} while {first.old} still has " \
        + (same if first.name == first.other else first.other)
    if at_stake:
        return Flaw(DATA, DOUBLED, f"{what}: two nodes write to the same data"
                    + _until(configuration, world, first.old), twice=frozenset(names))
    if all(configuration.resources[name].may_linger for name in names):
        return Flaw(HINT, LINGERS, f"{what}, as on-fail=ignore allows")
    return Flaw(SERVICE, DOUBLED, f"{what}, and users reach now one, now the other"
                + _until(configuration, world, first.old), twice=frozenset(names))


def _unwatched(configuration: ProvedConfiguration, start: World, fault: Fault) -> list[Flaw]:
    """Return the finding that nobody notices a death. start: before it."""
    hit = configuration.resource(fault.what)
    if hit.kind in agent_traits.WATCHED_BY_OTHERS:
        return []
    if not hit.watched:
        return [Flaw(SERVICE, UNWATCHED, "Nobody notices: it has no monitor operation")]
    if not hit.promoted_max:
        return [Flaw(SERVICE, UNWATCHED, "Nobody notices: its monitor operations are for the roles "
                     "of a promotable clone, and it is in none")]
    role = "promoted" if start.active.get((fault.what, fault.node)) == PROMOTED else "unpromoted"
    return [Flaw(SERVICE, UNWATCHED, f"Nobody notices: it is {role} there, and no monitor "
                 "operation is for that role")]


def _until(configuration: ProvedConfiguration, world: World, node: str) -> str:
    """Return how long a node keeps what another one has, as the end of a sentence."""
    if world.seen[node] != LOST or configuration.ignores_quorum \
            or configuration.quorum.reached(1, len(configuration.nodes), device=False,
                                            wins_tie=node == world.tie_breaker):
        return ""
    return f", until {node} notices that it has lost the quorum; for good if it hangs"


def _parted(configuration: ProvedConfiguration, world: World) -> list[Flaw]:
    """Find mirrors and cluster file systems to which two nodes write that do not see each other.

    A cluster file system waits until a lost node is off. It goes on when a device only says so.
    """
    for (name, node), role in world.active.items():
        resource = configuration.resource(name)
        others = [other for (same, other), its_role in world.active.items()
                  if same == name and its_role == role and world.seen[other] == MEMBER]
        if world.seen[node] not in (LOST, DOWN) or not others:
            continue
        if resource.kind == "drbd" and role == PROMOTED:
            return [Flaw(DATA, DOUBLED, f"{node} and {others[0]} both go on writing to {name}, "
                         "whose copies no longer follow each other"
                         + _until(configuration, world, node), twice=frozenset((name,)))]
        if world.seen[node] == DOWN \
                and agent_traits.is_cluster_file_system(resource.kind, resource.parameters):
            return [Flaw(DATA, DOUBLED, f"The fence device says that {node} is off, and it lives: "
                         f"{node} and {others[0]} both go on writing to {name}, and do not see "
                         "each other's locks", twice=frozenset((name,)))]
    return []


def _could_run(configuration: ProvedConfiguration, world: World, lost: set[str]) -> set[str]:
    """Return which of the lost could run on a node that lives.

    With all that they need, the rest of their group, and what needs them: half a service is none.
    """
    alive = {node for node, powered in world.powered.items() if powered}
    alive |= {guest for guest, machine in configuration.remotes.items() if machine
              and any(configuration.may_run(configuration.resources[machine], node)
                      and (machine, node) not in world.no_start | world.no_stop for node in alive)}
    places = {resource.name: {
        node for node in alive
        if node not in world.apart and "shutdown" not in world.attributes[node]
        and (resource.name, node) not in world.no_start | world.no_stop
        and configuration.may_run(resource, node)} for resource in configuration.resources.values()}
    able = {name for name, resource in configuration.resources.items()
            if places[name].intersection(*(places[each] for each in resource.beside))}
    broken = {resource.top for resource in configuration.resources.values()
              if resource.name not in able and not resource.stopped and resource.critical}
    of_no_use = {need for resource in configuration.resources.values()
                 if resource.top in broken for need in resource.needs}
    in_vain = {name for name in able if configuration.resource(name).top in broken}
    return {name for name in lost for resource in [configuration.resource(name)]
            if resource.top not in broken and resource.name not in of_no_use
            and resource.needs <= able - in_vain}


def _away(configuration: ProvedConfiguration, world: World, lost: frozenset[str],
          struck: Sequence[Fault]) -> Flaw:
    """Return the finding that something stays away which could run."""
    names = {name.partition(":")[0] for name in lost}
    what = _names(configuration, names)
    down = f"{listed(what)} {'stay' if len(what) > 1 else 'stays'} down"
    if struck[-1].kind == "blackout" and configuration.quorum.wait_for_all:
        return Flaw(HINT, COLD, "It starts nothing before it has seen the other one, which may "
                    "have newer data (wait_for_all)", lost)
    if not any(configuration.resources[name].critical for name in names):
        return Flaw(HINT, MINOR, f"{down}, as critical=false allows", lost)
    hit = configuration.resources.get(struck[-1].what.partition(":")[0])
    if hit and hit.on_failure and all(hit.name in {name, *configuration.resources[name].needs}
                                      for name in names):
        return Flaw(HINT, LINGERS, f"{down}, as on-fail={hit.on_failure} wants it", lost)
    stuck = {instance.partition(":")[0] for instance, _ in world.no_stop}
    if names <= stuck and all(configuration.resources[name].may_linger for name in names):
        return Flaw(HINT, LINGERS, f"{down}, as on-fail=ignore allows", lost)
    # Where an old failure keeps something from a node, it does not matter why it has to go there.
    old = any(fault.kind == "refused" for fault in struck)
    cause = f"{AWAY}:{'refused' if old else struck[-1].kind}"
    if "cannot be fenced" in world.reason:
        stays = struck[-1].kind == "crash" and world.seen[struck[-1].node] != LOST
        cause = HOSTAGE if stays else UNFENCED
    elif any("manual_node" in configuration.resources[each].parameters
             for name in names for each in {name, *configuration.resources[name].needs}):
        cause = MANUAL
    elif configuration.needs_both and LOST in world.seen.values():
        return Flaw(SERVICE, WATCHDOG, "SBD has neither a disk nor a third vote, and switches "
                    f"{' and '.join(world.members())} off as well, so {down}", lost)
    elif lacks_disk_and_peer(configuration, world):
        return Flaw(SERVICE, WATCHDOG, "SBD has lost its disk and the other node, and resets "
                    f"{listed(world.members())}, so {down}", lost)
    elif not has_quorum(configuration, world):
        ending = f"SBD resets {listed([*world.resets])} for lack of a quorum" if world.resets \
            else f"{' and '.join(world.members())} cannot go on without a quorum"
        # Of three or more nodes the loss of one after the other ends every cluster.
        return Flaw(HINT if len(struck) > 1 and len(configuration.nodes) > 2 else SERVICE,
                    QUORUM if world.device_votes else WITNESS, f"{ending}, so {down}", lost)
    if cause.startswith(AWAY):
        other = reasons.gives_way(configuration, world, names)
        if other:
            return Flaw(HINT, YIELDS, f"{listed(what)} give{'' if len(what) > 1 else 's'} way to "
                        f"{other}, as a constraint demands", lost)
        torn = reasons.torn(configuration, world, names)
        if torn:
            return Flaw(SERVICE, cause, f"{torn.text}, so {down}", lost, (torn.one, torn.other))
    return Flaw(SERVICE, cause, f"{world.reason}, so {down}" if world.reason else down, lost)


def _nowhere_to_go(configuration: ProvedConfiguration, lost: set[str]) -> list[Flaw]:
    """Return the finding that constraints allow what was lost on one node only."""
    names = {name.partition(":")[0] for name in lost}
    bound = {name for name in names if len(configuration.allowed(name)) == 1}
    if not bound or len(configuration.places) == 1:
        return []
    [node] = configuration.allowed(min(bound))
    # The others only have to be with these.
    bound = {name for name in bound if not any(
        configuration.may_run(configuration.resources[name], other)
        for other in configuration.places if other != node)} or bound
    what, all_lost = _names(configuration, bound), _names(configuration, names)
    they = listed(all_lost) if all_lost != what else "they" if len(what) > 1 else "it"
    return [Flaw(SERVICE, ONE_NODE, f"{listed(what)} can {'run' if bound & lost else 'be promoted'}"
                 f" on {node} only, so {they} {'stay' if len(all_lost) > 1 else 'stays'} down",
                 frozenset(lost), only=node)]


def _collateral(configuration: ProvedConfiguration, start: World, world: World, fault: Fault
                ) -> list[Flaw]:
    """Find out whether trouble with a clone, which others can spare, has interrupted others."""
    if fault.kind != "hang" or fault.node in world.apart:
        return []
    hit = configuration.resource(fault.what)
    if not hit.cloned or hit.promoted_max or hit.holds_data:
        return []
    others = {name for name in world.stopped & start.serving(configuration)
              if hit.name not in configuration.resources[name].needs
              and not configuration.resources[name].cloned}
    return [Flaw(HINT, COLLATERAL, f"Interrupted for it, without need: "
                 f"{listed(_names(configuration, others))}")] if others else []


def what_helps(simulation: Simulation, world: World, lost: frozenset[str]) -> str:
    """Return how long something stays away: until the cheapest thing is done that brings it back.

    Each is simulated.
    """
    off = world.lost()
    confirm = "mailha takeover" if is_mail_pair(simulation.configuration.model) \
        else f"stonith_admin --confirm {shlex.quote(off[0]) if off else 'NODE'}"
    for steps in ((WAIT,), (CONFIRM,), (CLEANUP,), (REPAIR,), (REPAIR, CLEANUP)):
        if steps == (CONFIRM,) and simulation.configuration.needs_both:
            continue        # nobody is left who could be told
        if steps == (WAIT,) and not simulation.configuration.forgets:
            continue
        tried = world.copy()
        # A node that is fenced after the repair boots again, too.
        for step in [again for step in steps for again in (step,) * (2 if step == REPAIR else 1)]:
            tried.reason = ""
            _do(simulation.configuration, tried, step)
            simulation.settle(tried)
        if lost <= tried.serving(simulation.configuration):
            return HELP["+".join(steps)].format(confirm=confirm)
    return HELP[NOTHING]


def _do(configuration: ProvedConfiguration, world: World, step: str) -> None:
    """Do one thing to a world that an administrator can do."""
    if step == WAIT:
        world.now += faults.DAY
    elif step == REPAIR:
        faults.repair(configuration, world)
    elif step == CONFIRM:
        for node in world.lost():
            if not world.powered[node]:
                world.forget(node, DOWN)
    elif step == CLEANUP:
        clean_up(world)


def clean_up(world: World) -> None:
    """Forget every failure, as "crm_resource --cleanup" does."""
    for (name, node), history in list(world.history.items()):
        if history.failure and world.powered[node]:
            world.clean_up(name, node)
            del world.history[name, node]


def _names(configuration: ProvedConfiguration, resources: set[str]) -> list[str]:
    """Return the names by which people know resources: that of the group, if all of it is meant."""
    found = set()
    for name in resources:
        top = configuration.resources[name].top
        whole = {each.name for each in configuration.resources.values() if each.top == top}
        found.add(top if whole <= resources else name)
    return sorted(found)
