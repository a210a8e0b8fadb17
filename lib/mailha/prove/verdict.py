# SPDX-License-Identifier: GPL-2.0-or-later
"""Find a cluster's flaws after faults, and how to recover. Risks to data come before outages."""

from __future__ import annotations

import shlex
from typing import NamedTuple, Sequence

from mailha.cluster.cib import boolean, is_zero, property_values
from mailha.cluster.mail_pair import is_mail_pair
from mailha.common.errors import join_names
from mailha.prove import agent_traits, faults, reasons
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.faults import Fault
from mailha.prove.simulation import LOOPING, Simulation
from mailha.prove.world import DOWN, LOST, MEMBER, PROMOTED, World, has_quorum, lacks_disk_and_peer

DATA, SERVICE, HINT = "data", "service", "hint"
"""The severities.

DATA: data can be lost.
SERVICE: the service does not recover automatically.
HINT: for information only.
"""


class Flaw(NamedTuple):
    """One problem that exists after faults.

    cause: the same for all flaws with the same reason, so that they are reported only once.
    text: what happens, as a sentence without a full stop.
    lost: the resources that have stopped and would be running in the healthy cluster.
    conflict: two resources that need to run on the same node.
    twice: the resources that are active on two nodes.
    only: the only node that the resource may run on.
    depends_on: a condition outside the configuration that must hold for the flaw to exist.
    until: how long the resources stay down, if recovery_condition() cannot find that.
    """

    severity: str
    cause: str
    text: str
    lost: frozenset[str] = frozenset()
    conflict: tuple[str, str] | None = None
    twice: frozenset[str] = frozenset()
    only: str = ""
    depends_on: str = ""
    until: str = ""

    @property
    def about(self) -> frozenset[str]:
        """The affected resources."""
        return self.twice or frozenset(name.partition(":")[0] for name in self.lost)

    @property
    def causes_outage(self) -> bool:
        """True if users lose a service, even if the configuration intends that."""
        return self.severity != HINT or bool(self.lost) and self.cause != MINOR


class Hazard(NamedTuple):
    """A flaw in the configuration itself, before any fault.

    depends_on: a condition outside the configuration that must hold for the flaw to exist.
    about: the affected resources.
    """

    severity: str
    cause: str
    story: str
    remedy: str
    depends_on: str = ""
    about: frozenset[str] = frozenset()


# The causes, with the names that --ignore and --json use.
DOUBLED = "doubled"             # active on two nodes
APART = "apart"                 # a colocation is missing
UNORDERED = "unordered"         # may start before its disk is mounted
UNFENCED = "unfenced"           # a lost node cannot be fenced
HOSTAGE = "hostage"             # the failed fencing also blocks restarts on a healthy node
NO_DEVICE = "no-device"         # a node has no fence device
WRONG_NODE = "wrong-node"       # a fence device powers off the wrong node
MUTUAL = "mutual"               # two nodes fence each other
MINORITY = "minority"           # one node fences two or more
UNWATCHED = "unwatched"         # no monitor operation
QUORUM = "quorum"               # too few votes
WITNESS = "witness"             # too few votes without the quorum device
WATCHDOG = "watchdog"           # SBD also resets the healthy node
MANUAL = "manual"               # the failover needs an administrator
NEVER = "never-starts"          # does not start even with all nodes healthy
ONE_NODE = "one-node"           # there is only one node, or constraints allow only one
NO_SPARE = "no-spare"           # all other nodes are on standby, in maintenance or offline
LEFT_OVER = "left-over"         # a manual move has left a constraint
IGNORED = "ignored"             # Pacemaker ignores a part of the configuration
RESTARTS = "restarts"           # a returning node causes restarts on the other nodes
AWAY = "away"                   # down for any other reason; the kind of the fault is appended

# The causes of hints.
COLD = "cold-start"             # after a power cut, a single node waits for its peer
MINOR = "minor"                 # critical=false
LINGERS = "lingers"             # on-fail=ignore
YIELDS = "yields"               # stops for another resource, as a constraint demands
FAILBACK = "failback"           # moves back to a returning node
COLLATERAL = "collateral"       # interrupted by the failure of a resource that it does not need

