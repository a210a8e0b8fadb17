# SPDX-License-Identifier: GPL-2.0-or-later
"""Start the mail service on the only surviving node: the checks, and the steps after fencing."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from typing import Collection

from mailha.check.outages import held_for_takeover
from mailha.cluster import mirrors, pacemaker, quorum, witness
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.pair.waiting import wait_until
from mailha.status import gather
from mailha.status.gather import View
from mailha.steps import units
from mailha.steps.roles import QUERY_TIMEOUT, SetService
from mailha.steps.runner import Reporter
from mailha.steps.step import Step
from mailha.tasks.takeover import copies, hold
from mailha.tasks.takeover.copies import Risk
from mailha.tasks.takeover.counters import RaiseCounters
from mailha.tasks.takeover.steps import ContinueAlone, RaiseEpoch, UseLocalCopy, WaitForMail

ACCEPT_DATA_LOSS_OPTION = "--accept-data-loss"

RESPONSE_TIMEOUT = 3.0
"""How long to wait for a response from the other node, in seconds."""

BOOT_TIMEOUT = 300.0

PORTS = (22, 25, 143)
"""The TCP ports on which to look for a sign of life from the other node."""


def wait_for_boot(machine: Machine, say: Reporter) -> None:
    """Wait if the cluster is still starting on this node, as in the first minute after a boot."""

    def is_starting() -> bool:
        if isinstance(gather.read_view(machine), View):
            return False
        node = local(machine)
        # Look for the job first. In the other order, a job that ends in between would be missed.
        if "pacemaker" in node.run(["systemctl", "list-jobs"]):
            return True
        return units.is_active(node, "pacemaker")

    if is_starting():
        say("Waiting for the cluster to start on this node. That takes about a minute.")
        wait_until(BOOT_TIMEOUT, lambda: not is_starting())


def require_alone(machine: Machine, view: View, other: str) -> list[str]:
    """Raise errors.Failed if the other node responds. Return the doubts that remain."""
    situation = view.situation
    if other in situation.status.online:
        raise errors.Failed(
            f"{other} is online, so no takeover is needed",
            remedy="use 'mailha switchover' to change the active node; 'mailha "
            "status' shows which node is active",
        )
    doubts: set[str] = set()
    sign = _find_sign_of_life(machine, view, other, doubts)
    if sign:
        raise errors.Failed(
            f"{other} may still be running: {sign}",
            remedy=f"start the cluster on {other} (systemctl start corosync "
            "pacemaker), or power it off",
        )
    # Watchdog fencing merely waits until the other node must have reset itself. But if this node
    # has no quorum, the other one may have the witness's vote and still be running, so refuse.
    if situation.votes.device_votes and not situation.status.quorate:
        raise errors.Failed(
            f"{situation.here} can reach neither {other} nor the witness, so it "
            "has no quorum; nothing was changed",
            remedy=witness.single_node_remedy(situation.corosync, other),
        )
    return sorted(doubts)


def _find_sign_of_life(machine: Machine, view: View, other: str, doubts: set[str]) -> str:
    state = pacemaker.node_states(machine, QUERY_TIMEOUT).get(other.lower())
    if state in (pacemaker.ONLINE, pacemaker.STOPPED):
        return "it is a Corosync member"
    if any(mirror.is_connected for mirror in copies.running(machine, view).values()):
        return "DRBD is connected to it"
    addresses = _possible_addresses(machine, view, other)
    probes = []
    with ThreadPoolExecutor(len(addresses) * (1 + len(PORTS))) as executor:
        for address in addresses:
            for port in (0, *PORTS):
                probes.append((address, executor.submit(_responds, machine, address, port)))
    for address, probe in probes:
        try:
            if probe.result():
                return f"{address} responds"
        except ConnectionRefusedError:
            # This is no proof: a firewall on the way may answer for a node that is off.
            doubts.add(f"{address} refuses connections, so {other} or a firewall is answering")
        except errors.Failed as error:
            doubts.add(f"{address} was not tested with ping: {error.reason}")
    return ""


def _possible_addresses(machine: Machine, view: View, other: str) -> list[str]:
    """Return the addresses at which the other node may respond."""
    _, nodes, _ = quorum.settings(view.situation.corosync)
    addresses = []
    for node in nodes:
        if other.lower() in (node.get("name", "").lower(), node.get("ring0_addr")):
            addresses += quorum.addresses_of(node)
    addresses += [other, view.service.address]
    own = machine.sockets.local_addresses()
    return [address for address in dict.fromkeys(addresses) if address and address not in own]


def _responds(machine: Machine, address: str, port: int) -> bool:
    """Return True if a TCP port is open. For port 0, test whether the address responds to ping.

    Raises ConnectionRefusedError, and errors.Failed if ping does not work.
    """
    if not port:
        ping = ["ping", "-c", "1", "-W", f"{RESPONSE_TIMEOUT:.0f}", "--", address]
        return machine.children.run(ping, timeout=3 * RESPONSE_TIMEOUT, accept=(0, 1)).code == 0
    try:
        socket.create_connection((address, port), RESPONSE_TIMEOUT).close()
    except ConnectionRefusedError:
        raise
    except OSError:
        return False
    return True


def are_writes_suspended(machine: Machine, view: View) -> bool:
    """Return True if DRBD lets no write pass until the other node is fenced."""
    return any(mirror.waits_for_fencing for mirror in copies.running(machine, view).values())


def services_to_hold(view: View, risk: Risk | None) -> list[str]:
    """Return the resources that must not start before their counters are raised."""
    return hold.services_to_hold(view.situation.cib, risk.resources) if risk else []


def steps(
    machine: Machine, view: View, ignored: Collection[str], risk: Risk | None = None
) -> list[Step]:
    """Return the steps that start the mail service once the other node is off.

    ignored: the values of --ignore.
    risk: the risk of missing mail, as long as the hold for it is not in place.
    """
    here = view.situation.here
    planned: list[Step] = [RaiseEpoch(machine)]
    is_held = bool(held_for_takeover(view.situation.cib))
    if is_held and len(view.situation.status.online) > 1:  # DRBD has compared the copies itself
        return [*planned, RaiseCounters(machine, here, ignored), WaitForMail(machine, view.service)]
    for name in mirrors.resources(view.situation.cib):
        planned.append(UseLocalCopy(machine, name, here))
    planned.append(ContinueAlone(machine))
    if here in view.situation.status.standby:
        planned.append(SetService(machine, here, in_service=True))
    if is_held or services_to_hold(view, risk):
        planned.append(RaiseCounters(machine, here, ignored))
    planned.append(WaitForMail(machine, view.service))
    return planned
