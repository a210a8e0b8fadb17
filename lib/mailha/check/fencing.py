# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about fencing: can each node be switched off, and is it the right one?"""

from __future__ import annotations

import shlex
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.check.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.cluster.cib import every, is_zero, property_values
from mailha.cluster.devices import devices, hosts_of_map, shared_addresses, wrong_names

TRIED = "/var/lib/mailha/setup/proved"
"""The devices with which `mailha setup` has switched a node off and on: "NODE ADDRESS PLUG"."""

_DELAYS = ("pcmk_delay_base", "pcmk_delay_max", "delay", "race_delay")


def examine(found: Situation) -> Iterator[Finding]:
    """Yield what is wrong with fencing."""
    yield from _verdict(found)
    yield from _failed_devices(found)
    yield from _names(found)
    yield from _shared_address(found)
    yield from _race(found)
    yield from _without_fencing(found)
    yield from _never_fired(found)


def _verdict(found: Situation) -> Iterator[Finding]:
    """Yield what the guard of a group would refuse a start for, or warn of."""
    verdict = found.fencing
    manual = next((each.value("manual_node") for each in every(found.cib)
                   if each.value("manual_node")), "")
    if verdict.reason and manual:
        yield Finding("manual-changeover", NOTE, f"only '{manual}' may run the mail (manual_node)",
                      "When it dies nothing takes over before an administrator says so.",
                      "give each node a fencing device, if there is any way to switch it off")
    elif verdict.reason:
        yield Finding("fencing", CRITICAL, verdict.reason,
                      "When that node dies no other one may take over, and nobody gets mail.",
                      verdict.remedy)
    elif verdict.warning is not None \
            and "can fence nothing" not in verdict.warning.reason:      # see _names
        yield Finding("fencing", WARNING, verdict.warning.reason,
                      "A node that still runs could count as off, or a dead one as running.",
                      verdict.warning.remedy)


def _failed_devices(found: Situation) -> Iterator[Finding]:
    """Yield the devices that do not run, without those that have just answered this node.

    Pacemaker shows a failure for minutes after its end, and fences with the device all the same.
    """
    answering = {each.device for each in found.power if not each.failure
                 and each.node != found.here}
    for name, device in devices(found.cib).items():
        if name in found.status.failed and not device.is_stopped and name not in answering:
            reason = found.status.failed[name]
            yield Finding(
                "fence-device-failed", WARNING,
                f"the fencing device '{name}' has failed{': ' + reason if reason else ''}",
                "When its node dies it may not be switched off, and then nothing takes over.",
                f"journalctl -t {device.agent} shows why; then: crm_resource --cleanup -r {name}")


def _names(found: Situation) -> Iterator[Finding]:
    """Yield the devices that are for no node, or for two different ones."""
    for warning in wrong_names(found.cib):
        yield Finding("fence-device-name", CRITICAL, warning.reason,
                      "When that node dies it is not switched off, and nothing takes over.",
                      warning.remedy)
    nodes = {each.name.lower() for each in found.cib.nodes()}
    for name, device in devices(found.cib).items():
        if device.node in nodes and device.nodes and device.node not in device.nodes:
            yield Finding(
                "fence-device-name", CRITICAL,
                f"the fencing device '{name}' is for '{device.node}' by node, and for "
                f"'{' '.join(sorted(device.nodes))}' by pcmk_host_list",
                "It refuses to switch off either of them.", "say the same node in both")


def _shared_address(found: Situation) -> Iterator[Finding]:
    """Yield two devices that switch off different nodes by the controller of one machine."""
    for first, second, address in shared_addresses(found.cib):
        yield Finding(
            "fence-address-twice", CRITICAL,
            f"'{first}' and '{second}' switch off different nodes at the same address, {address}",
            "One of them switches off the wrong machine, perhaps the healthy one.",
            "give each device the address of its own node's BMC; 'ipmitool lan print' on a "
            "node shows it")


def _race(found: Situation) -> Iterator[Finding]:
    """Yield that two nodes which lose each other both switch the other one off."""
    known = devices(found.cib)
    if len(found.cib.members()) != 2 or len(known) < 2 or found.votes.device_votes \
            or found.votes.tie_breaker:
        return
    delay = property_values(found.cib, "priority-fencing-delay")
    if any(each and not is_zero(each) for each in delay) or any(
            each.value(name) and not is_zero(each.value(name))
            for each in every(found.cib) if each.identifier in known for name in _DELAYS):
        return
    yield Finding(
        "fence-race", WARNING, "no node has to wait before it switches the other one off",
        "When the network between them fails, both switch each other off at once.",
        f"crm_resource -r {next(iter(known))} --set-parameter pcmk_delay_base "
        "--parameter-value 5s")


def _without_fencing(found: Situation) -> Iterator[Finding]:
    """Yield disks that may be mounted before a lost node has been switched off."""
    for resource in every(found.cib):
        for value in resource.meta("requires"):
            if resource.agent == "ocf:heartbeat:Filesystem" and value in ("nothing", "quorum"):
                yield Finding(
                    "starts-without-fencing", CRITICAL,
                    f"'{resource.identifier}' may start before a lost node is off "
                    f"(requires={value})",
                    "Two nodes mount the same disk, and destroy what is on it.",
                    "take the meta-attribute 'requires' away from it, its group and rsc_defaults")


def _tried(found: Situation) -> set[str]:
    """Return the nodes that setup has switched off by the devices that are configured now."""
    known = devices(found.cib)
    nodes = set()
    for line in found.tried.lower().splitlines():
        node, *tried = line.split()
        wanted = {word for each in every(found.cib) if each.identifier in known
                  and known[each.identifier].may_fence(node)
                  for word in (each.value("ip").lower(),
                               hosts_of_map(each.value("pcmk_host_map").lower()).get(node, ""))}
        if wanted - {""} and wanted <= {"", *tried}:
            nodes.add(node)
    return nodes


def _never_fired(found: Situation) -> Iterator[Finding]:
    """Yield the nodes of which Pacemaker remembers no success; it forgets when all are restarted.

    Not where fencing has a finding already, nor for devices that setup has tried.
    """
    if found.fencing.reason:
        return
    fenced = {each.lower() for each in found.status.fenced} | _tried(found)
    names = [each.name for each in found.cib.members() if each.name.lower() not in fenced]
    if names:
        yield Finding(
            "never-fired", NOTE,
            f"since this cluster was started, {' and '.join(names)} "
            f"{'was' if len(names) == 1 else 'were'} never switched off by it",
            "A BMC with the address or the password of another one is found by a test alone.",
            "at a quiet hour, while the mail is elsewhere: "
            f"stonith_admin --reboot {shlex.quote(names[0])}")