CAUSES = (DOUBLED, APART, UNORDERED, UNFENCED, HOSTAGE, NO_DEVICE, WRONG_NODE, MUTUAL, MINORITY,
          UNWATCHED, QUORUM, WITNESS, WATCHDOG, MANUAL, NEVER, ONE_NODE, LEFT_OVER, IGNORED,
          NO_SPARE, RESTARTS, AWAY, COLD, MINOR, LINGERS, YIELDS, FAILBACK, COLLATERAL)

WAIT, CONFIRM, CLEANUP, REPAIR, BOTH, NOTHING = \
    "wait", "confirm", "cleanup", "repair", "repair+cleanup", "nothing"

RECOVERY_PHRASES = {
    WAIT: "until the failure-timeout has passed",
    CONFIRM: 'until you verify that the node is off and run "{confirm}"',
    CLEANUP: 'until you run "crm_resource --cleanup"',
    REPAIR: "until the fault is repaired",
    BOTH: 'until it is repaired and you run "crm_resource --cleanup"',
    NOTHING: "and neither repair nor cleanup brings it back"}
"""Phrases that say how long a resource stays down, keyed by the step that brings it back."""


def judge(configuration: ProvedConfiguration, start: World, world: World, injected: Sequence[Fault]
          ) -> list[Flaw]:
    """Return the flaws of an idle world after faults.

    start: the world before the faults.
    """
    if world.doubled:
        return [_double_start_flaw(configuration, world)]
    split_brain = _find_split_brain(configuration, world)
    if split_brain:
        return split_brain
    lost = start.serving(configuration) - world.serving(configuration)
    if world.reason == faults.UNWATCHED:
        return _unmonitored_flaws(configuration, start, next(
            fault for fault in reversed(injected) if fault.kind in ("crash", "broken", "hang")
            or fault.target in configuration.remotes))
    runnable = _runnable_resources(configuration, world, lost)
    pinned = _one_node_flaws(configuration, lost - runnable)
    if runnable:
        # Resources that are down because they are pinned to one node get a finding of their own.
        outage = _outage_flaw(configuration, world, frozenset(runnable if pinned else lost),
                              injected)
        return [_with_shutdown_lock(configuration, start, outage, injected[-1]), *pinned]
    if lost and not pinned and len(injected) == 1:      # two faults may take both nodes of any pair
        labels = _labels(configuration, {name.partition(":")[0] for name in lost})
        return [Flaw(SERVICE, f"{AWAY}:{injected[0].kind}",
                     f"No node is left that can run {join_names(labels)}", frozenset(lost))]
    return pinned or _collateral_flaws(configuration, start, world, injected[-1])


def find_start_flaws(configuration: ProvedConfiguration, start: World) -> list[Flaw]:
    """Return a flaw if resources do not start in the healthy cluster."""
    serving = start.serving(configuration)
    lost = frozenset(resource.name for resource in configuration.resources.values()
                     if not resource.internal and not resource.stopped
                     and resource.name not in serving)
    if not lost:
        return [Flaw(SERVICE, NEVER, f"With all nodes healthy, {start.reason}")] \
            if start.reason == LOOPING else []
    labels = _labels(configuration, set(lost))
    text = f"With all nodes healthy, {join_names(labels)} "
    text += "do not start" if len(labels) > 1 else "does not start"
    conflict = reasons.find_conflict(configuration, start, lost)
    if conflict:
        return [Flaw(SERVICE, NEVER, f"{text}: {conflict.text}", lost,
                     (conflict.first, conflict.second))]
    reason = start.reason or _why_cannot_run(configuration, lost)
    if reason:
        return [Flaw(SERVICE, NEVER, f"{text}: {reason}", lost)]
    return [Flaw(SERVICE, NEVER, text, lost,
                 depends_on="nothing outside the cluster sets an attribute that it needs")]


