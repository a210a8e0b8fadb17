# SPDX-License-Identifier: GPL-2.0-or-later
"""The power cut or the switchover, and Pacemaker's record of it."""

from __future__ import annotations

import re
from datetime import datetime
from typing import NamedTuple

from mailha.cluster import device_parameters, pacemaker, power, probes
from mailha.cluster.cib import Cib, Resource
from mailha.cluster.devices import Device, configured_devices, ways_to_fence
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.catalog import mail_servers, of_resource
from mailha.site.addresses import addresses
from mailha.site.model import mail_service
from mailha.site.model.mail_service import MailService
from mailha.steps.interruptions import Uninterrupted
from mailha.steps.switchover import SwitchOverTo

DISK = "ocf:heartbeat:Filesystem"
OMITTED_AGENTS = (
    "ocf:mailha:address-command",
    "ocf:mailha:clients",
    "ocf:mailha:fencing-guard",
    "ocf:mailha:cyrus-storage",
    "ocf:mailha:config-sync",
    "ocf:mailha:site-mounts",
    "ocf:linbit:drbd",
)
"""Agents that the timeline omits: they take almost no time, or no user waits for them."""
QUERY_TIMEOUT = 5.0
QUERY_OPERATION_HISTORY = ("/usr/sbin/cibadmin", "--query", "--local", "--xpath", "//lrm_rsc_op")


class TimelineEvent(NamedTuple):
    """One step of the timeline.

    begin, end: times in seconds since 1970.
    """

    label: str
    begin: float
    end: float


def find(machine: Machine, cib: Cib) -> tuple[MailService, str]:
    """Return the running mail service, and its active node.

    If there are several mail servers, use the last one, because it starts after the others.
    Raises errors.Failed if no mail server is running.
    """
    places = probes.status_after_probes(machine, QUERY_TIMEOUT).places
    for server in reversed(mail_servers(cib)):
        mail, nodes = mail_service.find(cib, server.identifier), places.get(server.identifier)
        if mail and nodes:
            return mail, min(nodes)
    raise errors.Failed(
        "no mail server is running in this cluster", remedy="'mailha check' shows why"
    )


def cutting_devices(cib: Cib, node: str) -> list[Device]:
    """Return the devices of the first level that the drill can call. Raises errors.Failed."""
    member = next(candidate for candidate in cib.members() if candidate.name == node)
    for level in ways_to_fence(cib, member, configured_devices(cib, member)):
        usable = [device for device in level if not device.why_unproven]
        if usable and all(map(power.can_be_called, usable)):
            return usable
    raise errors.Failed(
        f"none of the fencing devices for {node} can be used in a drill",
        remedy="use --switchover; 'mailha check' shows more about fencing",
    )


def cut_power(machine: Machine, cib: Cib, node: str) -> None:
    """Simulate a dead power supply: power a node off with its fencing devices, bypassing Pacemaker.

    Pacemaker then detects that the node is lost and fences it. Raises errors.Failed.
    """
    usable = cutting_devices(cib, node)
    for device in usable:  # so that no error leaves the node with half of its power supplies
        device_parameters.read(machine, cib, device.name)
    for device in usable:
        power.power_off(machine, cib, device, node)


def move(machine: Machine, mail: MailService, target: str) -> None:
    """Switch over, and move back if the group does not start. Raises errors.Failed."""
    with Uninterrupted():
        SwitchOverTo(machine, mail, target).apply()


def has_moved(machine: Machine, mail: MailService, old_node: str) -> bool:
    """Return True if all members have moved to another node, except disabled or failed ones."""
    try:
        status = pacemaker.status(machine, QUERY_TIMEOUT)
    except errors.MailhaError:
        return False
    for member in mail.members:
        places = status.places.get(member.identifier, set())
        stays_down = member.is_stopped or member.identifier in status.failed
        if old_node in places or not places and not stays_down:
            return False
    return True


