# SPDX-License-Identifier: GPL-2.0-or-later
"""A resource that runs without some of its services, because no other node can try them.

A failed start bans the node. On the last node, that would stop all mail for a fault that costs a
single server one service. So the start succeeds there, and lists the missing services in a file in
/run. The monitor reports them as "degraded", and tries to start them again. It never fails because
of them, so Pacemaker neither restarts nor moves the resource, whatever the other nodes do.
"""

from __future__ import annotations

import contextlib
import functools
from typing import Callable, Collection, Iterable, Iterator, Mapping, NamedTuple

from mailha.agent import budget, next_start
from mailha.agent.declaration import Call
from mailha.agent.state_file import StateFile
from mailha.cluster import last_node, pacemaker
from mailha.common import errors
from mailha.node import deferral_unit
from mailha.node.files import pack, resource_path, unpack
from mailha.node.machine import Machine
from mailha.node.paths import DiskTimedOut
from mailha.services import records, updating
from mailha.services.grace_period import FaultTimer
from mailha.services.service import Service

DIRECTORY = "/run/mailha/partial"

DESCRIPTION = """\
If a service does not start, start fails while another node can still try. On the last node, it
succeeds without that service and those that need it. monitor then reports "degraded" (190) with
the cause, and keeps trying to start them. A start is refused on every node for what endangers the
data: fencing, the disks, the version."""
"""A paragraph for the meta-data of each agent that uses this module."""

RETRY_AFTER = 15.0
"""Guarantee: each monitor tries again, unless the last attempt has ended within these seconds."""

SHARE_OF_RETRY = 0.4
"""The fraction of a monitor's time for an attempt. The next monitor continues a slow start."""

PROBATION = 600.0
"""Seconds after the return of a service in which a death does not restart the whole resource."""

RETURNED_DIRECTORY = "/run/mailha/returned"

SHORT_WAIT = 30.0
"""Seconds that a start waits on the last node if another resource lacks services there."""

QUESTION_TIMEOUT = 20.0
ATTRIBUTE_TIMEOUT = 2.0

TRIED_ATTRIBUTE = "mailha-ran-without-"
"""With a resource's name, the node attribute that tells when it stopped there, and without what."""

TRIED_FOR = 1800.0
"""Seconds for which such a node does not count as one that can try the same services."""

STAND_BY_FOR = 366 * 86400.0

RECALLED_DIRECTORY = "/run/mailha/recalled"
"""Has a file for each resource whose ban from this node was lifted, because no node was left."""


class Exited(errors.Failed):
    """A service has exited during its start. cause: its own words, or else the reason."""

    def __init__(self, reason: str, cause: str) -> None:
        super().__init__(reason)
        self.cause = cause or reason


class State(NamedTuple):
    """What a resource lacks on this node.

    missing: why each service is missing. The first one needs none of the others.
    tried_at: the end of the last attempt, by the monotonic clock.
    defers: True if the MTA must defer the mail that it would reject or return.
    """

    missing: Mapping[str, str] = {}
    tried_at: float = 0.0
    defers: bool = False

    def degraded(self) -> errors.Degraded:
        """Return the monitor's result. Pacemaker keeps 128 characters, so the cause comes early."""
        first, *others = self.missing
        more = f" and {len(others)} more" if others else ""
        remedy = "fix the cause; the cluster then starts it again"
        if others:
            remedy += f", and also {', '.join(others)}"
        reason = f"{pacemaker.PARTIAL}{first}{more}: {self.missing[first]}"
        return next_start.Incomplete(reason, remedy=remedy)


def read(machine: Machine, resource: str) -> State:
    """Return what a resource lacks here. Raises errors.Failed."""
    file = StateFile(machine, DIRECTORY, resource)
    if not file.is_set():
        return State()
    try:
        tried_at, deferral, *lines = unpack(file.read())
        missing = dict(line.split(" ", 1) for line in lines)
        return State(missing, float(tried_at), deferral == "defer")
    except ValueError as error:
        raise errors.Failed(f"cannot parse {file.path}: {error}") from None


