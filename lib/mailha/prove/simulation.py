# SPDX-License-Identifier: GPL-2.0-or-later
"""Simulate a cluster until it is idle. Pacemaker plans the actions; this module executes them."""

from __future__ import annotations

import heapq
from collections import Counter

from mailha.cluster.cib import boolean
from mailha.prove import agent_traits, fencing
from mailha.prove.configuration import ProvedConfiguration, SimulatedResource
from mailha.prove.scheduler import (FENCE_OPERATION, SHUTDOWN_OPERATION, Graph, PlannedAction,
                                    Scheduler)
from mailha.prove.world import (DONE, DOWN, FAIL_COUNT_PATTERN, MEMBER, PROMOTED, REMOTE, STARTED,
                                TIMED_OUT, DoubleStart, Operation, OperationHistory, Place, World,
                                cib, has_quorum, reset_without_quorum, without_failures)

MAX_REPEATS = 3
"""How often a cluster may return to the same state before it counts as looping."""

_ACTION_RANKS = {"start": 0, "promote": 0, "migrate_from": 0, "demote": 2, "stop": 3,
                 FENCE_OPERATION: 4}
"""The order in which ready actions run, the lowest first. Starts run before stops and fencing,
because that is the most dangerous order that the graph allows.
"""

_IGNORED_OPERATIONS = ("notify", "lrm_delete", "delete", "maintenance_nodes", "lrm_refresh")

NOT_RUNNING, RUNNING_PROMOTED, FAILED = 7, 8, 1

LOOPING = "Pacemaker repeats the same actions endlessly"