def find_missing_spare(configuration: ProvedConfiguration, start: World, fault: Fault
                       ) -> list[Flaw]:
    """Return a flaw if the recovery from a fault needs a node that is out of service at present.

    The simulation cannot show that, because it begins with all nodes in service.
    """
    absent = configuration.absent_nodes
    lost, spares = set(), set()
    for name in start.serving(configuration) & configuration.resources.keys():
        allowed = configuration.allowed(name)
        usable = allowed - absent.keys()
        if fault.kind in ("power", "power+bmc", "cut", "reboot", "users"):
            is_hit = usable <= {fault.target} <= allowed
        else:
            is_hit = fault.kind in ("broken", "hang") and fault.target == name and len(usable) < 2
        if is_hit and len(allowed) > 1:
            lost.add(name)
            spares |= allowed - usable
    if not lost:
        return []
    states = join_names([f"{node} is {absent[node]}" for node in sorted(spares)])
    return [Flaw(SERVICE, NO_SPARE, f"No other node can take over while {states}, so "
                 + _stay_down(configuration, lost), frozenset(lost))]


def _why_cannot_run(configuration: ProvedConfiguration, names: frozenset[str]) -> str:
    """Return why one of these resources cannot run on any node, or "" if no reason is certain."""
    for name in sorted(names):
        disabled = sorted(need for need in configuration.resources[name].needs
                          if configuration.resources[need].stopped)
        if disabled:
            return f"{name} needs {join_names(disabled)}, which the configuration disables"
        if not configuration.allowed(name):
            return f"constraints do not allow {name} on any node"
    return ""


def simulate_return(simulation: Simulation, world: World, node: str) -> tuple[list[str], list[str]]:
    """Simulate a node's return. Return the resources that move, and those that restart in place."""
    configuration = simulation.configuration
    before = {place for place in world.active if not configuration.resource(place[0]).internal
              and not configuration.resource(place[0]).cloned}
    after_return = world.copy()
    after_return.dead_bmcs.discard(node)
    after_return.boot(node)
    simulation.run_until_idle(after_return)
    # A live migration does not stop the resource, so it does not count as a move.
    moved = {configuration.resource(name).name for name, host in before
             if (name, host) not in after_return.active} & after_return.stopped
    restarted = {name for name in after_return.stopped - moved if not agent_traits.matches(
        configuration.resources[name].kind, agent_traits.OBSERVERS)}
    return _labels(configuration, moved), _labels(configuration, restarted)


def _double_start_flaw(configuration: ProvedConfiguration, world: World) -> Flaw:
    """Return the finding that something is active on two nodes."""
    with_data = [double for double in world.doubled
                 if configuration.resources[double.name].holds_data]
    first = (with_data or world.doubled)[0]
    names = {double.name for double in with_data or world.doubled}
    labels = _labels(configuration, names)
    pronoun = "them" if len(labels) > 1 else "it"
    text = f"{first.new} starts {join_names(labels)} while {first.old} still runs " \
        + (pronoun if first.name == first.other else first.other)
    if with_data:
        return Flaw(DATA, DOUBLED, f"{text}: two nodes write to the same data"
                    + _until_quorum_loss_noticed(configuration, world, first.old),
                    twice=frozenset(names))
    if all(configuration.resources[name].ignores_stop_failure for name in names):
        return Flaw(HINT, LINGERS, f"{text}, as on-fail=ignore allows")
    return Flaw(SERVICE, DOUBLED, f"{text}, so users reach either node at random"
                + _until_quorum_loss_noticed(configuration, world, first.old),
                twice=frozenset(names))


def _unmonitored_flaws(configuration: ProvedConfiguration, start: World,
                       fault: Fault) -> list[Flaw]:
    """Return the finding that Pacemaker does not detect a failure.

    start: the world before the failure.
    """
    target = configuration.resource(fault.target)
    if target.kind in agent_traits.MONITORED_BY_OTHERS:
        return []
    if not target.monitored:
        return [Flaw(SERVICE, UNWATCHED, "Pacemaker does not notice: the resource has no monitor "
                     "operation")]
    if not target.promoted_max:
        return [Flaw(SERVICE, UNWATCHED, "Pacemaker does not notice: the monitor operations are "
                     "for the roles of a promotable clone, but the resource is not in one")]
    role = "promoted" if start.active.get((fault.target, fault.node)) == PROMOTED else "unpromoted"
    return [Flaw(SERVICE, UNWATCHED, f"Pacemaker does not notice: the resource is {role} there, "
                 "and has no monitor operation for that role")]


