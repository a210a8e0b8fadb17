# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for the copy to the mail disk. `mount` makes its target a link to the disk's files."""

from __future__ import annotations

import os
import shutil

from fake_pair import disks
from fake_pair.registry import failure, on, program, remote, run_unchanged, script

from mailha.pair.paths import BACKUP_SUFFIX
from mailha.tasks.setup.steps import data, transfer

run_unchanged("data.label_parents", "originals.with_mounts", "source_mounts.aliases")
run_unchanged("disk_parents.close", "disk_parents.find")


@on("new")
def have_no_mounts(machine):
    machine.linked_disks = {}


@program("mount")
def mount(machine, command):
    device, place = command.arguments[-2:]
    if device in machine.disks:
        assert not (machine.other.is_up and disks.mount_points(machine.other, device)), (
            f"both nodes mount {device}"
        )
        machine.path(place).rmdir()
        machine.path(place).symlink_to(machine.disks[device].medium.files)
        machine.linked_disks[place] = device
    machine.mount(place, source=device)


@program("umount")
def unmount(machine, command):
    place = command.arguments[-1]
    if machine.execute("mountpoint", "-q", place).code:
        return failure(32, f"umount: {place}: not mounted")
    _unlink(machine, place)
    return machine.unmount(place)


@on("power off")
def lose_mounts(machine):
    for place in list(machine.linked_disks):
        _unlink(machine, place)


def _unlink(machine, place):
    if machine.linked_disks.pop(place, None):
        machine.path(place).unlink()
        machine.path(place).mkdir()


@program("findmnt", "--noheadings", "--source")
def find_mounts(machine, command):
    return "\n".join(disks.mount_points(machine, command.arguments[-1])) or 1


@program("mountpoint", "-d")
@program("mountpoint", "-x")
def device_number(machine, command):
    path = command.arguments[-1]
    return machine.files.devices.get(machine.linked_disks.get(path, path), 1)


@remote("data.list_disk")
def list_disk(machine, device, place, directories):
    return machine.files.names(place)


@program("date", "+%s")
@program("date", "+.%FT%T")
def now(machine, command):
    return f"{machine.clock.wall():.0f}"


@program("du", "--total")
def total_size(machine, command):
    return "1\ttotal\n"


@program("df", "--output=iused,source")
def used_inodes(machine, command):
    return "IUsed Filesystem\n61234 /dev/vda1\n"


@program("df", "--output=used")
def used_space(machine, command):
    return "Used\n1\n"


@program("df", "--output=avail,target")
def free_space(machine, command):
    return "Avail Mounted on\n" + "".join(f"1000 {place}\n" for place in command.operands)


@program("stat", "-c", "%i-%.9W")
def identify(machine, command):
    return str(machine.path(command.arguments[-1]).stat().st_ino)


@program("ionice", "-c", "3")
def ionice(machine, command):
    return machine.execute(*command.arguments[2:])


@program(*data.RSYNC)
def mirror(machine, command):
    original, copy = map(machine.path, command.arguments[-2:])
    if not original.is_dir():
        return failure(23, "rsync: change_dir failed: No such file or directory")
    shutil.rmtree(copy)
    shutil.copytree(original, copy, symlinks=True)
    return 0


@script(data.COPY_SELECTED)
@program("rsync", "-r", "--existing")
def leave_to_mirror(machine, command):
    """Do nothing: mirror() replaces every file, whatever its size and time."""


@program("find")
def delete_found(machine, command):
    top = command.arguments[0]
    if command.has("-newerct") and command.has("-delete"):
        return leave_to_mirror(machine, command)
    if command.arguments[1:] == ["-name", command.value("-name"), "-delete"]:
        for path in list(machine.path(top).rglob(command.value("-name"))):
            path.unlink()
        return 0
    if command.arguments[-5:] == ["-exec", "rm", "-rf", "{}", "+"]:
        others = set(machine.files.names(top)).difference(command.values("-name"))
        return machine.execute("rm", "-rf", *(f"{top}/{name}" for name in others))
    return NotImplemented


@program("test")
def is_bind_mount(machine, command):
    if not command.has("-ef"):
        return NotImplemented
    return machine.execute("mountpoint", "-q", command.arguments[-1]).code == 0


@program("unshare", "--mount", "--propagation=private")
def unshare(machine, command):
    return machine.execute(*command.arguments[2:])


@script(data.FIRST_LINE)
def first_extra_file(machine, command):
    copy, original = map(machine.files.names, command.arguments[-2:])
    return min(set(copy).difference(original), default="")


@script(transfer.EMPTY_QUEUES)
def empty_queues(machine, command):
    place, *patterns = command.arguments
    for pattern in patterns:
        machine.execute("rm", "-f", *machine.glob(f"{place}{pattern}/*"))


@remote("holders.find")
@remote("homes.read_homes")
@remote("source_mounts.describe")
def find_nothing(machine, **arguments):
    return []


@remote("originals.set_aside")
def set_aside(machine, directories, kept=()):
    renamed = list(filter(machine.files.names, directories))
    for directory in renamed:
        os.rename(machine.path(directory), machine.path(directory + BACKUP_SUFFIX))
        machine.path(directory).mkdir()
    return renamed