class Simulation:
    """Simulates one configuration.

    scheduler: plans the actions; several simulations may share its cache.
    clears_failures: True to clear a failure once the resource runs again, so that more scheduler
        results come from the cache. This is exact for up to two faults, but not for a third.
    """

    def __init__(self, configuration: ProvedConfiguration, scheduler: Scheduler) -> None:
        self.configuration = configuration
        self._scheduler = scheduler
        self.clears_failures = True
        self._drbd_resources = {resource.name for resource in configuration.resources.values()
                                if resource.kind == "drbd" and resource.promoted_max}

    def run_until_idle(self, world: World, *, interrupted: bool = False) -> bool:
        """Execute Pacemaker's actions until the cluster is idle. Return True if interrupted.

        world: modified in place. If the cluster does not become idle, its `reason` explains why.
        interrupted: if True, stop during a failover, after the first resource has started.

        Raises SchedulerFailed.
        """
        visited: dict[object, dict[Place, int]] = {}
        visits: Counter[object] = Counter()
        while True:
            world.switch_partition()
            reset_without_quorum(self.configuration, world)
            text, fingerprint = cib(self.configuration, world), world.fingerprint(every_count=False)
            state = FAIL_COUNT_PATTERN.sub(r"\1", text), self._banning_failures(world)
            if visits[fingerprint] > MAX_REPEATS or state in visited \
                    and not self._skip_repeated_failures(world, visited[state]):
                world.reason = world.reason or LOOPING
                return False
            if state in visited:
                text = cib(self.configuration, world)
            visits[fingerprint] += 1
            visited[state] = world.failures()
            graph = self._scheduler.graph(text)
            if graph.is_idle:
                return False
            before = {node: dict(attributes) for node, attributes in world.attributes.items()}
            completed = self._execute_graph(graph, world, interrupted=interrupted)
            if completed is None:
                return True
            # If no member is left but a cut-off node still runs, loop again to take that node's
            # view.
            if completed and self._is_final(graph, world,
                                            before) and not self._has_lost_quorum(world) \
                    and (world.members() or not any(world.powered.values())):
                return False

    def _has_lost_quorum(self, world: World) -> bool:
        """Return True if a cluster with a quorum device or SBD has just lost its quorum."""
        configuration = self.configuration
        return bool(configuration.quorum.device_votes or configuration.watchdog_nodes
                    or configuration.sbd_disks) \
            and world.had_quorum and not has_quorum(configuration, world)

    def _threshold(self, failure: str) -> int:
        """Return the migration-threshold for a failure ("RESOURCE#OPERATION"), or 0 if unset."""
        return self.configuration.resource(failure.partition("#")[0]).threshold

    def _banning_failures(self, world: World) -> frozenset[Place]:
        """Return the failures whose count has reached the migration-threshold."""
        return frozenset(place for place, count in world.failures().items()
                         if 0 < self._threshold(place[0]) <= count)

    def _skip_repeated_failures(self, world: World, before: dict[Place, int]) -> bool:
        """Shorten a loop of repeated failures that will end at the migration-threshold.

        Raise each growing fail count to just below its threshold, because the rounds in between
        would all have the same result. Return False if no count is growing, so the loop is endless.

        before: the fail counts in the previous round.
        """
        growing = [place for place, count in world.failures().items()
                   if before.get(place, 0) < count < self._threshold(place[0])]
        for name, node in growing:
            world.set_failures(name, node, self._threshold(name) - 1)
        return bool(growing)

    def _is_final(self, graph: Graph, world: World, before: dict[str, dict[str, str]]) -> bool:
        """Return True if Pacemaker would not run the scheduler again after this complete graph.

        Pacemaker's controller runs the scheduler again when a remote node is back, and when a node
        attribute has changed. Any action on a promotable resource may change one. A further run is
        also needed to start monitors that an earlier failure kept from starting.

        before: the node attributes at the last run.
        """
        resource = self.configuration.resource
        return not any(action.resource and (resource(action.resource).promoted_max
                                            or action.resource in world.remotes)
                       for action in graph.actions) \
            and all(world.monitors.get(place) or place in world.no_stop
                    or not resource(place[0]).monitored for place in world.active) \
            and all(seen == DOWN or without_failures(world.attributes[node])
                    == without_failures(before[node]) for node, seen in world.seen.items())

    def _execute_graph(self, graph: Graph, world: World, *, interrupted: bool) -> bool | None:
        """Execute a graph. Return True if all its actions were executed, None if interrupted.

        A failed action aborts the graph, because Pacemaker then runs the scheduler again. Failed
        fencing blocks only the actions that wait for it; the others run before the next attempt.
        """
        waiting, remaining = list(graph.waiting), len(graph.actions)
        ready = [(self._rank(graph.actions[index]), index)
                 for index, count in enumerate(waiting) if not count]
        heapq.heapify(ready)
        while ready:
            index = heapq.heappop(ready)[1]
            action = graph.actions[index]
            # A guest counts as fenced when its virtual machine has stopped.
            if action.pseudo and action.operation == FENCE_OPERATION:
                world.reset_view(action.node, DOWN)
            if not action.pseudo and not self._execute(world, action):
                if action.operation != FENCE_OPERATION:
                    return False
                continue
            remaining -= 1
            if interrupted and action.operation == "start" and action.resource \
                    and not self._resource(action).internal and not self._resource(action).cloned:
                return None
            for follower in graph.followers[index]:
                waiting[follower] -= 1
                if not waiting[follower]:
                    heapq.heappush(ready, (self._rank(graph.actions[follower]), follower))
        return not remaining

    def _resource(self, action: PlannedAction) -> SimulatedResource:
        return self.configuration.resource(action.resource)

    def _rank(self, action: PlannedAction) -> int:
        """Return the priority of an action among those that are ready; the lowest runs first."""
        if action.pseudo:
            return -1
        if action.operation == "start" and action.resource in self._drbd_resources \
                and self._resource(action).colocated & self._drbd_resources:
            return len(_ACTION_RANKS)      # waits for the DRBD below it
        return _ACTION_RANKS.get(action.operation, 1)

    def _execute(self, world: World, action: PlannedAction) -> bool:
        """Execute an action. Return True if it succeeded."""
        node = action.node
        if action.operation == FENCE_OPERATION:
            return self._fence(world, action)
        if action.operation == SHUTDOWN_OPERATION:
            world.log.append(f"{node} leaves the cluster")
            world.power_off(node)
            world.reset_view(node, DOWN)
            return True
        if action.operation == "clear_failcount":
            world.clean_up(action.resource, node)
            history = world.history.get((action.resource, node))
            if history:
                world.history[action.resource, node] = history._replace(failure=None)
            return True
        if not action.resource or action.operation in _IGNORED_OPERATIONS:
            return True
        place = action.resource, node
        if action.operation == "cancel":
            world.monitors[place] = world.monitors.get(place, frozenset()) - {action.interval}
            history = world.history.get(place, OperationHistory())
            world.history[place] = history._replace(monitors=tuple(
                monitor for monitor in history.monitors if monitor.interval != action.interval))
            return True
        code, status = self._run_agent(world, action)
        return self._record_result(world, action, code, status)

    def _fence(self, world: World, action: PlannedAction) -> bool:
        """Simulate the fencing or unfencing of a node. Return True if it reports success."""
        node = action.node
        if action.details.get("CRM_meta_stonith_action") == "on":
            # Unfencing gives the node access to its storage again. Pacemaker notes that here.
            world.attributes[node]["#node-unfenced"] = str(world.now)
            return True
        result = fencing.attempt(self.configuration, world, node)
        if result.obstacle:
            world.reason = f"{node} cannot be fenced ({result.obstacle})"
            world.log.append(world.reason)
            return False
        if result.off:
            world.log.append(f"{node} counts as fenced after its watchdog timeout"
                             if result.by_watchdog
                             else f"{node} is powered off by its fence device")
            world.power_off(node)
        elif result.diskless and world.powered[node]:
            world.log.append(f"{node} loses its disks, but keeps running")
            for place in [active for active in world.active if active[1] == node]:
                if self.configuration.resource(place[0]).holds_data:
                    del world.active[place]
        elif world.powered[node]:
            world.log.append(f"the fence device reports that {node} is off, but it keeps running")
        world.reset_view(node, DOWN)
        return True

    def _record_result(self, world: World, action: PlannedAction, code: int, status: int) -> bool:
        """Add the result of an operation to the history. Return True if it was the expected one."""
        place = action.resource, action.node
        operation = Operation(action.operation, action.interval, code, status, action.expected,
                              action.digest, world.now)
        world.history[place] = world.history.get(place, OperationHistory()).add(operation)
        if action.interval:
            world.monitors[place] = world.monitors.get(place, frozenset()) | {action.interval}
        elif action.operation != "monitor":
            world.monitors.pop(place, None)
        if code == action.expected:
            if self.clears_failures and action.operation in ("start", "promote"):
                world.clear_recovered(place, self._resource(action))
            return True
        # An unexpected probe result is not a failure, but it aborts the transition.
        if action.operation != "monitor":
            fatal = action.operation == "stop" or \
                action.operation == "start" and self.configuration.start_failure_is_fatal
            world.fail(action.resource, action.node, action.operation, action.interval,
                       fatal=fatal)
            world.log.append(f"{action.resource} fails to {action.operation} on {action.node}")
        return False

    # The behaviour of the resource agents

    def _run_agent(self, world: World, action: PlannedAction) -> tuple[int, int]:
        """Simulate an agent's action. Return its exit code and the status of the operation."""
        resource, place = self._resource(action), (action.resource, action.node)
        role = world.active.get(place)
        if action.operation == "monitor":
            return {STARTED: 0, PROMOTED: RUNNING_PROMOTED}.get(role or "", NOT_RUNNING), DONE
        if action.operation == "migrate_to":
            world.active.pop(place, None)       # active on no node during the migration
        elif action.operation in ("start", "migrate_from"):
            if place in world.no_start or self._refuses_to_start(world, resource, action.node):
                world.end_guests(resource.name)
                return FAILED, DONE
            self._start(world, resource, place)
        elif action.operation == "promote":
            if resource.kind == "drbd" and self._sees_other_primary(world, resource, place):
                return FAILED, DONE
            world.active[place] = PROMOTED
            self._set_promotion_scores(world, resource, place)
            world.log.append(f"{action.resource} is promoted on {action.node}")
            self._record_double_starts(world, resource, place)
        elif action.operation in ("stop", "demote"):
            if place in world.no_stop or self._is_drbd_held_open(world, resource, action.node):
                return FAILED, TIMED_OUT
            if action.operation == "demote" and role:
                world.active[place] = STARTED
            elif action.operation == "stop":
                # Once this score is gone, Pacemaker promotes another instance.
                world.attributes[action.node].pop(f"master-{action.resource}", None)
                stopped = world.active.pop(place, None)
                world.end_guests(resource.name)
                if stopped and not resource.internal:
                    world.stopped.add(resource.name)
                    world.log.append(f"{action.resource} stops on {action.node}")
        return 0, DONE

    def _start(self, world: World, resource: SimulatedResource, place: Place) -> None:
        """Start a resource, and set the node attributes that its agent sets."""
        instance, node = place
        world.active[place] = STARTED
        if instance in world.remotes:       # a reconnected node has no history
            world.reset_view(instance, REMOTE)
        if resource.internal:
            return
        world.log.append(f"{instance} starts on {node}")
        for guest, machine in world.remotes.items():
            if machine == resource.name and not world.powered[guest]:
                world.boot(guest)
        attributes = world.attributes[node]
        if resource.promoted_max:
            self._set_promotion_scores(world, resource, place)
        if resource.kind in agent_traits.PING:
            attributes[ping_attribute(resource)] = ping_value(resource)
        if resource.kind == "ethmonitor":
            name = f"ethmonitor-{resource.parameters.get('interface', '')}"
            attributes[resource.parameters.get("name", name)] = "1"
        self._record_double_starts(world, resource, place)

    @staticmethod
    def _set_promotion_scores(world: World, resource: SimulatedResource, place: Place) -> None:
        """Set the promotion scores of an instance and of its replicas."""
        name = f"master-{place[0]}"
        promoted_nodes = [node for (instance, node), role in world.active.items()
                          if instance == place[0] and role == PROMOTED]
        for node, attributes in world.attributes.items():
            if node == place[1] or promoted_nodes == [place[1]] and name in attributes:
                attributes[name] = str(agent_traits.promotion_score(
                    resource.kind, follows=bool(promoted_nodes) and node not in promoted_nodes))

    def _refuses_to_start(self, world: World, resource: SimulatedResource, node: str) -> bool:
        """Return True if an agent refuses to start on a healthy node."""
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
            needed = self._drbd_resources & resource.colocated
        elif resource.kind == "Filesystem" \
                and resource.parameters.get("device", "").startswith("/dev/drbd"):
            needed = self._drbd_resources
        if needed and not any(world.active.get((name, node)) == PROMOTED for name in needed):
            verb = "started" if resource.kind == "drbd" else "mounted"
            world.reason = f"{resource.name} cannot be {verb} where DRBD is secondary"
            return True
        return False

    @staticmethod
    def _sees_other_primary(world: World, resource: SimulatedResource, place: Place) -> bool:
        """Return True if DRBD refuses a promotion because it is connected to another primary."""
        return resource.promoted_max == 1 and any(
            role == PROMOTED and name == place[0] and node != place[1]
            and world.seen[node] == MEMBER for (name, node), role in world.active.items())

    def _is_drbd_held_open(self, world: World, resource: SimulatedResource, node: str) -> bool:
        """Return True if a hanging resource uses a DRBD device, so that DRBD cannot be demoted."""
        return resource.kind == "drbd" and any(
            resource.name in self.configuration.resource(name).needs
            and not self.configuration.resource(name).cloned
            for name, host in world.no_stop if host == node)

    def _record_double_starts(self, world: World, resource: SimulatedResource,
                              place: Place) -> None:
        """Record a double start if this resource, its disk or its address is active elsewhere."""
        instance, node = place
        for (name, old), role in world.active.items():
            if old == node or resource.internal:
                continue
            other = self.configuration.resource(name)
            both_promoted = role == PROMOTED and world.active[place] == PROMOTED
            same = name == instance and (
                not resource.cloned or resource.promoted_max == 1 and both_promoted)
            double = DoubleStart(resource.name, other.name, old, node)
            if (same or resource.exclusive and resource.exclusive == other.exclusive) \
                    and double.both not in [initial.both for initial in world.doubled_at_start]:
                world.doubled.append(double)


def ping_attribute(resource: SimulatedResource) -> str:
    """Return the node attribute that a ping agent sets."""
    return resource.parameters.get("name", agent_traits.PINGD)


def ping_value(resource: SimulatedResource) -> str:
    """Return the value of that attribute when all hosts respond."""
    hosts = len(resource.parameters.get("host_list", "one").split())
    return str(hosts * int(resource.parameters.get("multiplier") or 1))
