# SPDX-License-Identifier: GPL-2.0-or-later
"""The fencing in the cluster's configuration: devices, delays, levels and the watchdog."""

from __future__ import annotations

from typing import Mapping, Sequence

from mailha.agent.loading import FENCE_AGENTS
from mailha.cluster import fencing_time, resuming, watchdog
from mailha.cluster.cib import Cib, CibNode, all_resources, name_in_force
from mailha.cluster.devices import configured_devices, devices, levels
from mailha.cluster.guard import AGENT as FENCING_GUARD
from mailha.products.product import Primitive, operations
from mailha.site.model.model import DISK, SBD, WITNESS, Site
from mailha.site.render.patch import Patch

GUARD = "ocf:mailha:fencing-guard"

PROPERTIES = {"stonith-enabled": "true", "stonith-timeout": "120s"}
PRIORITY_DELAY = {"priority-fencing-delay": "8s"}
"""Decides which node wins if both are running but have lost contact.

It is not needed with mailha's fence agents. They use race_delay instead, which skips the wait if
the other node has no power.
"""

LAST_RESORT = "9"
"""The level of the watchdog in the fencing topology."""

FIRST_LEVEL = "before_watchdog_"
"""The id prefix of a fencing level that exists only to put a device before the watchdog."""

RETRIES = "pcmk_reboot_retries"


def guard(name: str) -> Primitive:
    """Return the fencing-guard resource that starts before a group or a clone."""
    return Primitive(f"{name}_guard", GUARD, operations(FENCING_GUARD))


def add_to_new_pair(patch: Patch, site: Site) -> None:
    """Add the cluster options and the fencing devices of a new pair."""
    has_race_delay = _has_only_own_agents(site)
    options = dict(PROPERTIES)
    if not has_race_delay:
        options.update(PRIORITY_DELAY)
    options.update(_watchdog_properties(site, is_only_fencing=not site.fencing))
    patch.pairs("crm_config", "cluster_property_set", options, "cib-bootstrap-options")
    for node in (site.active, site.standby):
        node_devices = site.fencing.get(node, [])
        parameters, without_level = {}, []
        if has_race_delay:
            parameters["race_delay"] = "8s"
        elif node != site.active:
            parameters["pcmk_delay_base"] = "3s"
        if site.watchdog and len(node_devices) == 1:
            parameters[RETRIES] = "1"
            without_level.append(f"fence_{node}")
        _add_fencing(patch, site, node, parameters)
        if site.watchdog:
            _add_watchdog(patch, site, node, without_level, is_only_fencing=not node_devices)


def _has_only_own_agents(site: Site) -> bool:
    for node_devices in site.fencing.values():
        if any(device.agent not in FENCE_AGENTS for device in node_devices):
            return False
    return True


def with_watchdog(site: Site, running: Cib, *, old: bool) -> Patch:
    """Return the patch that enables watchdog fencing in a running pair.

    site: the site with the new watchdog settings.
    """
    patch = Patch(old=old)
    devices_by_node = {node: power_devices(running, node) for node in running.members()}
    options = _watchdog_properties(site, is_only_fencing=not any(devices_by_node.values()))
    options = {name_in_force(running, name): value for name, value in options.items()}
    patch.pairs("crm_config", "cluster_property_set", options, "cib-bootstrap-options")
    in_new_levels: set[str] = set()
    for node, names in devices_by_node.items():
        without_level = [] if levels(running, node) else names
        _add_watchdog(patch, site, node.name, without_level, is_only_fencing=not names)
        in_new_levels.update(without_level)
    for name in sorted(in_new_levels):
        timeouts = _timeouts(site, devices(running)[name].agent)
        patch.set_parameters(running, name, {RETRIES: "1", **timeouts})
    for resource in all_resources(running):
        if resource.agent == GUARD:
            # The guard must be able to wait for a rejoining node.
            patch.set_start_timeout(running, resource, watchdog.GUARD_START_TIMEOUT)
    return patch


def _timeouts(site: Site, agent: str) -> dict[str, str]:
    """Return the parameters with which the watchdog gets its turn while DRBD allows a failover."""
    return fencing_time.timeouts_for(agent) if site.watchdog and site.mirror else {}


def power_devices(running: Cib, node: CibNode) -> list[str]:
    """Return the fencing devices of a node that need no watchdog."""
    by_name = devices(running)
    return sorted(name for name in configured_devices(running, node) if by_name[name].agent != SBD)


def _watchdog_properties(site: Site, *, is_only_fencing: bool) -> dict[str, str]:
    if site.watchdog == DISK:
        return {
            "fence-reaction": watchdog.PROPERTIES["fence-reaction"],
            **(PRIORITY_DELAY if is_only_fencing else {}),
        }
    return watchdog.PROPERTIES if site.watchdog == WITNESS else {}


def _add_watchdog(
    patch: Patch,
    site: Site,
    node: str,
    devices_without_level: Sequence[str],
    *,
    is_only_fencing: bool,
) -> None:
    """Add the watchdog of one node.

    devices_without_level: the node's other devices that have no fencing level yet.
    is_only_fencing: True if the node has no other fencing device.
    """
    watchdog_device = watchdog.LEVEL
    if site.watchdog == DISK:
        watchdog_device = f"sbd_{node}"
        # Without a delay, both sides of a network split would reset each other.
        delay = {"pcmk_delay_base": "3s"} if node == max(site.nodes) else {}
        _add_device(
            patch, watchdog_device, SBD, {"devices": site.sbd_disk, "pcmk_host_list": node, **delay}
        )
    for index, name in enumerate(devices_without_level, 1):
        patch.add(
            "fencing-topology",
            "fencing-level",
            f"{FIRST_LEVEL}{node}_{index}",
            target=node,
            index=str(index),
            devices=name,
        )
    if not is_only_fencing:
        patch.add(
            "fencing-topology",
            "fencing-level",
            f"watchdog_{node}",
            target=node,
            index=LAST_RESORT,
            devices=watchdog_device,
        )


def _add_device(patch: Patch, name: str, agent: str, parameters: dict[str, str]) -> None:
    patch.primitive(
        Primitive(
            name,
            f"stonith:{agent}",
            ["start timeout=60s", "monitor interval=120s timeout=60s"],
            parameters,
            {"migration-threshold": "INFINITY", "failure-timeout": "2min"},
        )
    )


def _add_fencing(
    patch: Patch,
    site: Site,
    node: str,
    first_device_parameters: Mapping[str, str],
) -> None:
    """Add the fencing devices of one node.

    first_device_parameters: extra parameters for the first device, such as a fencing delay.
    """
    names = []
    for number, device in enumerate(site.fencing.get(node, []), 1):
        name = f"fence_{node}" if number == 1 else f"fence_{node}_{number}"
        names.append(name)
        parameters = {**device.parameters, **resuming.parameters_for(device.agent)}
        parameters.update(_timeouts(site, device.agent))
        if device.plug:
            parameters["pcmk_host_map"] = f"{node}:{device.plug}"
        else:
            parameters["pcmk_host_list"] = node
        if number == 1:
            parameters.update(first_device_parameters)
        _add_device(patch, name, device.agent, parameters)
        patch.add(
            "constraints",
            "rsc_location",
            f"{name}_not_on_{node}",
            rsc=name,
            score="-INFINITY",
            node=node,
        )
    if len(names) > 1:
        # A node is off only when all its power supplies are off, so put the devices in one level.
        patch.add(
            "fencing-topology",
            "fencing-level",
            f"fencing_{node}",
            target=node,
            index="1",
            devices=",".join(names),
        )
