# SPDX-License-Identifier: GPL-2.0-or-later
"""Prove the command that moves the address, and bring the address back after a failure."""

from __future__ import annotations

import contextlib
import json
import shlex
from dataclasses import asdict

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import TIMEOUT, Node, NodeUnreachable
from mailha.pair.paths import DIRECTORY
from mailha.pair.waiting import wait_until
from mailha.products.product import Primitive
from mailha.site.addresses.address_move import AddressMove, MoveRequest, output_file
from mailha.site.agents.address_agent import MOVE_TIMEOUT, OUTSIDE_TEST
from mailha.site.model.model import Pair
from mailha.site.observe import observation, routed
from mailha.status import routed as arrival
from mailha.steps.state import COMMITTED, Uncommitted
from mailha.steps.step import Step

SENT_AWAY = f"{DIRECTORY}/address-sent-away"
"""Exists on the original node while the provider may route the address to the standby.

It contains the resource, as JSON.
"""


def _timeout(mover: Primitive) -> float:
    return float(routed.setting(mover.parameters, MOVE_TIMEOUT))


@remote
def _move_here(
    machine: Machine, resource: str, ip: str, command: str, node: str, seconds: float
) -> str:
    """Run the command in the unit that the agent uses. Return the problem, or ""."""
    move = AddressMove(machine, resource)
    try:
        move.begin(MoveRequest(ip, command, node, seconds, machine.clock.wall()))
        wait_until(seconds, lambda: not move.request() or not move.progress().problem)
        return move.progress().problem
    finally:
        move.end()


@remote
def _cancel(machine: Machine, resource: str) -> None:
    AddressMove(machine, resource).end()


def _move_to(node: Node, mover: Primitive) -> None:
    """Route the address to a node. Raises errors.Failed."""
    ip, command = mover.parameters["ip"], mover.parameters["command"]
    problem = node.call(
        _move_here,
        resource=mover.name,
        ip=ip,
        command=command,
        node=node.name,
        seconds=_timeout(mover),
        timeout=_timeout(mover) + TIMEOUT,
    )
    if problem:
        raise errors.Failed(
            f"on {node.name}, '{shlex.join([command, ip, node.name])}' {problem}",
            remedy=f"its output is in {output_file(mover.name)} there",
        )


class TryAddressCommand(Uncommitted):
    """Find a wrong command or token while clients are still served."""

    title = "run the address command for this machine"

    def __init__(self, pair: Pair, mover: Primitive) -> None:
        super().__init__(pair.active, pair)
        self._mover = mover

    def apply(self) -> None:
        """Run it twice: the cluster, too, asks for an address that the node already has."""
        _move_to(self.node, self._mover)
        try:
            _move_to(self.node, self._mover)
        except errors.Failed as error:
            raise errors.Failed(
                f"{error.reason} in its second run",
                remedy=f"it must also succeed if the address is already there; {error.remedy}",
            ) from None


def rehearse(pair: Pair, node: Node, ports: list[int]) -> list[int]:
    """Bring the address to the node that runs the rehearsal. Raises errors.Failed.

    ports: those that the other node expects to be open.
    Returns the ports that it must reach. The provider may filter some that the private network
    lets through, so the original node sets the standard.
    """
    mover = pair.site.address_command
    if mover is None:
        return ports
    if node is pair.standby:
        pair.active.write(SENT_AWAY, json.dumps(asdict(mover)))
        _move_to(node, mover)
    if not routed.setting(mover.parameters, OUTSIDE_TEST):
        return []
    ip, peer = pair.site.ip, pair.active if node is pair.standby else pair.standby
    if not wait_until(
        _timeout(mover),
        lambda: peer.call(observation.reachable, address=ip, ports=routed.TEST_PORTS),
    ):
        raise errors.Failed(
            f"{peer.name} cannot reach {ip} on {node.name}, although the address command has "
            "succeeded",
            remedy="check the command and the firewalls; if the provider does not let the "
            "machines connect to that address, answer so ('address-test: no')",
        )
    if node is pair.standby:
        return ports
    return peer.call(observation.reachable, address=ip, ports=ports)


def bring_back(original: Node, standby: Node) -> None:
    """Route the address to the single server, if setup has sent it away. Raises errors.Failed."""
    if document := original.read(SENT_AWAY):
        mover = Primitive(**json.loads(document))
        with contextlib.suppress(NodeUnreachable):  # it then gives up at its own timeout
            standby.call(_cancel, resource=mover.name)
        try:
            _move_to(original, mover)
        except errors.Failed as error:
            raise errors.Failed(
                f"{mover.parameters['ip']} may still be routed to {standby.name}: {error.reason}",
                remedy="repeat that command until it succeeds",
            ) from None
        original.remove(SENT_AWAY)


def roll_back(pair: Pair) -> str:
    """End a running command, and bring the address back. Return a warning, or ""."""
    try:
        if pair.site.address_command:
            pair.active.call(_cancel, resource=pair.site.address_command.name)
            bring_back(pair.active, pair.standby)
    except errors.Failed as error:
        return str(error)
    return ""


@remote
def _wait_for_arrival(machine: Machine) -> str:
    late = arrival.wait_for_arrival(machine)
    return late.problem if late else ""


def wait_for_arrival(node: Node, mover: Primitive) -> str:
    """Wait until the cluster has brought the address to the active node. Return the problem."""
    return node.call(_wait_for_arrival, timeout=_timeout(mover) + 2 * TIMEOUT)


class WaitForAddress(Step):
    """Wait until the address has returned from the standby's rehearsal."""

    title = "wait until the provider routes the address to this node"

    def __init__(self, pair: Pair, mover: Primitive) -> None:
        super().__init__(pair.active)
        self._mover = mover

    def done(self) -> bool:
        """Return True if the address is left to the cluster."""
        return self.node.exists(COMMITTED) and not self.node.exists(SENT_AWAY)

    def apply(self) -> str:
        """Wait. A late provider does not stop setup, because the cluster keeps trying."""
        problem = wait_for_arrival(self.node, self._mover)
        self.node.remove(SENT_AWAY)
        return problem and f"warning: {problem}; 'mailha status' shows what to do"
