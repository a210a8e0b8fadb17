# SPDX-License-Identifier: GPL-2.0-or-later
"""Static checks of the fence devices."""

from __future__ import annotations

from typing import Iterator

from mailha.cluster import fence_race
from mailha.cluster.devices import shared_addresses
from mailha.cluster.fence_agents import BMC_DEVICE
from mailha.common.errors import join_names
from mailha.prove import fencing
from mailha.prove.configuration import ProvedConfiguration, SimulatedResource
from mailha.prove.verdict import DATA, MINORITY, MUTUAL, NO_DEVICE, SERVICE, WRONG_NODE, Hazard


def check(configuration: ProvedConfiguration) -> Iterator[Hazard]:
    """Yield all problems with the fence devices."""
    yield from _find_unfenceable_nodes(configuration)
    yield from _find_devices_for_wrong_node(configuration)
    yield from _find_devices_sharing_bmc(configuration)
    if _can_fence_majority(configuration):
        yield Hazard(SERVICE, MINORITY, "A node that is cut off from all other nodes fences them "
                     "and takes over, because no-quorum-policy=ignore lets one node act against "
                     f"{len(configuration.nodes) - 1}", "no-quorum-policy=stop (the default)")
    if race := fence_race.find(configuration.model, configuration.quorum):
        yield _describe_race(race)


def _find_unfenceable_nodes(configuration: ProvedConfiguration) -> Iterator[Hazard]:
    """Find the nodes that cannot be fenced, whether or not they run resources."""
    unfenceable = [node for node in configuration.machines if not _devices_for(configuration, node)
                   and node not in configuration.watchdog_nodes and not configuration.levels[node]]
    if not unfenceable:
        return
    all_devices = [resource for resource in configuration.resources.values() if resource.device]
    if not all_devices:
        yield Hazard(SERVICE, NO_DEVICE, "Fencing is enabled, but there is no fence device, so "
                     "no resource ever starts", "a fence device for each node")
        return
    disabled = [device.name for device in all_devices if device.stopped]
    named = {name for device in all_devices if device.device for name in device.device.nodes or ()}
    unknown = sorted(named - {node.lower() for node in configuration.all_nodes})
    if disabled and len(disabled) == len(all_devices):
        reason, remedy = f"{join_names(disabled)} {'are' if len(disabled) > 1 else 'is'} " \
            "disabled (target-role=Stopped)", f"enable {join_names(disabled)}"
    else:
        reason = "it has no fence device" if len(unfenceable) == 1 else "they have no fence device"
        if unknown:
            reason += f"; {join_names(unknown)} " \
                + ("are not nodes" if len(unknown) > 1 else "is not a node")
        remedy = "a fence device for each node, with the node's name in pcmk_host_list"
    yield Hazard(SERVICE, NO_DEVICE, f"{join_names(unfenceable)} cannot be fenced: {reason}. The "
                 "resources of a lost node do not fail over", remedy)


def _find_devices_for_wrong_node(configuration: ProvedConfiguration) -> Iterator[Hazard]:
    """Find devices that can power off only one machine, but that Pacemaker uses for several."""
    problem_by_device = {}
    for device in configuration.devices:
        if device.name in configuration.unknown_devices:
            continue
        # A node does not fence itself, so a device that may run on one node only does not count as
        # a device for that node.
        targets = [node for node in configuration.machines
                   if device in _devices_for(configuration, node)]
        fixed_machine = _fixed_machine(device)
        if fixed_machine and len(targets) > 1 and not configuration.is_in_topology(device.name):
            problem_by_device[device.name] = \
                f"{device.name} always powers off the same machine ({fixed_machine}), " \
                f"but is used for {join_names(targets)}"
    if problem_by_device:
        more = f". The same applies to {join_names(list(problem_by_device)[1:])}" \
            if len(problem_by_device) > 1 else ""
        yield Hazard(DATA, WRONG_NODE,
                     f"{next(iter(problem_by_device.values()))}, so a running node can count "
                     f"as fenced{more}",
                     f"pcmk_host_list=NODE for {join_names(list(problem_by_device))}, "
                     "with the one node that it powers off", about=frozenset(problem_by_device))


def _find_devices_sharing_bmc(configuration: ProvedConfiguration) -> Iterator[Hazard]:
    """Find devices for different nodes that connect to the same BMC."""
    enabled = {device.name for device in configuration.devices}
    for first, second, address in shared_addresses(configuration.model):
        if {first, second} <= enabled:
            yield Hazard(DATA, WRONG_NODE, f"{first} and {second} are for different nodes, but "
                         f"both power off the machine with the BMC at {address}, so a running "
                         "node can count as fenced", "give each device the address of its "
                         "node's BMC", about=frozenset((first, second)))


def _fixed_machine(device: SimulatedResource) -> str:
    """Return the setting that ties a device to one machine regardless of the target, or "".

    Pacemaker passes the target's name in the plug parameter. If the configuration sets that
    parameter, the configured value wins, so the device always powers off the same machine.
    """
    if device.device is None:
        return ""
    method, argument = device.device.method, device.parameters.get("pcmk_host_argument", "")
    if method.kind == BMC_DEVICE and not method.chosen_by and not argument:
        return "its BMC"
    for name in [argument] if argument else method.chosen_by:
        value = device.parameters.get(name, "dynamic")
        if value != "dynamic":
            return f"{name}={value}"
    return ""


def _can_fence_majority(configuration: ProvedConfiguration) -> bool:
    """Return True if a single node can fence all the others in a cluster of three or more."""
    return configuration.ignores_quorum and len(configuration.nodes) > 2 \
        and any(_devices_for(configuration, node) for node in configuration.nodes)


def _describe_race(race: fence_race.Race) -> Hazard:
    """Return the finding that two nodes may fence each other."""
    remedy = f"{race.parameter}={race.seconds}s for {join_names(race.devices)}"
    if race.survivor:
        remedy += f", so that {race.survivor} survives"
    return Hazard(SERVICE, MUTUAL, "The nodes lose contact and fence each other, so both are down",
                  remedy, "both fence at the same time")


def _devices_for(configuration: ProvedConfiguration, target: str) -> list[SimulatedResource]:
    """Return the devices that another node can use to fence the target."""
    return [device for device in configuration.devices if fencing.is_used_for(device, target)
            and any(node != target and configuration.may_run(device, node)
                    for node in configuration.nodes)]
