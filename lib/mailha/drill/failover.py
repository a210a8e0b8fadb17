# SPDX-License-Identifier: GPL-2.0-or-later
"""The power cut or the move, and what Pacemaker wrote down of it."""

from __future__ import annotations

import re
from datetime import datetime
from typing import NamedTuple

from mailha.cluster import pacemaker, power
from mailha.cluster.cib import Cib, Resource, every
from mailha.cluster.constraints import on_same_node
from mailha.cluster.devices import configured_devices, ways_to_fence
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.catalog import mail_servers, of_resource

ADDRESS, DISK = "ocf:heartbeat:IPaddr2", "ocf:heartbeat:Filesystem"
WITHIN = ("ocf:mailha:fencing-guard", "ocf:mailha:cyrus-storage", "ocf:mailha:config-sync",
          "ocf:mailha:site-mounts", "ocf:linbit:drbd")
"""What takes next to no time, or what no user waits for."""
QUESTION = 5.0
HISTORY = ("/usr/sbin/cibadmin", "--query", "--local", "--xpath", "//lrm_rsc_op")


class Event(NamedTuple):
    """Something that took from one moment to another, in seconds since 1970."""

    what: str
    begin: float
    end: float


class MovingGroup(NamedTuple):
    """What moves together. name: of the group, or of the resource. address: for its clients."""

    name: str
    members: list[Resource]
    node: str
    address: str


def find(machine: Machine, cib: Cib) -> MovingGroup:
    """Return the group of the mail server; of several the last, which waits for the others.

    Raises errors.Failed if none runs.
    """
    places = pacemaker.status(machine, QUESTION).places
    found = None
    for name in (server.identifier for server in mail_servers(cib)):
        where = places.get(name)
        if where:
            near = on_same_node(cib, name)
            # DRBD runs on both nodes, and is back on the old one before the mail serves.
            members = [each for each in every(cib) if each.identifier in near
                       and not each.is_cloned]
            address = next((each.value("ip") for each in members if each.agent == ADDRESS), "")
            top = next(each.containers for each in members if each.identifier == name)
            found = MovingGroup(top[0] if top else name, members, sorted(where)[0], address)
    if found is None:
        raise errors.Failed("no mail server runs in this cluster",
                            remedy="'mailha check' says why")
    return found


def cut_power(machine: Machine, cib: Cib, node: str) -> None:
    """Let fencing devices switch a node off behind Pacemaker's back, as a dead power supply does.

    Pacemaker finds the node lost, fences it and lets it start again. Raises errors.Failed.
    """
    member = next(each for each in cib.members() if each.name == node)
    for way in ways_to_fence(cib, member, configured_devices(cib, member)):
        real = [device for device in way if not device.flaw]
        if real and all(map(power.can_be_called, real)):
            break
    else:
        raise errors.Failed(f"no fencing device of {node} can be called by a drill",
                            remedy="use --move; 'mailha check' says more about fencing")
    for device in real:
        power.switch_off(machine, cib, device, node)


def move(machine: Machine, group: MovingGroup, to: str) -> None:
    """Move the group as an administrator does. Raises errors.Failed.

    release() has to follow; the constraint ends by itself if that never comes.
    """
    machine.children.run(["crm_resource", "--resource", group.name, "--move", "--node", to,
                          "--lifetime", "PT10M"], timeout=30.0)


def release(machine: Machine, group: MovingGroup) -> None:
    """Take the constraint of move() away. Raises errors.Failed.

    As long as it is there the group goes back to that node after a failure, as soon as it can: a
    second outage.
    """
    machine.children.run(["crm_resource", "--resource", group.name, "--clear"], timeout=30.0)


def is_over(machine: Machine, group: MovingGroup) -> bool:
    """Tell whether all members run on another node than before."""
    try:
        places = pacemaker.status(machine, QUESTION).places
    except errors.MailhaError:
        return False
    return all(places.get(each.identifier) and group.node not in places[each.identifier]
               for each in group.members)


def events(machine: Machine, group: MovingGroup, since: float) -> list[Event]:
    """Return what Pacemaker did since a moment, as it notes it, in whole seconds.

    That is when it found the node dead, fencing, and each start. Raises errors.Failed.
    """
    missed = _missed(machine, group.node, since)
    found = [Event(f"{group.node} found dead", since, missed)] if missed else []
    # Without --verbose, Pacemaker 2.1.5 shows only the oldest success.
    seen = pacemaker.ask_xml(machine, ("/usr/sbin/stonith_admin", "--history", group.node,
                                       "--output-as=xml", "--verbose"), QUESTION)
    for fencing in seen.iter("fence_event"):
        completed = _moment(fencing.get("completed", ""))
        if completed >= since and fencing.get("status") == "success":
            found.append(Event(f"{group.node} fenced", missed or since, completed))
    units = {each.identifier for each in group.members if each.agent.startswith("systemd:")}
    names = {each.identifier: what for each in group.members for what in [_in_words(each)] if what}
    for operation in pacemaker.ask_xml(machine, HISTORY, QUESTION).iter("lrm_rsc_op"):
        resource, _, rest = operation.get("operation_key", "").rpartition("_start_")
        begin = float(operation.get("last-rc-change", "0"))
        if resource in names and rest and begin >= int(since) and operation.get("rc-code") == "0":
            seconds = int(operation.get("exec-time", "0")) / 1000
            # Of a unit of systemd the moment is that of its end.
            end = begin if resource in units else begin + seconds
            found.append(Event(names[resource], end - seconds, end))
    return sorted(found, key=lambda each: each.end)


def _missed(machine: Machine, node: str, since: float) -> float:
    """Return when this node has found another one lost, 0 if the journal does not say it."""
    try:
        said = machine.children.run(
            ["journalctl", "--quiet", "--no-pager", "--output=short-unix", f"--since=@{int(since)}",
             "--unit=pacemaker"], timeout=QUESTION).stdout.decode("utf-8", "replace")
    except errors.MailhaError:
        return 0.0
    return next((float(line.split()[0]) for line in said.splitlines()
                 if f"Node {node} state is now lost" in line), 0.0)


def _in_words(resource: Resource) -> str:
    """Return what a resource is for people, "" for what only the cluster cares about."""
    if resource.agent in WITHIN:
        return ""
    if resource.agent == DISK:
        bound = "bind" in resource.value("options").split(",")
        return "" if bound else f"disk {resource.value('device')}"
    if resource.agent == ADDRESS:
        return f"address {resource.value('ip')}"
    runs = of_resource(resource)
    return runs.name if runs else resource.identifier


def _moment(text: str) -> float:
    """Return a moment as Pacemaker writes it ("2026-12-21 05:50:00 +01:00"), 0 for none."""
    try:
        plain = re.sub(r" ([+-])", r"\1", text).replace("Z", "+00:00")
        return datetime.fromisoformat(plain).timestamp()
    except ValueError:
        return 0.0
