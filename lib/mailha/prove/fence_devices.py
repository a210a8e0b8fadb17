# SPDX-License-Identifier: GPL-2.0-or-later
"""What is wrong with fence devices, before any of them is used."""

from __future__ import annotations

import re
from typing import Iterator

from mailha.cluster.cib import is_zero, property_values
from mailha.cluster.devices import shared_addresses
from mailha.cluster.fence_agents import CONTROLLER, MANAGER, STORAGE
from mailha.common.errors import listed
from mailha.prove import fencing
from mailha.prove.configuration import ProvedConfiguration, SimulatedResource
from mailha.prove.verdict import DATA, MINORITY, MUTUAL, NO_DEVICE, SERVICE, WRONG_NODE, Hazard

_UNITS = {"": 1, "s": 1, "sec": 1, "m": 60, "min": 60, "h": 3600, "hr": 3600}
"""Seconds in the units of a duration; what is shorter does not matter here."""

_DELAYS = ("pcmk_delay_base", "pcmk_delay_max", "delay", "race_delay")


def check(configuration: ProvedConfiguration) -> Iterator[Hazard]:
    """Return all that is found."""
    yield from _without_device(configuration)
    yield from _for_the_wrong_node(configuration)
    yield from _with_one_address(configuration)
    if _shoots_the_majority(configuration):
        yield Hazard(SERVICE, MINORITY, "A node that loses sight of all others switches them off "
                     "and takes over, because no-quorum-policy=ignore lets one node act against "
                     f"{len(configuration.nodes) - 1}", "no-quorum-policy=stop, as is the default")
    if _both_may_die(configuration):
        yield _mutual(configuration)


def _without_device(configuration: ProvedConfiguration) -> Iterator[Hazard]:
    """Find nodes that nothing can switch off, whatever runs on them now."""
    helpless = [node for node in configuration.machines if not _killers(configuration, node)
                and node not in configuration.watched and not configuration.levels[node]]
    if not helpless:
        return
    all_devices = [each for each in configuration.resources.values() if each.device]
    if not all_devices:
        yield Hazard(SERVICE, NO_DEVICE, "Fencing is on, and there is no fence device: nothing "
                     "ever starts", "a fence device for each node")
        return
    disabled = [each.name for each in all_devices if each.stopped]
    named = {name for each in all_devices if each.device for name in each.device.nodes or ()}
    strangers = sorted(named - {node.lower() for node in configuration.places})
    if disabled and len(disabled) == len(all_devices):
        why, remedy = f"{listed(disabled)} {'are' if len(disabled) > 1 else 'is'} disabled " \
            "(target-role=Stopped)", f"enable {listed(disabled)}"
    else:
        why = "no fence device is for it" if len(helpless) == 1 else "no fence device is for them"
        if strangers:
            why += f"; {listed(strangers)} {'are' if len(strangers) > 1 else 'is'} no node"
        remedy = "a fence device for each node, whose pcmk_host_list names it"
    yield Hazard(SERVICE, NO_DEVICE, f"Nothing can switch off {listed(helpless)}: {why}. What a "
                 "lost node had starts nowhere else", remedy)


def _for_the_wrong_node(configuration: ProvedConfiguration) -> Iterator[Hazard]:
    """Find devices that switch off one machine, and that Pacemaker uses for others, too."""
    wrong = {}
    for device in configuration.devices:
        # Where one node alone may use it, it is for the other one.
        targets = [node for node in configuration.machines
                   if device in _killers(configuration, node)]
        fixed = _fixed_machine(device)
        if fixed and len(targets) > 1 and not configuration.levels_name(device.name):
            wrong[device.name] = f"{device.name} always switches off the same machine ({fixed}), " \
                f"and is used for {listed(targets)}"
    if wrong:
        more = f". The same holds for {listed(list(wrong)[1:])}" if len(wrong) > 1 else ""
        yield Hazard(DATA, WRONG_NODE, f"{next(iter(wrong.values()))}: a node then counts as off "
                     f"while it lives on{more}", f"pcmk_host_list=NODE for {listed(list(wrong))}, "
                     "with the one node that it switches off", about=frozenset(wrong))


def _with_one_address(configuration: ProvedConfiguration) -> Iterator[Hazard]:
    """Find devices for different nodes that ask the same BMC."""
    enabled = {device.name for device in configuration.devices}
    for first, second, address in shared_addresses(configuration.model):
        if {first, second} <= enabled:
            yield Hazard(DATA, WRONG_NODE, f"{first} and {second} are for different nodes, and "
                         f"both switch off the machine with the BMC at {address}: a node then "
                         "counts as off while it lives on", "give each device the address of its "
                         "own node's BMC", about=frozenset((first, second)))


