# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about fencing: each node needs a device that powers off that node and no other."""

from __future__ import annotations

import shlex
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.cluster import fence_race, resuming
from mailha.cluster.cib import all_resources
from mailha.cluster.device_parameters import TARGETS, fence_resources, unknown_error, unknown_names
from mailha.cluster.devices import (devices, hosts_of_map, shared_addresses, skips_fencing,
                                    unknown_node_warnings, unknown_target_warnings)
from mailha.cluster.fence_agents import BMC_DEVICE
from mailha.cluster.stonith import fencing_disabled
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield findings about fencing."""
    yield from _fencing_guard_verdict(situation)
    yield from _failed_devices(situation)
    yield from _unknown_values(situation)
    yield from _wrong_node_names(situation)
    yield from _bmcs_for_any_node(situation)
    yield from _shared_address(situation)
    yield from _fence_race(situation)
    yield from _without_fencing(situation)
    yield from _never_fenced(situation)


def _fencing_guard_verdict(situation: Situation) -> Iterator[Finding]:
    """Yield the problem that would make fencing-guard refuse a start or log a warning."""
    verdict = situation.fencing
    manual_node = next((resource.value("manual_node") for resource in all_resources(situation.cib)
                        if resource.value("manual_node")), "")
    if verdict.reason and manual_node:
        yield Finding(catalog.MANUAL_CHANGEOVER, NOTE,
                      f"only '{manual_node}' is allowed to run the mail service (manual_node)",
                      "If it fails, no node takes over until an administrator intervenes.",
                      "give each node a fencing device, if there is any way to power it off")
    elif verdict.reason:
        yield Finding(catalog.FENCING_BROKEN, CRITICAL, verdict.reason,
                      "If that node fails, no other node can take over, and users get no mail.",
                      verdict.remedy)
    elif verdict.warning is not None and not _has_own_rule(situation, verdict.warning.reason):
        yield Finding(catalog.FENCING_UNRELIABLE, WARNING, verdict.warning.reason,
                      "A running node could be treated as off, or a dead node as running.",
                      verdict.warning.remedy)


def _has_own_rule(situation: Situation, reason: str) -> bool:
    """Return True if _wrong_node_names() or _unknown_values() reports a warning of the guard."""
    warnings = [*unknown_node_warnings(situation.cib), *unknown_target_warnings(situation.cib)]
    return reason in [warning.reason for warning in warnings]


def _unknown_values(situation: Situation) -> Iterator[Finding]:
    """Yield the devices that the other rules cannot judge, because a value is unknown."""
    for resource in fence_resources(situation.cib):
        names = unknown_names(situation.cib, resource)
        if names:
            error = unknown_error(resource, names)
            yield Finding(catalog.FENCE_UNKNOWN, WARNING, error.reason,
                          "A wrong value would show only when a node must be fenced.", error.remedy)


def find_unusable_secrets(situation: Situation) -> Iterator[Finding]:
    """Yield the nodes that lack a secret of a device with which they would fence another node.

    Pacemaker may not have noticed: its fencer keeps a secret that it has once read.
    """
    configured = devices(situation.cib)
    for node, facts in situation.facts.items():
        peers = [member.name for member in situation.cib.members() if member.name != node]
        for name, reason in facts.fence_secrets.items():
            if name in configured and any(map(configured[name].may_fence, peers)):
                yield Finding(
                    catalog.FENCE_SECRET, WARNING, f"{node} cannot fence with '{name}': {reason}",
                    "Pacemaker refuses the device there, at the latest after its next restart. "
                    f"Then {node} may be unable to take over.",
                    "run 'cibsecret sync' on a node that has the secret, or 'cibsecret set'", node)


def _failed_devices(situation: Situation) -> Iterator[Finding]:
    """Yield the failed devices, except those that have just answered this node.

    Pacemaker shows a failure for minutes after the device has recovered, and uses the device all
    the same. A device that answers now is therefore no problem.
    """
    answering = {reading.device for reading in situation.power if not reading.failure
                 and reading.node != situation.here}
    for name, device in devices(situation.cib).items():
        if name in situation.status.failed and not device.is_stopped and name not in answering:
            reason = situation.status.failed[name]
            yield Finding(
                catalog.FENCE_DEVICE_FAILED, WARNING,
                f"the fencing device '{name}' has failed{': ' + reason if reason else ''}",
                "If its node fails, fencing may fail, and then no node takes over.",
                f"journalctl -t {device.agent} shows why; then: crm_resource --cleanup -r {name}")


def _wrong_node_names(situation: Situation) -> Iterator[Finding]:
    """Yield the devices that are configured for no node, or for two different nodes."""
    for warning in unknown_node_warnings(situation.cib):
        yield Finding(catalog.FENCE_DEVICE_NAME, CRITICAL, warning.reason,
                      "If that node fails, it is not fenced, and no node takes over.",
                      warning.remedy)
    nodes = {node.name.lower() for node in situation.cib.nodes()}
    for name, device in devices(situation.cib).items():
        if device.node in nodes and device.nodes and device.node not in device.nodes:
            yield Finding(
                catalog.FENCE_DEVICE_NAME, CRITICAL,
                f"the fencing device '{name}' has node set to '{device.node}', but "
                f"pcmk_host_list set to '{' '.join(sorted(device.nodes))}'",
                "It refuses to power off either node.", "set both parameters to the same node")


def _bmcs_for_any_node(situation: Situation) -> Iterator[Finding]:
    """Yield the BMCs that no setting ties to a node. The agents of cluster-glue name their node."""
    configured = devices(situation.cib)
    for resource in fence_resources(situation.cib):
        device = configured.get(resource.identifier)
        if device is None or device.method.kind != BMC_DEVICE or not device.names_no_node:
            continue
        is_unknown = any(map(resource.is_uncertain, TARGETS))
        if is_unknown or resource.value("port_as_ip") or not device.agent.startswith("fence_"):
            continue
        remedy = (f"crm_resource -r {shlex.quote(device.name)} --set-parameter pcmk_host_list "
                  "--parameter-value NODE")
        if resource.value("pcmk_host_check"):
            remedy += "; and delete its parameter pcmk_host_check"
        yield Finding(
            catalog.FENCING_UNRELIABLE, WARNING,
            f"the fencing device '{device.name}' does not say which node its BMC belongs to",
            "Pacemaker may power off that node in place of another, which then counts as fenced.",
            remedy)


def _shared_address(situation: Situation) -> Iterator[Finding]:
    """Yield each pair of devices that use the same BMC to fence different nodes."""
    shared: set[tuple[str, str, str]] = set()
    for member in situation.cib.members():
        shared.update(shared_addresses(situation.cib.on(member.name), situation.hidden_addresses))
    for first, second, address in sorted(shared):
        yield Finding(
            catalog.FENCE_ADDRESS_TWICE, CRITICAL,
            f"'{first}' and '{second}' fence different nodes through the same address, {address}",
            "One of them powers off the wrong machine, perhaps the healthy one.",
            "give each device the address of its own node's BMC; 'ipmitool lan print' on a "
            "node shows it")


def _fence_race(situation: Situation) -> Iterator[Finding]:
    """Yield a finding if two nodes that lose contact would fence each other at the same time."""
    is_disabled = fencing_disabled(situation.cib)[0]
    race = None if is_disabled else fence_race.find(situation.cib, situation.votes)
    if race is None:
        return
    commands = [f"crm_resource -r {shlex.quote(device)} --set-parameter {race.parameter} "
                f"--parameter-value {race.seconds}s" for device in race.devices]
    yield Finding(
        catalog.FENCE_RACE, WARNING, "no fencing delay gives one node a head start",
        "If the network between the nodes fails, they power each other off at the same time.",
        "; ".join(commands))


def _without_fencing(situation: Situation) -> Iterator[Finding]:
    """Yield the disks that may be mounted before a lost node is fenced."""
    for resource in all_resources(situation.cib):
        for value in resource.meta("requires"):
            if resource.agent == "ocf:heartbeat:Filesystem" and skips_fencing(value):
                yield Finding(
                    catalog.STARTS_WITHOUT_FENCING, CRITICAL,
                    f"'{resource.identifier}' may start before a lost node is fenced "
                    f"(requires={value})",
                    "Two nodes can mount the same disk and destroy its data.",
                    "remove the 'requires' meta-attribute from the resource, its group and "
                    "rsc_defaults")


def _tested_nodes(situation: Situation) -> set[str]:
    """Return the nodes that setup has fenced with the devices that are configured now."""
    configured = devices(situation.cib)
    nodes = set()
    for line in situation.tested_devices.lower().splitlines():
        node, *tested_words = line.split()
        required: set[str] = set()
        for resource in all_resources(situation.cib):
            name = resource.identifier
            if name in configured and configured[name].may_fence(node):
                address = situation.hidden_addresses.get(name, {}).get("ip", resource.value("ip"))
                plugs = hosts_of_map(resource.value("pcmk_host_map").lower())
                required.update((address.lower(), plugs.get(node, "")))
        if required - {""} and required <= {"", *tested_words}:
            nodes.add(node)
    return nodes


def _never_fenced(situation: Situation) -> Iterator[Finding]:
    """Yield the nodes for which Pacemaker's history shows no successful fencing.

    The history is lost when all nodes restart, so a node that setup has fenced with the current
    devices also counts as fenced. Nothing is reported if fencing cannot work anyway.
    """
    if situation.fencing.reason:
        return
    fenced = {node.lower() for node in situation.status.fenced} | _tested_nodes(situation)
    names = [node.name for node in situation.cib.members() if node.name.lower() not in fenced]
    if names:
        afterwards = "; then power it on" if resuming.stays_off(situation.cib, names[0]) else ""
        yield Finding(
            catalog.NEVER_FIRED, NOTE,
            f"{' and '.join(names)} {'has' if len(names) == 1 else 'have'} not been fenced since "
            "this cluster was started",
            "Only a test reveals that a device uses the address or password of the wrong BMC.",
            "at a quiet time, while the mail service is running on another node: "
            f"stonith_admin --reboot {shlex.quote(names[0])}{afterwards}")