def _until_quorum_loss_noticed(configuration: ProvedConfiguration, world: World, node: str) -> str:
    """Return how long a lost node keeps running its resources, as the end of a sentence."""
    if world.seen[node] != LOST or configuration.ignores_quorum \
            or configuration.quorum.reached(1, len(configuration.nodes), device=False,
                                            wins_tie=node == world.tie_breaker):
        return ""
    return f", until {node} notices that it has lost the quorum (never, if it hangs)"


def _find_split_brain(configuration: ProvedConfiguration, world: World) -> list[Flaw]:
    """Find DRBD devices and cluster file systems that two disconnected nodes write to.

    DRBD keeps writing while its peer is merely lost. A cluster file system blocks until the lost
    node is fenced, so it is at risk only if a fence device falsely reports success.
    """
    for (name, node), role in world.active.items():
        resource = configuration.resource(name)
        others = [peer for (other_name, peer), other_role in world.active.items()
                  if other_name == name and other_role == role and world.seen[peer] == MEMBER]
        if world.seen[node] not in (LOST, DOWN) or not others:
            continue
        if resource.kind == "drbd" and role == PROMOTED:
            return [Flaw(DATA, DOUBLED, f"{node} and {others[0]} both keep writing to {name}, "
                         "and its replicas diverge (split brain)"
                         + _until_quorum_loss_noticed(configuration, world, node),
                         twice=frozenset((name,)))]
        if world.seen[node] == DOWN \
                and agent_traits.is_cluster_file_system(resource.kind, resource.parameters):
            return [Flaw(DATA, DOUBLED, f"The fence device reports that {node} is off, but it "
                         f"keeps running: {node} and {others[0]} both write to {name}, and do not "
                         "see each other's locks", twice=frozenset((name,)))]
    return []


def _runnable_resources(configuration: ProvedConfiguration, world: World,
                        lost: set[str]) -> set[str]:
    """Return the lost resources that could run on a node that has power.

    A resource counts only if its dependencies, the rest of its group and its dependents could run
    too, because a partial service is useless.
    """
    alive = {node for node, powered in world.powered.items() if powered}
    alive |= {guest for guest, machine in configuration.remotes.items() if machine
              and any(configuration.may_run(configuration.resources[machine], node)
                      and (machine, node) not in world.no_start | world.no_stop for node in alive)}
    places = {resource.name: {
        node for node in alive
        if node not in world.unreachable and "shutdown" not in world.attributes[node]
        and (resource.name, node) not in world.no_start | world.no_stop
        and configuration.may_run(resource, node)} for resource in configuration.resources.values()}
    runnable = {name for name, resource in configuration.resources.items()
                if places[name].intersection(*(places[required]
                                               for required in resource.colocated))}
    broken_groups = {resource.top for resource in configuration.resources.values()
                     if resource.name not in runnable and not resource.stopped
                     and resource.critical}
    needed_by_broken = {need for resource in configuration.resources.values()
                        if resource.top in broken_groups for need in resource.needs}
    blocked = {name for name in runnable if configuration.resource(name).top in broken_groups}
    return {name for name in lost for resource in [configuration.resource(name)]
            if resource.top not in broken_groups and resource.name not in needed_by_broken
            and resource.needs <= runnable - blocked}


