# SPDX-License-Identifier: GPL-2.0-or-later
"""Let a cluster react until it is at rest: Pacemaker decides, here its actions are simulated."""

from __future__ import annotations

import heapq
from collections import Counter

from mailha.cluster.cib import boolean
from mailha.prove import agent_traits, fencing
from mailha.prove.configuration import ProvedConfiguration, SimulatedResource
from mailha.prove.scheduler import FENCING, LEAVING, Graph, PlannedAction, Scheduler
from mailha.prove.world import (COUNT, DONE, DOWN, MEMBER, PROMOTED, REMOTE, STARTED, TIMED_OUT,
                                Double, History, Operation, Place, World, cib, has_quorum,
                                reset_without_quorum, without_failures)

REPEATED = 3
"""So often a cluster may come back to the same state before it counts as one that never rests."""

_ORDER = {"start": 0, "promote": 0, "migrate_from": 0, "demote": 2, "stop": 3, FENCING: 4}
"""What is done first of that which may be done now: starts, so that the worst order that the graph
allows is the one that is simulated."""

_NOTHING_TO_DO = ("notify", "lrm_delete", "delete", "maintenance_nodes", "lrm_refresh")

NOT_RUNNING, RUNNING_PROMOTED, FAILED = 7, 8, 1

GOES_ROUND = "Pacemaker tries the same again and again"


