# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for one DRBD resource. machine.drbd is its state on that machine.

In serving_pair(mirror="mail"), /dev/drbdN is on /dev/dataN/mailha, which fills its volume group.

All that the programs print comes from drbd_records. A state that has no record fails the test.
"""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Interface

import drbd_records
from fake_journal import Journal
from fake_pair import disks
from fake_pair.registry import on, program, script

from mailha.cluster.mirrors import AGENT
from mailha.node.drbd import DISKLESS, STATUS, UP_TO_DATE
from mailha.pair.node import ProgramResult
from mailha.site.model.model import backing_disks
from mailha.steps import drbd
from mailha.steps.corosync import CommonNetwork, NetworkCard

SYNC_TIME = 30.0

DOWN = "down, never synchronised"


@dataclass
class Copy:
    """One node's side of the resource.

    disk: the state in the metadata; "" if there is none; DISKLESS after detach().
    is_suspended: True while the handler runs, on a primary that has lost its peer.
    """

    disk: str = ""
    is_up: bool = False
    is_primary: bool = False
    is_suspended: bool = False


@on("new")
def install(machine):
    machine.drbd = Copy()
    machine.kernel_log = Journal(machine)


@on("serving pair")
def add_mirror(machine, site):
    if not site.mirror:
        return
    paths = []
    for number in range(len(site.volumes)):
        group = f"data{number}"
        disks.add_volume_group(machine, group)
        machine.execute("lvcreate", "--size", f"{disks.SIZE >> 20}m", "--name", "mailha", group)
        paths.append(f"/dev/{group}/mailha")
        machine.disks[paths[-1]].medium.format()
        machine.disks[paths[-1]].medium.end = f"metadata {number} of {machine.name}"
        machine.disks[paths[-1]].medium.metadata = UP_TO_DATE
    nodes = (machine.pair.alice, machine.pair.bob)
    cards = tuple(NetworkCard("eth0", IPv4Interface(f"{node.address}/24")) for node in nodes)
    link = CommonNetwork(cards[0].interface.network, cards)
    text = drbd.render_resource(nodes, link, {"alice": paths, "bob": paths}, "secret")
    machine.write(drbd.FILE, text, 0o600)
    machine.drbd.disk = UP_TO_DATE


def _backing(machine):
    """Return the backing Disk of each DRBD device."""
    paths = backing_disks(machine.read(drbd.FILE) or "").get(machine.name, [])
    return {device: machine.disks[path] for device, path in zip(drbd.devices(len(paths)), paths)}


def _replicate(source):
    """Let the peer's devices show the data of an up-to-date node."""
    peer = source.other
    if source.drbd.disk != UP_TO_DATE or not (source.drbd.is_up and peer.drbd.is_up):
        return
    for device in _backing(source):
        peer.disks[device].medium = source.disks[device].medium
    if peer.drbd.disk not in (UP_TO_DATE, DISKLESS):
        source.clock.after(SYNC_TIME, lambda: _finish_sync(source.drbd, peer.drbd))


def _finish_sync(source, target):
    if source.is_up and target.is_up and target.disk != DISKLESS:
        target.disk = source.disk


def recorded(state, node, command):
    """Return what the real program has answered; see drbd_records.answer()."""
    return ProgramResult(*drbd_records.answer(state, node, command))


def _role(machine):
    is_active = machine.pair.cluster.active == machine.name
    is_primary = machine.drbd.is_primary or (is_active and machine.drbd.disk != "Outdated")
    return "Primary" if is_primary else "Secondary"


def _recorded_state(machine):
    """Return the state and the node of the first record with this machine's roles and disks."""
    own, peer = machine.drbd, machine.other.drbd
    if not own.is_up:
        if not own.disk:
            return "new disks", "bob"
        return drbd_records.find(dstate=own.disk)
    if peer.is_up:
        peer_role, peer_disk = _role(machine.other), peer.disk
    elif _role(machine) == "Primary" and not own.is_suspended:
        peer_role, peer_disk = "Unknown", "Outdated"
    else:
        peer_role, peer_disk = "Unknown", "DUnknown"
    return drbd_records.find(role=f"{_role(machine)}/{peer_role}", dstate=f"{own.disk}/{peer_disk}")


@program("modprobe", "drbd")
def load_module(machine, command):
    return 0


@program("drbdadm", "--version")
def version(machine, command):
    return recorded("new disks", "bob", "drbdadm --version")


@program("uname", "-n")
def host_name(machine, command):
    return machine.name


@script(drbd.LIST_DISKS)
def parse_draft(machine, command):
    return "\n".join(backing_disks(command.stdin)[machine.name])