def _outage_flaw(configuration: ProvedConfiguration, world: World, lost: frozenset[str],
                 injected: Sequence[Fault]) -> Flaw:
    """Return the finding that resources stay down although they could run."""
    names = {name.partition(":")[0] for name in lost}
    labels = _labels(configuration, names)
    down = _stay_down(configuration, names)
    if injected[-1].kind == "blackout" and configuration.quorum.wait_for_all:
        return Flaw(HINT, COLD, "It starts nothing until it has seen the other node, which may "
                    "have newer data (wait_for_all)", lost)
    if not any(configuration.resources[name].critical for name in names):
        return Flaw(HINT, MINOR, f"{down}, as critical=false allows", lost)
    target = configuration.resources.get(injected[-1].target.partition(":")[0])
    if target and target.on_failure and all(
            target.name in {name, *configuration.resources[name].needs} for name in names):
        return Flaw(HINT, LINGERS, f"{down}, as on-fail={target.on_failure} demands", lost)
    unstoppable = {instance.partition(":")[0] for instance, _ in world.no_stop}
    if names <= unstoppable and all(configuration.resources[name].ignores_stop_failure
                                    for name in names):
        return Flaw(HINT, LINGERS, f"{down}, as on-fail=ignore allows", lost)
    # If an old failure bans a resource from a node, that ban is the cause, whichever fault follows.
    has_old_failure = any(fault.kind == "refused" for fault in injected)
    cause = f"{AWAY}:{'refused' if has_old_failure else injected[-1].kind}"
    if "cannot be fenced" in world.reason:
        is_node_healthy = injected[-1].kind == "crash" and world.seen[injected[-1].node] != LOST
        cause = HOSTAGE if is_node_healthy else UNFENCED
    elif any("manual_node" in configuration.resources[required].parameters
             for name in names for required in {name, *configuration.resources[name].needs}):
        cause = MANUAL
    elif configuration.needs_both_nodes and LOST in world.seen.values():
        return Flaw(SERVICE, WATCHDOG, "SBD has neither a disk nor a third vote, and also resets "
                    f"{' and '.join(world.members())}, so {down}", lost)
    elif lacks_disk_and_peer(configuration, world):
        return Flaw(SERVICE, WATCHDOG, "SBD has lost its disk and the other node, and resets "
                    f"{join_names(world.members())}, so {down}", lost)
    elif not has_quorum(configuration, world):
        ending = f"SBD resets {join_names([*world.resets])} for lack of a quorum" if world.resets \
            else f"{' and '.join(world.members())} cannot continue without a quorum"
        # After two faults among three or more nodes this is only a hint, because any cluster loses
        # its quorum if enough nodes fail.
        return Flaw(HINT if len(injected) > 1 and len(configuration.nodes) > 2 else SERVICE,
                    QUORUM if world.device_votes else WITNESS, f"{ending}, so {down}", lost)
    if cause.startswith(AWAY):
        rival = reasons.find_rival(configuration, world, names)
        if rival:
            verb = "stop" if len(labels) > 1 else "stops"
            return Flaw(HINT, YIELDS, f"{join_names(labels)} {verb} to make room for {rival}, as a "
                        "constraint demands", lost)
        conflict = reasons.find_conflict(configuration, world, names)
        if conflict:
            return Flaw(SERVICE, cause, f"{conflict.text}, so {down}", lost,
                        (conflict.first, conflict.second))
    return Flaw(SERVICE, cause, f"{world.reason}, so {down}" if world.reason else down, lost)


def _with_shutdown_lock(configuration: ProvedConfiguration, start: World, outage: Flaw, fault: Fault
                        ) -> Flaw:
    """Return an outage, with shutdown-lock as its reason if it is one.

    The simulated history has no locks, so any further run of the scheduler would end the outage.
    """
    model, node = configuration.model, fault.target
    has_lock = any(value and boolean(value) for value in property_values(model, "shutdown-lock"))
    ran_there = {configuration.resource(name).name for name, host in start.active if host == node}
    if outage.cause != f"{AWAY}:reboot" or not has_lock or ran_there.isdisjoint(outage.about):
        return outage
    until = f"until {node} is back"
    if all(value and not is_zero(value) for value in property_values(model, "shutdown-lock-limit")):
        until += ", or shutdown-lock-limit has passed"
    down = _stay_down(configuration, set(outage.about))
    return outage._replace(text=f"shutdown-lock keeps its resources for it, so {down}", until=until)