def _fixed_machine(device: SimulatedResource) -> str:
    """Return why a device switches off one machine only, whichever node Pacemaker asks for.

    Pacemaker puts the node's name into the parameter for the plug, unless that is given.
    """
    if device.device is None:
        return ""
    method, argument = device.device.method, device.parameters.get("pcmk_host_argument", "")
    if method.kind == CONTROLLER and not method.chosen_by and not argument:
        return "its BMC"
    for name in [argument] if argument else method.chosen_by:
        value = device.parameters.get(name, "dynamic")
        if value != "dynamic":
            return f"{name}={value}"
    return ""


def _shoots_the_majority(configuration: ProvedConfiguration) -> bool:
    """Tell whether one of three or more nodes may fence all others."""
    return configuration.ignores_quorum and len(configuration.nodes) > 2 \
        and any(_killers(configuration, node) for node in configuration.nodes)


def _mutual(configuration: ProvedConfiguration) -> Hazard:
    """Return the finding that two nodes may switch each other off."""
    node = min(configuration.nodes)
    killers = {target: [each.name for each in _killers(configuration, target)]
               for target in configuration.nodes}
    apart = set(killers[node]).isdisjoint(*(killers[each] for each in killers if each != node))
    # A hypervisor or a cloud takes longer than a BMC until the other node is truly off.
    slow = any(each.device and each.device.method.kind == MANAGER for each in configuration.devices)
    seconds = (15 if slow else 5) + max(
        _seconds(_base_delay(each, node)) for each in _killers(configuration, node))
    return Hazard(SERVICE, MUTUAL, "The nodes lose sight of each other, each switches the "
                  "other one off, and both are down",
                  f"pcmk_delay_base={seconds}s for {listed(killers[node])}, so that {node} survives"
                  if apart else f"pcmk_delay_max={seconds}s for {listed(killers[node])}",
                  "both fire within the same moment")


def _both_may_die(configuration: ProvedConfiguration) -> bool:
    """Tell whether nothing makes one of two nodes the slower one."""
    if len(configuration.nodes) != 2 or configuration.quorum.device_votes \
            or configuration.tie_breakers and not configuration.ignores_quorum:
        return False
    delay = property_values(configuration.model, "priority-fencing-delay")
    if any(value and not is_zero(value) for value in delay) \
            and any(each.has_priority for each in configuration.resources.values()):
        return False
    killers = [_killers(configuration, node) for node in configuration.nodes]
    # Only one of two nodes can take the disks from the other one.
    if any(each.device and each.device.method.kind == STORAGE for each in sum(killers, [])):
        return False
    delays = [[_delay(each, node) for each in used]
              for node, used in zip(configuration.nodes, killers)]
    if not all(delays) or any("max" in each for device in delays for each in device):
        return False
    return len({tuple(sorted(each)) for each in delays}) == 1


def _killers(configuration: ProvedConfiguration, target: str) -> list[SimulatedResource]:
    """Return the devices with which another node switches this one off."""
    return [device for device in configuration.devices if fencing.claims(device, target)
            and any(node != target and configuration.may_run(device, node)
                    for node in configuration.nodes)]


def _delay(device: SimulatedResource, node: str) -> str:
    """Return how long a device waits before it switches a node off; "max" if that differs."""
    given = {name: device.parameters.get(name, "0") for name in _DELAYS}
    if any(given[name].rstrip("smin") not in ("", "0")
           for name in ("pcmk_delay_max", "race_delay")):
        return "max"
    return str(_seconds(_base_delay(device, node)) + _seconds(given["delay"]))


def _base_delay(device: SimulatedResource, node: str) -> str:
    """Return pcmk_delay_base, which may differ for each node ("alice:5s;bob:0")."""
    base = device.parameters.get("pcmk_delay_base", "0")
    if ":" in base:
        pairs = dict(each.split(":", 1) for each in base.replace(";", " ").split() if ":" in each)
        return pairs.get(node, "0")
    return base


def _seconds(duration: str) -> int:
    """Return how long a duration of Pacemaker ("10", "10s", "2min") is."""
    found = re.match(r"\s*(\d+)\s*([a-z]*)", duration.lower())
    return int(found[1]) * _UNITS.get(found[2], 0) if found else 0