def of_all_resources(machine: Machine) -> dict[str, State]:
    """Return the state of each resource that lacks a service here. Unreadable ones are skipped."""
    states = {}
    with contextlib.suppress(errors.Failed):
        for resource in machine.files.names(DIRECTORY):
            with contextlib.suppress(errors.Failed):
                states[resource] = read(machine, resource)
    return {resource: state for resource, state in states.items() if state.missing}


def requests_deferral(machine: Machine) -> bool:
    """Return True while a service is missing that a delivery may need."""
    return any(state.defers for state in of_all_resources(machine).values())


def require_deferral(call: Call, machine: Machine) -> None:
    """Raise errors.Failed if an MTA must not start, because it would not defer the mail.

    Other servers then keep their mail, and try again.
    """
    if not requests_deferral(machine):
        return
    try:
        deferral_unit.start(machine, max(1.0, call.time_left() / 4))
    except errors.Failed as error:
        raise errors.Failed(
            f"mail for a missing service could bounce: {error.reason}",
            remedy=f"see 'journalctl -u {deferral_unit.NAME}'",
        ) from None


def forget(call: Call, machine: Machine) -> None:
    """End the state at a stop, and tell the other nodes what did not start here. Never raises.

    Without stickiness, Pacemaker moves the resource whenever a preferred node's failure expires. If
    that node failed again, the two would take turns for ever.
    """
    with contextlib.suppress(errors.Failed):
        if missing := read(machine, call.resource).missing:
            value = f"{machine.clock.wall():.0f},{','.join(missing)}"
            name = TRIED_ATTRIBUTE + call.resource
            pacemaker.set_attribute(machine, name, value, ATTRIBUTE_TIMEOUT)
    _probation(call, machine).reset()
    next_start.forget(call, machine)
    if warning := StateFile(machine, DIRECTORY, call.resource).clear():
        call.log.warning(warning)


def _probation(call: Call, machine: Machine) -> FaultTimer:
    return FaultTimer(call, machine, RETURNED_DIRECTORY, call.resource)


def must_not_fail(call: Call, machine: Machine) -> bool:
    """Return True if a monitor must leave a dead service to its own attempts, not to Pacemaker.

    That is so if one more failure would leave the resource without a node. It is also so while a
    service is missing, or has only just returned: that fault may kill a service again and again.
    """
    if call.is_manual:
        return False
    probation = _probation(call, machine)
    if probation.is_running() and probation.seconds() < PROBATION:
        return True
    if read(machine, call.resource).missing:
        return True
    try:
        timeout = max(1.0, call.time_left() / 3)
        return last_node.is_last_chance(machine, call.resource, call.node, timeout)
    except errors.Failed as error:
        call.log.info(f"cannot count the earlier failures: {error.reason}")
        return False