def _one_node_flaws(configuration: ProvedConfiguration, lost: set[str]) -> list[Flaw]:
    """Return the finding that constraints allow the lost resources on one node only."""
    names = {name.partition(":")[0] for name in lost}
    pinned = {name for name in names if len(configuration.allowed(name)) == 1}
    if not pinned:
        return []
    [node] = configuration.allowed(min(pinned))
    if len(configuration.all_nodes) == 1:
        return [Flaw(SERVICE, ONE_NODE, "The cluster has no other node, so "
                     + _stay_down(configuration, names), frozenset(lost), only=node)]
    # Name only the pinned resources, not those that are merely colocated with them.
    pinned = {name for name in pinned if not any(
        configuration.may_run(configuration.resources[name], peer)
        for peer in configuration.all_nodes if peer != node)} or pinned
    labels, all_lost = _labels(configuration, pinned), _labels(configuration, names)
    subject = join_names(all_lost) if all_lost != labels else "they" if len(labels) > 1 else "it"
    verb = "run" if pinned & lost else "be promoted"
    return [Flaw(SERVICE, ONE_NODE, f"{join_names(labels)} can {verb} on {node} only, so {subject} "
                 f"{'stay' if len(all_lost) > 1 else 'stays'} down", frozenset(lost), only=node)]


def _collateral_flaws(configuration: ProvedConfiguration, start: World, world: World, fault: Fault
                      ) -> list[Flaw]:
    """Return a finding if a hanging clone has interrupted resources that do not need it."""
    if fault.kind != "hang" or fault.node in world.unreachable:
        return []
    target = configuration.resource(fault.target)
    if not target.cloned or target.promoted_max or target.holds_data:
        return []
    others = {name for name in world.stopped & start.serving(configuration)
              if target.name not in configuration.resources[name].needs
              and not configuration.resources[name].cloned}
    return [Flaw(HINT, COLLATERAL, "This interrupts resources that do not need it: "
                 f"{join_names(_labels(configuration, others))}")] if others else []


def recovery_condition(simulation: Simulation, world: World, lost: frozenset[str]) -> str:
    """Return how long resources stay down, as the end of a sentence.

    The possible recovery steps are simulated, the cheapest first.
    """
    lost_nodes = world.lost()
    confirm = "mailha takeover" if is_mail_pair(simulation.configuration.model) \
        else f"stonith_admin --confirm {shlex.quote(lost_nodes[0]) if lost_nodes else 'NODE'}"
    for steps in ((WAIT,), (CONFIRM,), (CLEANUP,), (REPAIR,), (REPAIR, CLEANUP)):
        if steps == (CONFIRM,) and simulation.configuration.needs_both_nodes:
            continue        # no node is left that could receive the confirmation
        if steps == (WAIT,) and not simulation.configuration.depends_on_time:
            continue
        trial = world.copy()
        # Repair twice: Pacemaker may fence a node after the first repair, and it must boot too.
        for step in [again for step in steps for again in (step,) * (2 if step == REPAIR else 1)]:
            trial.reason = ""
            _apply_step(simulation.configuration, trial, step)
            simulation.run_until_idle(trial)
        if lost <= trial.serving(simulation.configuration):
            return RECOVERY_PHRASES["+".join(steps)].format(confirm=confirm)
    return RECOVERY_PHRASES[NOTHING]


def _apply_step(configuration: ProvedConfiguration, world: World, step: str) -> None:
    """Apply one of the administrator's recovery steps to a world."""
    if step == WAIT:
        world.now += faults.DAY
    elif step == REPAIR:
        faults.repair(configuration, world)
    elif step == CONFIRM:
        for node in world.lost():
            if not world.powered[node]:
                world.reset_view(node, DOWN)
    elif step == CLEANUP:
        clean_up(world)


def clean_up(world: World) -> None:
    """Clear every failure, as "crm_resource --cleanup" does."""
    for (name, node), history in list(world.history.items()):
        if history.failure and world.powered[node]:
            world.clean_up(name, node)
            del world.history[name, node]


def _stay_down(configuration: ProvedConfiguration, resources: set[str]) -> str:
    labels = _labels(configuration, resources)
    return f"{join_names(labels)} {'stay' if len(labels) > 1 else 'stays'} down"


def _labels(configuration: ProvedConfiguration, resources: set[str]) -> list[str]:
    """Return the names to show for resources. A complete group is shown by its name."""
    labels = set()
    for name in resources:
        top = configuration.resources[name].top
        members = {resource.name for resource in configuration.resources.values()
                   if resource.top == top}
        labels.add(top if members <= resources else name)
    return sorted(labels)