@program("drbdadm", "sh-resources")
def resources(machine, command):
    return drbd.NAME if machine.files.exists(drbd.FILE) else ""


@program("drbdadm", "sh-minor")
def minors(machine, command):
    return "\n".join(device.removeprefix("/dev/drbd") for device in _backing(machine))


@program("drbdadm", "sh-ll-dev")
def backing_disk(machine, command):
    return _backing(machine)[command.arguments[-1].replace("minor-", "/dev/drbd")].path


@program("drbdadm", "create-md", "--force")
@program("drbdadm", "--", "--force", "wipe-md")
def write_metadata(machine, command):
    if machine.drbd.is_up and machine.drbd.disk != DISKLESS:
        return recorded("in sync", "bob", "drbdadm create-md --force mail")
    state = "Inconsistent" if command.has("create-md") else ""
    for disk in _backing(machine).values():
        disk.medium.metadata = state
        disk.medium.end = state and f"metadata of {disk.path} in {machine.root}"
    if not machine.drbd.is_up:
        machine.drbd.disk = state
    return 0


def detach(machine):
    """Take the disks away from a running DRBD, as it does itself after an I/O error."""
    machine.drbd.disk = DISKLESS
    for device, disk in _backing(machine).items():
        machine.disks[device].parents = []
        disk.medium.metadata = "Outdated"


@program("drbdadm", "attach")
@program("drbdadm", "adjust")
def attach(machine, command):
    for device, disk in _backing(machine).items():
        if not disk.medium.metadata:
            return recorded("disk of standby new", "bob", f"drbdadm {command.arguments[0]} mail")
        assert disk.medium.metadata != UP_TO_DATE, "DRBD could copy from this disk"
        machine.disks[device].parents = [disk]
    machine.drbd.disk = "Inconsistent"
    return _replicate(machine.other)


@on("start", AGENT)
@program("drbdadm", "up")
def up(machine, _):
    if not machine.drbd.disk:
        return recorded("new disks", "bob", "drbdadm up mail")
    machine.drbd.is_up = True
    for device, disk in _backing(machine).items():
        disks.add(machine, device, disk.medium, parents=[disk])
    _replicate(machine.other)
    _replicate(machine)
    return 0


@on("power off")
@on("stop", AGENT)
@program("drbdadm", "down")
def down(machine, _=None):
    machine.drbd.is_up = machine.drbd.is_primary = False
    for path in list(machine.disks):
        if path.startswith("/dev/drbd"):
            del machine.disks[path], machine.files.devices[path]
    return machine.files.exists(drbd.FILE)


@program("drbdadm", "primary")
def promote(machine, command):
    if not machine.drbd.is_up:
        return recorded(DOWN, "bob", "drbdadm primary mail")
    if machine.other.drbd.is_primary:
        return recorded("in sync", "bob", "drbdadm primary mail")
    if machine.drbd.disk != UP_TO_DATE and not command.has("--force"):
        return recorded("connected, never synchronised", "alice", "drbdadm primary mail")
    assert machine.drbd.disk != "Outdated", "the other node would return to a split brain"
    machine.drbd.is_primary, machine.drbd.disk = True, UP_TO_DATE
    return _replicate(machine)


@script(drbd.CLEAR_OUTDATED)
def clear_outdated(machine, command):
    assert machine.drbd.is_up and machine.drbd.disk == "Outdated"
    machine.drbd.disk = "Consistent"


@program("drbdadm", "secondary")
def demote(machine, command):
    machine.drbd.is_primary = False
    return 0 if machine.drbd.is_up else recorded(DOWN, "bob", "drbdadm secondary mail")


@program("drbdadm", "net-options")
@program("drbdsetup", "check-resize")
def require_running(machine, command):
    return 0 if machine.drbd.is_up else recorded(DOWN, "bob", "drbdadm net-options mail")


@program("drbdadm", "status")
@program("drbdadm", "role")
@program("drbdadm", "dstate")
@program("drbdadm", "cstate")
def query(machine, command):
    return recorded(*_recorded_state(machine), f"drbdadm {command.arguments[0]} mail")


@program(*STATUS)
def status(machine, command):
    return recorded(*_recorded_state(machine), drbd_records.STATUS)


@program("drbdadm", "resize")
def resize(machine, command):
    device, nodes = command.arguments[-1].replace("minor-", "/dev/drbd"), (machine, machine.other)
    size = min(_backing(node)[device].size for node in nodes)
    if size > machine.disks[device].size:
        for node in nodes:
            node.disks[device].size = size
        machine.other.drbd.disk = "Inconsistent"
        _replicate(machine)