class Shortfall:
    """The services that one start, or one monitor's attempt, goes on without.

    missing: see State.
    is_retry: True in a monitor. The resource is active already, so no other node is asked for.
    earlier: the state to add to.
    retried: the services that were missing before a monitor's attempt.
    """

    def __init__(
        self,
        call: Call,
        machine: Machine,
        *,
        is_retry: bool = False,
        earlier: State | None = None,
        retried: Collection[str] = (),
    ) -> None:
        self.missing = dict(earlier.missing) if earlier else {}
        self.is_retry = is_retry
        self.retried = retried
        self._call = call
        self._machine = machine
        self._defers = earlier is not None and earlier.defers
        self._is_last = is_retry
        self._is_passed_on = False

    def is_last_node(self, names: Collection[str]) -> bool:
        """Return True if no other node can try these services.

        If that is unknown, this node may be the sick one, so the start fails. stand_by() then finds
        out, and its answer counts for the next start.
        """
        call = self._call
        if self._is_last or call.is_manual:
            return self._is_last
        # After a timeout only the reserve is left, and the action's alarm fires in its middle.
        timeout = min(QUESTION_TIMEOUT, call.time_left() + budget.reserve(call.timeout) / 4)
        tried = self._nodes_that_lacked(names, min(ATTRIBUTE_TIMEOUT, timeout / 4))
        answer = last_node.can_another_try(
            self._machine, call.resource, call.node, timeout, tried, self._incomplete_resources()
        )
        if answer.reason:
            call.log.info(f"not ready: {errors.join_names(list(names))}; {answer.reason}")
        self._is_last = answer.verdict == last_node.NO
        if answer.verdict == last_node.UNKNOWN:
            self._is_last = self._was_recalled()
        self._is_passed_on = answer.verdict in (last_node.YES, last_node.UNKNOWN)
        return self._is_last

    def _incomplete_resources(self) -> set[str]:
        return of_all_resources(self._machine).keys() - {self._call.resource}

    def _was_recalled(self) -> bool:
        """Return True if stand_by() has recently found that no other node is left."""
        path = resource_path(RECALLED_DIRECTORY, self._call.resource)
        recalled_at = self._machine.files.modified(path)
        return recalled_at is not None and self._machine.clock.wall() - recalled_at < TRIED_FOR

    def _nodes_that_lacked(self, names: Collection[str], timeout: float) -> list[str]:
        attribute = TRIED_ATTRIBUTE + self._call.resource
        nodes = []
        for node, value in pacemaker.attributes(self._machine, attribute, timeout).items():
            stopped_at, *missing = value.split(",")
            if not stopped_at.isdigit() or not set(names) <= set(missing):
                continue
            if abs(self._machine.clock.wall() - int(stopped_at)) < TRIED_FOR:
                nodes.append(node)
        return nodes

    def limit(self, deadline: float, names: Collection[str]) -> float:
        """Return an earlier deadline if these services may be waiting for a missing one."""
        if self._incomplete_resources() and self.is_last_node(names):
            return min(deadline, self._machine.clock.monotonic() + SHORT_WAIT)
        return deadline

    def accept(self, services: Iterable[Service], error: errors.MailhaError) -> bool:
        """Go on without services because of an error. Return False if the start must fail."""
        listed = list(services)
        if protects_data(error) or not self.is_last_node([service.name for service in listed]):
            return False
        for service in listed:
            self.add(service, error.cause if isinstance(error, Exited) else str(error))
        return True

    def require_safe_launch(self, service: Service) -> None:
        """Raise errors.Failed if the service must not run while others are missing."""
        if service.is_mta:
            require_deferral(self._call, self._machine)

    def add(self, service: Service, reason: str) -> None:
        """Go on without a service. Raises errors.Failed."""
        if service.name in self.missing:
            return
        self.missing[service.name] = errors.one_line(reason)
        self._defers = self._defers or service.receives_mail
        if not self.is_retry:  # a monitor gives the reason as its result
            self._call.log.warning(f"going on without {service.name}: {reason}")
            self.save()  # the deferral must begin before a later wave starts the MTA

    def add_dependents(self, services: Iterable[Service]) -> list[str]:
        """Add the services that need a missing one, and return them. They come in start order."""
        added = []
        for service in services:
            needed = [name for name in service.needs if name in self.missing]
            if needed and service.name not in self.missing:
                self.add(service, f"it needs {needed[0]}")
                added.append(service.name)
        return added

    def save(self) -> State:
        """Replace the state of the resource, and return it. Raises errors.Failed."""
        machine = self._machine
        file = StateFile(machine, DIRECTORY, self._call.resource)
        state = State(self.missing, machine.clock.monotonic(), self._defers)
        if not state.missing:
            if warning := file.clear():
                raise errors.Failed(warning)
            if self.is_retry:
                probation = _probation(self._call, machine)
                probation.reset()
                probation.seconds()  # starts the timer
            return state
        lines = [str(state.tried_at), "defer" if state.defers else "deliver"]
        lines += [f"{name} {reason}" for name, reason in state.missing.items()]
        file.write(pack(lines))
        if state.defers:
            self._begin_deferral()
        return state

    def _begin_deferral(self) -> None:
        """A command that delivers, or a server that runs only for a moment, could return mail.

        After a failure, a running MTA is left alone, and each attempt of a monitor tries again.
        """
        try:
            if not deferral_unit.is_running(self._machine):
                deferral_unit.start(self._machine, max(1.0, self._call.time_left() / 4))
        except errors.Failed as error:
            self._call.log.warning(f"mail for a missing service may bounce: {error.reason}")

    def stand_by(self) -> None:
        """After leaving the services to another node, stay ready in case that node drops out."""
        call, machine = self._call, self._machine

        def announce() -> None:
            # A node that cannot write to /run would only fail again.
            StateFile(machine, RECALLED_DIRECTORY, call.resource).write(b"")
            call.log.warning(f"no other node runs '{call.resource}', so this node tries again")

        if self._is_passed_on and not self._is_last:
            wait = functools.partial(
                last_node.stand_by, machine, call.resource, call.node, announce
            )
            with contextlib.suppress(OSError):  # failure-timeout remains
                machine.children.detach(wait, timeout=STAND_BY_FOR)


