# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether an address that a command moves has arrived at the active node.

The active node knows whether the command has succeeded. Only the standby can test the provider's
route, because the active node would reach its own interface. Each node publishes its part as a
private node attribute, which causes no transition and disappears with the node.
"""

from __future__ import annotations

import contextlib
from typing import Any, Callable, Mapping, NamedTuple

from mailha.agent.declaration import Parameter
from mailha.agent.values import Invalid
from mailha.cluster import pacemaker
from mailha.cluster.cib import Cib, all_resources
from mailha.cluster.pacemaker import Status
from mailha.node.machine import Machine
from mailha.site.addresses import address_move
from mailha.site.addresses.address_move import QUERY_TIMEOUT, AddressMove
from mailha.site.agents.address_agent import MOVE_TIMEOUT, OUTSIDE_TEST
from mailha.site.observe.observation import CONNECT_TIMEOUT

TEST_PORTS = (143, 993, 25)
"""One open port proves the route. SMTP is last, because many providers block it for clients."""

MAX_TEST_AGE = 300.0
"""An older result of the standby is ignored, because its timer has stopped."""

CONFIRMED = 2
"""The number of consecutive failures after which the standby's test counts."""


class RoutedAddress(NamedTuple):
    """The state of one ocf:mailha:address-command resource.

    node: where it is started; "" if nowhere.
    since: when it started there; 0 if that node has not published it.
    is_overdue: True if that is longer ago than the timeout.
    has_succeeded: True if the command has moved the address.
    is_failing: True if a later run of the command has failed.
    failures: how often in a row the standby's test has failed; None without a current result.
    """

    resource: str
    ip: str
    timeout: float
    is_tested: bool
    node: str = ""
    since: float = 0.0
    is_overdue: bool = False
    has_succeeded: bool = False
    is_failing: bool = False
    failures: int | None = None

    @property
    def has_arrived(self) -> bool:
        """True if the standby reaches the address or, without a test, the command has succeeded."""
        return self.has_succeeded if self.failures is None else self.failures == 0

    @property
    def is_unreachable(self) -> bool:
        """True if the provider's time is up, and more than one failed test speaks against it."""
        if self.has_arrived or not self.is_overdue:
            return False
        return not self.has_succeeded or (self.failures or 0) >= CONFIRMED

    @property
    def problem(self) -> str:
        """Why the address does not count as arrived."""
        if self.has_succeeded:
            return f"the standby cannot reach {self.ip}, although the address command has succeeded"
        return f"the address command has not moved {self.ip} to {self.node or 'any node'}"


def setting(parameters: Mapping[str, str], parameter: Parameter) -> Any:
    """Return the value of a parameter as the agent reads it."""
    try:
        return parameter.type.parse(parameters.get(parameter.name) or parameter.default)
    except Invalid:
        return parameter.default_value()


def read(machine: Machine, cib: Cib, status: Status) -> list[RoutedAddress]:
    """Return the state of each address that a command moves."""
    addresses = []
    for resource in all_resources(cib):
        if resource.agent == address_move.AGENT:
            name, values = resource.identifier, resource.parameters()
            address = RoutedAddress(
                name,
                resource.value("ip"),
                setting(values, MOVE_TIMEOUT),
                setting(values, OUTSIDE_TEST),
                min(status.places.get(name, set()).intersection(status.online), default=""),
            )
            addresses.append(_with_attributes(machine, address))
    return addresses


def _with_attributes(machine: Machine, address: RoutedAddress) -> RoutedAddress:
    now = machine.clock.wall()
    moves = pacemaker.attributes(machine, address_move.attribute(address.resource), QUERY_TIMEOUT)
    with contextlib.suppress(ValueError):  # not published
        since, state = moves.get(address.node, "").split()
        address = address._replace(
            since=float(since),
            is_overdue=now - float(since) > address.timeout,
            has_succeeded=state in (address_move.MOVED, address_move.FAILING),
            is_failing=state == address_move.FAILING,
        )
    for value in pacemaker.attributes(machine, _test_attribute(address), QUERY_TIMEOUT).values():
        with contextlib.suppress(ValueError):
            start, tested, failures = map(float, value.split())
            if start == address.since and abs(now - tested) <= MAX_TEST_AGE:
                address = address._replace(failures=int(failures))
    return address


def _test_attribute(address: RoutedAddress) -> str:
    return f"mailha-outside-{address.resource}"


def test_from_outside(machine: Machine, address: RoutedAddress, here: str) -> None:
    """On the standby, test the address and publish the result. Raises errors.Failed."""
    if not address.is_tested or not address.since or address.node == here:
        return
    is_reached, value = _connect(machine, address.ip), ""
    # A standby that cannot reach its own gateway knows nothing about the address.
    if is_reached is False and has_lost_gateway(machine, here):
        is_reached = None
    if is_reached is not None:
        failures = 0 if is_reached else (address.failures or 0) + 1
        value = f"{address.since} {machine.clock.wall():.0f} {failures}"
    pacemaker.set_attribute(machine, _test_attribute(address), value, QUERY_TIMEOUT)


def has_lost_gateway(machine: Machine, here: str) -> bool:
    """Return True if only this node's pings fail. Some gateways never answer."""
    counts = pacemaker.attributes(machine, "pingd", QUERY_TIMEOUT)
    return counts.get(here) == "0" and set(counts.values()) != {"0"}


def _connect(machine: Machine, ip: str) -> bool | None:
    """Return whether a port is open; None after a refusal, as while the services restart."""
    causes = set()
    for port in TEST_PORTS:
        causes.add(machine.sockets.knock((ip, port), CONNECT_TIMEOUT))
        if "" in causes:
            return True
    return None if "refused" in causes else False


def watch(machine: Machine, address: RoutedAddress, here: str, log: Callable[[str], None]) -> None:
    """Do the timer's work on either node. Raises errors.Failed.

    The provider may carry out an old request late, so a successful command is repeated if needed.
    """
    if address.node != here:
        test_from_outside(machine, address, here)
        return
    move = AddressMove(machine, address.resource)
    move.publish()
    if address.failures == 0:
        move.reset_repeats()
    elif address.is_unreachable and move.repeat():
        log(f"{address.problem}; repeating the command")
    move.retest_if_due()
