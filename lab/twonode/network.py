# SPDX-License-Identifier: GPL-2.0-or-later
"""The networks of a lab: a bridge each in the supervisor's network namespace, and cables to nodes.

A cable is a veth pair. Cutting it takes down the end at the bridge, so the node sees no carrier, as
on a real machine.
"""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Collection, List

from twonode.plan import FIRST_NODE_NUMBER, LAN, MANAGEMENT, NETWORKS, OUTSIDE_NUMBER, Network, Plan


def run_ip(commands: List[str], *, go_on: bool = False, process: int = 0) -> None:
    """Run commands of ip(8) in the current network namespace, all in one process.

    go_on: ignore failed commands.
    process: run them in the network namespace of this process instead.
    Raises RuntimeError with the output of ip.
    """
    enter = ["nsenter", f"--net=/proc/{process}/ns/net"] if process else []
    result = subprocess.run([*enter, "ip", *["-force"] * go_on, "-batch", "-"], timeout=30,
                            input="\n".join(commands) + "\n", stdout=subprocess.PIPE,
                            stderr=subprocess.STDOUT, universal_newlines=True)
    if result.returncode != 0 and not go_on:
        raise RuntimeError(f"ip: {result.stdout.strip()}")


def build_bridges() -> None:
    """Make the networks, with the outside machine in all of them but the interconnect."""
    commands = ["link set lo up"]
    for number, network in enumerate(NETWORKS):
        # A bridge without a fixed MAC address uses the lowest one of its ports, which changes when
        # a node's cable is removed. Stale ARP entries then hide the BMCs for half a minute: fencing
        # a dead node took 41 s instead of 5.
        commands.append(f"link add {network.name} address {_mac(number, OUTSIDE_NUMBER)}"
                        f" type bridge"
                        f" forward_delay 0 stp_state 0 mcast_snooping 0")
        if network in (LAN, MANAGEMENT):
            commands.append(f"addr add {network.address(OUTSIDE_NUMBER)}/24 dev {network.name}")
        commands.append(f"link set {network.name} up")
    run_ip(commands)


def become_gateway() -> None:
    """Make the outside machine forward packets in the LAN. It has no route out of the lab."""
    for name, value in ((f"{LAN.name}/forwarding", "1"), (f"{LAN.name}/send_redirects", "0"),
                        ("all/send_redirects", "0")):
        Path("/proc/sys/net/ipv4/conf", name).write_text(value)


def _mac(network: int, machine: int) -> str:
    """Return the locally administered MAC address of a machine in a network."""
    return f"02:00:00:00:{network:02x}:{machine:02x}"


def cable(node: str, network: Network) -> str:
    """Return the name of the end of a node's cable that is at the bridge."""
    return f"{node}-{network.interface}"


def plug_cables(plan: Plan, node: str, process: int, cut: Collection[str]) -> None:
    """Give the network namespace of `process` the node's network cards, each with its cable.

    cut: the names of the networks whose cable stays without carrier.
    """
    commands = []
    for number, network in enumerate(NETWORKS):
        mac = _mac(number, FIRST_NODE_NUMBER + plan.number(node))
        end = cable(node, network)
        commands += [
            f"link add {end} type veth peer name {network.interface} address {mac} netns {process}",
            f"link set {end} master {network.name}"]
        if network.name not in cut:
            commands.append(f"link set {end} up")
    run_ip(commands)


def unplug_cables(node: str) -> None:
    """Remove the node's cables at once. The kernel may do it too late for the next power-on."""
    run_ip([f"link del {cable(node, network)}" for network in NETWORKS], go_on=True)


def set_carrier(node: str, network: Network, up: bool) -> None:
    """Connect or cut the node's cable in a network. Does nothing if the node is off."""
    run_ip([f"link set {cable(node, network)} {'up' if up else 'down'}"], go_on=True)


def drop_carriers(node: str) -> None:
    """Cut all cables of a node at once."""
    run_ip([f"link set {cable(node, network)} down" for network in NETWORKS], go_on=True)


def set_reach(plan: Plan, process: int, other: str, reaches: bool) -> None:
    """Allow or silently drop the packets from the machine of `process` to another machine.

    They are dropped by sending them to a MAC address that no card has.
    """
    run_ip([f"neigh {'del' if reaches else 'replace'} {plan.address(other, network)} "
            f"dev {network.interface} lladdr {_mac(number, 0xff)} nud permanent"
            for number, network in enumerate(NETWORKS)], go_on=reaches, process=process)


def configure_cards(plan: Plan, node: str) -> None:
    """Assign the addresses of the node's cards, from inside its network namespace."""
    run_ip(card_commands(plan, node))


def card_commands(plan: Plan, node: str) -> List[str]:
    """Return the commands of ip(8) that configure the node's cards."""
    commands, is_rented = ["link set lo up"], plan.rented and node in plan.nodes
    for network in NETWORKS:
        prefix = 32 if is_rented and network is LAN else 24
        commands += [f"addr add {plan.address(node, network)}/{prefix} dev {network.interface}",
                     f"link set {network.interface} up"]
    if is_rented:
        commands.append(f"route add default via {LAN.address(OUTSIDE_NUMBER)} "
                        f"dev {LAN.interface} onlink")
    return commands


def set_bmc_address(plan: Plan, node: str, present: bool) -> None:
    """Add or remove the address of the node's BMC."""
    verb = "replace" if present else "del"
    run_ip([f"addr {verb} {plan.bmc_address(node)}/24 dev {MANAGEMENT.name}"], go_on=not present)