def protects_data(error: errors.MailhaError) -> bool:
    """Return True if an error refuses a start even on the last node."""
    return error.protects_data or isinstance(error, DiskTimedOut)


@contextlib.contextmanager
def starting(call: Call, machine: Machine) -> Iterator[Shortfall]:
    """Yield the Shortfall of a start action, and store it if the start succeeds."""
    shortfall = Shortfall(call, machine)
    try:
        yield shortfall
    except errors.MailhaError as error:
        if not protects_data(error):
            shortfall.stand_by()
        raise
    shortfall.save()
    next_start.note_validation(call, machine)


def monitor(
    call: Call,
    machine: Machine,
    retry: Callable[[Shortfall, float], None],
    check: Callable[[Collection[str]], None],
) -> None:
    """Try to start the services that the resource lacks, if any, and check all others.

    retry: gets a deadline, and adds the services that are still missing to the Shortfall. It may
        raise an error that protects the data only if it has launched the service concerned.
    check: the ordinary monitor. It gets the services that it must leave out.
    """
    state = read(machine, call.resource)
    if state.missing and call.is_probe:
        return
    if state.missing and _is_retry_due(machine, state):
        state = _retry(call, machine, state, retry)
    if not state.missing:
        check(())
        return
    with contextlib.suppress(errors.Degraded):
        check(state.missing)
    raise state.degraded()


def _is_retry_due(machine: Machine, state: State) -> bool:
    """Return True if a monitor should try again. A half-installed service is not started."""
    if 0 <= machine.clock.monotonic() - state.tried_at < RETRY_AFTER:
        return False
    return not any(map(machine.files.is_locked, updating.LOCKS))


def _retry(
    call: Call, machine: Machine, state: State, retry: Callable[[Shortfall, float], None]
) -> State:
    """Make one attempt, and return the new state. Raises errors.Failed if the data is in danger."""
    lock = None
    try:
        lock = records.lock(machine, call.resource, timeout=0)
        missing = read(machine, call.resource).missing
        if not missing:
            return State()  # a start or stop by hand has come first
        shortfall = Shortfall(call, machine, is_retry=True, retried=missing)
        retry(shortfall, machine.clock.monotonic() + call.time_left() * SHARE_OF_RETRY)
        return shortfall.save()
    except errors.MailhaError as error:
        if error.protects_data:
            raise errors.Failed(error.reason, remedy=error.remedy) from None
        call.log.warning(f"cannot start {errors.join_names(list(state.missing))}: {error}")
        return state
    finally:
        if lock is not None:
            lock.release()