def serves_since(machine: Machine, mail: MailService, node: str) -> float | None:
    """Return when the mail started on a node: 0 if that is unknown, None if it does not run."""
    try:
        status = pacemaker.status(machine, QUERY_TIMEOUT)
    except errors.MailhaError:
        return None
    if mail.node(status) != node or mail.is_changing(status):
        return None
    return mail.since(status) or 0.0


def events(machine: Machine, mail: MailService, old_node: str, since: float) -> list[TimelineEvent]:
    """Return Pacemaker's steps since a given time. Pacemaker records times in whole seconds.

    The steps are the detection of the dead node, fencing, and each start. Raises errors.Failed.
    """
    steps = _fencing_events(machine, old_node, since) + _start_events(machine, mail, since)
    return sorted(steps, key=lambda step: step.end)


def _fencing_events(machine: Machine, old_node: str, since: float) -> list[TimelineEvent]:
    lost_at = _time_of_loss(machine, old_node, since)
    steps = [TimelineEvent(f"{old_node} found dead", since, lost_at)] if lost_at else []
    # Without --verbose, Pacemaker 2.1.5 shows only the oldest success.
    history = pacemaker.query_xml(
        machine,
        ("/usr/sbin/stonith_admin", "--history", old_node, "--output-as=xml", "--verbose"),
        QUERY_TIMEOUT,
    )
    for fencing in history.iter("fence_event"):
        completed = _parse_time(fencing.get("completed", ""))
        if completed >= since and fencing.get("status") == "success":
            steps.append(TimelineEvent(f"{old_node} fenced", lost_at or since, completed))
    return steps


def _start_events(machine: Machine, mail: MailService, since: float) -> list[TimelineEvent]:
    shown = {member.identifier: member for member in mail.members if _label(member)}
    history = pacemaker.query_xml(machine, QUERY_OPERATION_HISTORY, QUERY_TIMEOUT)
    steps = []
    for operation in history.iter("lrm_rsc_op"):
        name, _, rest = operation.get("operation_key", "").rpartition("_start_")
        begin = float(operation.get("last-rc-change", "0"))
        if name in shown and rest and begin >= int(since) and operation.get("rc-code") == "0":
            seconds = int(operation.get("exec-time", "0")) / 1000
            # last-rc-change is when the start began, but for a systemd unit it is when it ended.
            end = begin if shown[name].standard == "systemd" else begin + seconds
            steps.append(TimelineEvent(_label(shown[name]), end - seconds, end))
    return steps


def _time_of_loss(machine: Machine, node: str, since: float) -> float:
    """Return when this node detected the loss of another node, 0 if the journal has no entry."""
    options = ["--quiet", "--no-pager", "--output=short-unix", f"--since=@{int(since)}"]
    try:
        journal = machine.children.run(
            ["journalctl", *options, "--unit=pacemaker"], timeout=QUERY_TIMEOUT
        )
    except errors.MailhaError:
        return 0.0
    for line in journal.stdout.decode("utf-8", "replace").splitlines():
        if f"Node {node} state is now lost" in line:
            return float(line.split()[0])
    return 0.0


def _label(resource: Resource) -> str:
    """Return the label of a resource in the timeline, or "" if the resource is omitted."""
    if resource.agent in OMITTED_AGENTS:
        return ""
    if resource.agent == DISK:
        is_bind_mount = "bind" in resource.value("options").split(",")
        return "" if is_bind_mount else f"disk {resource.value('device')}"
    if addresses.is_address(resource):
        return f"address {addresses.ip_of(resource)}"
    product = of_resource(resource)
    return product.name if product else resource.identifier


def _parse_time(text: str) -> float:
    """Parse a time as Pacemaker writes it ("2026-12-21 05:50:00 +01:00"); 0 if it is invalid."""
    try:
        plain = re.sub(r" ([+-])", r"\1", text).replace("Z", "+00:00")
        return datetime.fromisoformat(plain).timestamp()
    except ValueError:
        return 0.0
