# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for one DRBD resource. machine.drbd is its state on that machine.

In serving_pair(mirror="mail"), /dev/drbdN is on /dev/dataN/mailha, which fills its volume group.
"""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Interface

from fake_pair import disks
from fake_pair.registry import failure, on, program, script

from mailha.cluster.mirrors import AGENT
from mailha.node.drbd import STATUS, UP_TO_DATE
from mailha.site.model import backing_disks
from mailha.steps import drbd
from mailha.steps.corosync import CommonNetwork, NetworkCard

SYNC_TIME = 30.0

NOT_RUNNING = failure(10, f"{drbd.NAME}: No such resource")


@dataclass
class Copy:
    """disk: the state in the metadata; "" if there is none."""

    disk: str = ""
    is_up: bool = False
    is_primary: bool = False


@on("new")
def install(machine):
    machine.drbd = Copy()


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
    if peer.drbd.disk != UP_TO_DATE:
        source.clock.after(SYNC_TIME, lambda: _finish_sync(source.drbd, peer.drbd))


def _finish_sync(source, target):
    if source.is_up and target.is_up:
        target.disk = source.disk


@program("modprobe", "drbd")
@program("drbdadm", "--version")
def version(machine, command):
    return "DRBD_KERNEL_VERSION_CODE=0x09020c\n"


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
    if machine.drbd.is_up:
        return failure(20, "Device '0' is configured!")
    machine.drbd.disk = "Inconsistent" if command.has("create-md") else ""
    return 0


@on("start", AGENT)
@program("drbdadm", "up")
def up(machine, _):
    if not machine.drbd.disk:
        return failure(1, "No valid meta data found")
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
        return NOT_RUNNING
    if machine.other.drbd.is_primary:
        return failure(11, "Multiple primaries not allowed by config")
    if machine.drbd.disk != UP_TO_DATE and not command.has("--force"):
        return failure(17, "Need access to UpToDate data")
    machine.drbd.is_primary, machine.drbd.disk = True, UP_TO_DATE
    return _replicate(machine)


@program("drbdadm", "secondary")
def demote(machine, command):
    machine.drbd.is_primary = False
    return 0 if machine.drbd.is_up else NOT_RUNNING


@program("drbdadm", "role")
def role(machine, command):
    if not machine.drbd.is_up:
        return NOT_RUNNING
    is_primary = machine.drbd.is_primary or machine.pair.cluster.active == machine.name
    return "Primary" if is_primary else "Secondary"


@program("drbdadm", "dstate")
def disk_state(machine, command):
    return machine.drbd.disk


@program("drbdadm", "cstate")
def connection_state(machine, command):
    return "Connected" if machine.other.drbd.is_up else "Connecting"


@program("drbdadm", "net-options")
@program("drbdsetup", "check-resize")
def require_running(machine, command):
    return 0 if machine.drbd.is_up else NOT_RUNNING


@program(*STATUS)
@program("drbdadm", "status")
def status(machine, command):
    own, peer = machine.drbd, machine.other.drbd
    if not own.is_up:
        return NOT_RUNNING
    text = f"{drbd.NAME} role:{role(machine, command)}\n  disk:{own.disk}\n"
    if not peer.is_up:
        return f"{text}  peer connection:Connecting\n"
    text += f"  peer role:{role(machine.other, command)}\n    peer-disk:{peer.disk}"
    return text if own.disk == peer.disk else f"{text} done:50.00"


@program("drbdadm", "resize")
def resize(machine, command):
    device, nodes = command.arguments[-1].replace("minor-", "/dev/drbd"), (machine, machine.other)
    size = min(_backing(node)[device].size for node in nodes)
    if size > machine.disks[device].size:
        for node in nodes:
            node.disks[device].size = size
        machine.other.drbd.disk = "Inconsistent"
        _replicate(machine)