class Simulation:
    """Simulates one configuration.

    configuration: what is simulated. scheduler: who is asked; its answers may serve several
    simulations. forgives: whether a failure is forgotten once the resource runs again, which makes
    no difference to the next fault, but may to a third one.
    """

    def __init__(self, configuration: ProvedConfiguration, scheduler: Scheduler) -> None:
        self.configuration = configuration
        self._scheduler = scheduler
        self.forgives = True
        self._mirrors = {each.name for each in configuration.resources.values()
                         if each.kind == "drbd" and each.promoted_max}

    def settle(self, world: World, *, interrupted: bool = False) -> bool:
        """Let Pacemaker do all that it wants, and return whether it was interrupted.

        world: is changed; its `reason` says why it is not at rest, where it is not. interrupted:
        stop in the middle of a changeover, when the first resource has started. Raises
        SchedulerFailed.
        """
        known: dict[object, dict[Place, int]] = {}
        marks: Counter[object] = Counter()
        while True:
            world.change_sides()
            reset_without_quorum(self.configuration, world)
            text, mark = cib(self.configuration, world), world.mark(every_count=False)
            state = COUNT.sub(r"\1", text), self._banning(world)
            if marks[mark] > REPEATED or state in known and not self._hurry(world, known[state]):
                world.reason = world.reason or GOES_ROUND
                return False
            if state in known:
                text = cib(self.configuration, world)
            marks[mark] += 1
            known[state] = world.failures()
            graph = self._scheduler.graph(text)
            if graph.at_rest:
                return False
            before = {node: dict(attributes) for node, attributes in world.attributes.items()}
            done = self._carry_out(graph, world, interrupted=interrupted)
            if done is None:
                return True
            # When the last member has left, what follows is the sight of those that it had lost.
            if done and self._rests(graph, world, before) and not self._has_lost_quorum(world) \
                    and (world.members() or not any(world.powered.values())):
                return False

    def _has_lost_quorum(self, world: World) -> bool:
        """Return whether a node has taken the quorum along, where a witness or SBD makes it so."""
        configuration = self.configuration
        return bool(configuration.quorum.device_votes or configuration.watched
                    or configuration.sbd_disks) \
            and world.had_quorum and not has_quorum(configuration, world)

    def _threshold(self, failure: str) -> int:
        """Return after how many of these failures the resource leaves the node, 0 for never."""
        return self.configuration.resource(failure.partition("#")[0]).threshold

    def _banning(self, world: World) -> frozenset[Place]:
        """Return the failures that were so many that the resource leaves the node."""
        return frozenset(place for place, count in world.failures().items()
                         if 0 < self._threshold(place[0]) <= count)

    def _hurry(self, world: World, before: dict[Place, int]) -> bool:
        """Tell whether a cluster that is where it was gets any further, and spare it the way.

        It does where so many failures move the resource. All but the last one have happened then:
        each would be a question with the same answer. before: the failures when it was there.
        """
        more = [place for place, count in world.failures().items()
                if before.get(place, 0) < count < self._threshold(place[0])]
        for name, node in more:
            world.set_failures(name, node, self._threshold(name) - 1)
        return bool(more)

    def _rests(self, graph: Graph, world: World, before: dict[str, dict[str, str]]) -> bool:
        """Tell whether Pacemaker leaves it at that, after it has done all that it wanted.

        Its controller asks the scheduler again when an attribute has changed, which whatever can be
        promoted may do each time, and when a remote node is back. Monitors that an earlier failure
        has prevented wait for that, too. before: the attributes at the last question.
        """
        resource = self.configuration.resource
        return not any(action.resource and (resource(action.resource).promoted_max
                                            or action.resource in world.remotes)
                       for action in graph.actions) \
            and all(world.monitors.get(place) or place in world.no_stop
                    or not resource(place[0]).watched for place in world.active) \
            and all(seen == DOWN or without_failures(world.attributes[node])
                    == without_failures(before[node]) for node, seen in world.seen.items())

    def _carry_out(self, graph: Graph, world: World, *, interrupted: bool) -> bool | None:
        """Do what a graph says, and return whether all of it was done; None if interrupted.

        A failure ends it, as the controller then asks anew. A fencing that fails ends only what
        waits for it: the rest is done before the next attempt.
        """
        waiting, undone = list(graph.waiting), len(graph.actions)
        ready = [(self._rank(graph.actions[place]), place)
                 for place, count in enumerate(waiting) if not count]
        heapq.heapify(ready)
        while ready:
            place = heapq.heappop(ready)[1]
            action = graph.actions[place]
            if action.pseudo and action.operation == FENCING:   # of a guest, whose machine ended
                world.forget(action.node, DOWN)
            if not action.pseudo and not self._act(world, action):
                if action.operation != FENCING:
                    return False
                continue
            undone -= 1
            if interrupted and action.operation == "start" and action.resource \
                    and not self._resource(action).internal and not self._resource(action).cloned:
                return None
            for follower in graph.followers[place]:
                waiting[follower] -= 1
                if not waiting[follower]:
                    heapq.heappush(ready, (self._rank(graph.actions[follower]), follower))
        return not undone

    def _resource(self, action: PlannedAction) -> SimulatedResource:
        return self.configuration.resource(action.resource)

    def _rank(self, action: PlannedAction) -> int:
        """Return when an action comes among those that may come now."""
        if action.pseudo:
            return -1
        if action.operation == "start" and action.resource in self._mirrors \
                and self._resource(action).beside & self._mirrors:
            return len(_ORDER)      # waits for the DRBD below it
        return _ORDER.get(action.operation, 1)

    def _act(self, world: World, action: PlannedAction) -> bool:
        """Carry an action out, and return whether it succeeded."""
        node = action.node
        if action.operation == FENCING:
            return self._fence(world, action)
        if action.operation == LEAVING:
            world.log.append(f"{node} leaves the cluster")
            world.power_off(node)
            world.forget(node, DOWN)
            return True
        if action.operation == "clear_failcount":
            world.clean_up(action.resource, node)
            history = world.history.get((action.resource, node))
            if history:
                world.history[action.resource, node] = history._replace(failure=None)
            return True
        if not action.resource or action.operation in _NOTHING_TO_DO:
            return True
        place = action.resource, node
        if action.operation == "cancel":
            world.monitors[place] = world.monitors.get(place, frozenset()) - {action.interval}
            history = world.history.get(place, History())
            world.history[place] = history._replace(monitors=tuple(
                each for each in history.monitors if each.interval != action.interval))
            return True
        code, status = self._run(world, action)
        return self._record(world, action, code, status)

    def _fence(self, world: World, action: PlannedAction) -> bool:
        """Switch a node off, if that is truly possible."""
        node = action.node
        if action.details.get("CRM_meta_stonith_action") == "on":
            # Storage that was taken from a node is given back to it.
            world.attributes[node]["#node-unfenced"] = str(world.now)
            return True
        tried = fencing.attempt(self.configuration, world, node)
        if tried.obstacle:
            world.reason = f"{node} cannot be fenced ({tried.obstacle})"
            world.log.append(world.reason)
            return False
        if tried.off:
            world.log.append(f"{node} counts as off when the time of its watchdog is over"
                             if tried.by_watchdog
                             else f"{node} is switched off by its fence device")
            world.power_off(node)
        elif tried.diskless and world.powered[node]:
            world.log.append(f"{node} loses its disks, and runs on")
            for place in [each for each in world.active if each[1] == node]:
                if self.configuration.resource(place[0]).holds_data:
                    del world.active[place]
        elif world.powered[node]:
            world.log.append(f"the fence device says that {node} is off, and it lives")
        world.forget(node, DOWN)
        return True

    def _record(self, world: World, action: PlannedAction, code: int, status: int) -> bool:
        """Write into the history how an operation ended, and return whether as expected."""
        place = action.resource, action.node
        operation = Operation(action.operation, action.interval, code, status, action.expected,
                              action.digest, world.now)
        world.history[place] = world.history.get(place, History()).add(operation)
        if action.interval:
            world.monitors[place] = world.monitors.get(place, frozenset()) | {action.interval}
        elif action.operation != "monitor":
            world.monitors.pop(place, None)
        if code == action.expected:
            if self.forgives and action.operation in ("start", "promote"):
                world.forgive(place, self._resource(action))
            return True
        # A probe that finds what it did not expect is no failure, but it ends the transition.
        if action.operation != "monitor":
            fatal = action.operation == "stop" or \
                action.operation == "start" and self.configuration.start_failure_is_fatal
            world.fail(action.resource, action.node, action.operation, action.interval,
                       fatal=fatal)
            world.log.append(f"{action.resource} fails to {action.operation} on {action.node}")
        return False

    # What an agent does

    def _run(self, world: World, action: PlannedAction) -> tuple[int, int]:
        """Let the agent do it, and return its exit code and the status of the operation."""
        resource, place = self._resource(action), (action.resource, action.node)
        role = world.active.get(place)
        if action.operation == "monitor":
            return {STARTED: 0, PROMOTED: RUNNING_PROMOTED}.get(role or "", NOT_RUNNING), DONE
        if action.operation == "migrate_to":
            world.active.pop(place, None)       # on its way
        elif action.operation in ("start", "migrate_from"):
            if place in world.no_start or self._refuses(world, resource, action.node):
                world.end_guests(resource.name)
                return FAILED, DONE
            self._start(world, resource, place)
        elif action.operation == "promote":
            if resource.kind == "drbd" and self._sees_other_primary(world, resource, place):
                return FAILED, DONE
            world.active[place] = PROMOTED
            self._score(world, resource, place)
            world.log.append(f"{action.resource} is promoted on {action.node}")
            self._notice_doubles(world, resource, place)
        elif action.operation in ("stop", "demote"):
            if place in world.no_stop or self._is_held(world, resource, action.node):
                return FAILED, TIMED_OUT
            if action.operation == "demote" and role:
                world.active[place] = STARTED
            elif action.operation == "stop":
                # Without its score Pacemaker promotes another one.
                world.attributes[action.node].pop(f"master-{action.resource}", None)
                stopped = world.active.pop(place, None)
                world.end_guests(resource.name)
                if stopped and not resource.internal:
                    world.stopped.add(resource.name)
                    world.log.append(f"{action.resource} stops on {action.node}")
        return 0, DONE

    def _start(self, world: World, resource: SimulatedResource, place: Place) -> None:
        """Let a resource run, and set the attributes that its agent sets."""
        instance, node = place
        world.active[place] = STARTED
        if instance in world.remotes:       # of a node that is reached again nothing is known
            world.forget(instance, REMOTE)
        if resource.internal:
            return
        world.log.append(f"{instance} starts on {node}")
        for guest, machine in world.remotes.items():
            if machine == resource.name and not world.powered[guest]:
                world.boot(guest)
        attributes = world.attributes[node]
        if resource.promoted_max:
            self._score(world, resource, place)
        if resource.kind in agent_traits.PING:
            attributes[ping_attribute(resource)] = ping_value(resource)
        if resource.kind == "ethmonitor":
            name = f"ethmonitor-{resource.parameters.get('interface', '')}"
            attributes[resource.parameters.get("name", name)] = "1"
        self._notice_doubles(world, resource, place)

    @staticmethod
    def _score(world: World, resource: SimulatedResource, place: Place) -> None:
        """Let an instance, and those that follow it, say how fit they are to be promoted."""
        name = f"master-{place[0]}"
        leading = [node for (instance, node), role in world.active.items()
                   if instance == place[0] and role == PROMOTED]
        for node, attributes in world.attributes.items():
            if node == place[1] or leading == [place[1]] and name in attributes:
                attributes[name] = str(agent_traits.promotion_score(
                    resource.kind, follows=bool(leading) and node not in leading))

    def _refuses(self, world: World, resource: SimulatedResource, node: str) -> bool:
        """Tell whether an agent by itself does not start on a healthy node."""
        if resource.name in world.remotes and not world.powered[resource.name]:
            return True
        if resource.parameters.get("manual_node", node) != node:
            world.reason = f"{resource.name} may start only on {resource.parameters['manual_node']}"
            return True
        if resource.kind == "controld" and not self.configuration.fencing \
                and not boolean(resource.parameters.get("allow_stonith_disabled", "false")):
            world.reason = f"{resource.name} (DLM) refuses to start without fencing"
            return True
        if resource.kind == "drbd" and resource.promoted_max and not resource.notified \
                and not boolean(resource.parameters.get("ignore_missing_notifications", "false")):
            world.reason = f"{resource.name} (DRBD) refuses to start without notify=true"
            return True
        needed: set[str] = set()
        if resource.kind == "drbd":         # stacked on another one
            needed = self._mirrors & resource.beside
        elif resource.kind == "Filesystem" \
                and resource.parameters.get("device", "").startswith("/dev/drbd"):
            needed = self._mirrors
        if needed and not any(world.active.get((name, node)) == PROMOTED for name in needed):
            what = "started" if resource.kind == "drbd" else "mounted"
            world.reason = f"{resource.name} cannot be {what} where DRBD is secondary"
            return True
        return False

    @staticmethod
    def _sees_other_primary(world: World, resource: SimulatedResource, place: Place) -> bool:
        """Tell whether DRBD refuses to be promoted: only as long as it reaches the other one."""
        return resource.promoted_max == 1 and any(
            role == PROMOTED and name == place[0] and node != place[1]
            and world.seen[node] == MEMBER for (name, node), role in world.active.items())

    def _is_held(self, world: World, resource: SimulatedResource, node: str) -> bool:
        """Tell whether a DRBD cannot be demoted because something that does not stop is on it."""
        return resource.kind == "drbd" and any(
            resource.name in self.configuration.resource(name).needs
            and not self.configuration.resource(name).cloned
            for name, where in world.no_stop if where == node)

    def _notice_doubles(self, world: World, resource: SimulatedResource, place: Place) -> None:
        """Note whether another node has what has just been started or promoted, or its disk."""
        instance, node = place
        for (name, old), role in world.active.items():
            if old == node or resource.internal:
                continue
            other = self.configuration.resource(name)
            both_promoted = role == PROMOTED and world.active[place] == PROMOTED
            same = name == instance and (
                not resource.cloned or resource.promoted_max == 1 and both_promoted)
            double = Double(resource.name, other.name, old, node)
            if (same or resource.exclusive and resource.exclusive == other.exclusive) \
                    and double.both not in [each.both for each in world.known]:
                world.doubled.append(double)


def ping_attribute(resource: SimulatedResource) -> str:
    """Return the attribute in which an agent of ping notes its result."""
    return resource.parameters.get("name", agent_traits.PINGD)


def ping_value(resource: SimulatedResource) -> str:
    """Return what it notes when all answer."""
    hosts = len(resource.parameters.get("host_list", "one").split())
    return str(hosts * int(resource.parameters.get("multiplier") or 1))
