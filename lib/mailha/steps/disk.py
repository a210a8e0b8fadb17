# SPDX-License-Identifier: GPL-2.0-or-later
"""The disks for the mail: what there is, what is on it, and a new file system.

Before the last question is answered a disk is only read.
"""

from __future__ import annotations

import json
import shlex
from typing import Any, Collection, Iterator, Sequence

from mailha.common import errors
from mailha.site.node import TIMEOUT, SiteNode
from mailha.steps import blocks
from mailha.steps.data import MOVED

LABEL = "mailha"
"""The label of a file system that setup has made: the next call goes on with it."""

VOLUME = "mailha"
"""The name of the logical volume that setup makes in a volume group."""

PLACE = "/run/mailha-setup"
"""Where a disk is mounted while setup looks at it."""

FORMAT = 600.0
"""Seconds for making a file system on a large and slow disk."""

LOOK = 30.0
"""Seconds for which a disk without a known signature is read while the administrator waits."""

SMALLEST = 100 << 20
"""Bytes of a partition that is proposed: smaller ones are for booting."""


def shared(hosts: Sequence[SiteNode]) -> dict[str, str]:
    """Return the disks that all machines see, by their serial numbers, and that none uses.

    Each by a name that all machines have for it, with its size: /dev/sdb may be /dev/sdc there.
    """
    seen = []
    for host in hosts:
        said = host.ask("lsblk --json --paths --output NAME,KNAME,TYPE,WWN,SERIAL,MOUNTPOINT,SIZE")
        links = _links(host)
        free = {}
        for each in json.loads(said).get("blockdevices", []) if said else []:
            mark = each.get("wwn") or each.get("serial")
            if mark and not _in_use(each):
                # Of several ways to one disk only the device that unites them can be used.
                device = next((way for way in each.get("children", []) if way["type"] == "mpath"),
                              each)
                free[mark] = (device["size"], {*links.get(device["kname"], ())})
                if device is not each:
                    free[mark][1].add(device["name"])
        seen.append(free)
    found = {}
    for mark, (size, names) in seen[0].items():
        common = names.intersection(*(each.get(mark, ("", ()))[1] for each in seen[1:]))
        if common:
            found[min(common, key=lambda name: (len(name), name))] = size
    return found


def free(host: SiteNode, shared: Collection[str] = ()) -> dict[str, str]:
    """Return the disks, partitions and volume groups of a machine with room, largest first.

    Each with what it is. shared: disks that both machines see. That is a proposal: content() looks.
    """
    said = host.ask("lsblk --json --bytes --paths "
                    "--output NAME,KNAME,TYPE,FSTYPE,MOUNTPOINT,SIZE,RO")
    both = host.ask("\n".join(f"readlink -f {shlex.quote(name)}" for name in shared)).splitlines()
    links = _links(host)
    found = []
    for each in _leaves(json.loads(said).get("blockdevices", []) if said else []):
        if each["type"] not in ("loop", "rom") and not each["fstype"] and not each["mountpoint"] \
                and int(each["size"]) >= SMALLEST and str(each["ro"]).lower() in ("0", "false") \
                and each["kname"] not in both and not each["name"].startswith("/dev/zram"):
            # After a restart /dev/sdb may be another disk.
            names = links.get(each["kname"], []) if each["type"] in ("disk", "part") else []
            kind = {"disk": "disk", "part": "partition", "lvm": "volume"}.get(each["type"], "RAID")
            found.append((int(each["size"]), min(names, key=len, default=each["name"]),
                          f"{kind} {each['name']}"))
    # A container is shown the disks of its host, and has none of them.
    there = host.ask("\n".join(f"[ ! -b {shlex.quote(name)} ] || echo {shlex.quote(name)}"
                               for _, name, _ in found)).splitlines()
    found = [each for each in found if each[1] in there]
    groups = [(room, name, "free in this volume group, in which setup makes a volume")
              for name, room in volume_groups(host).items() if room >= SMALLEST]
    return {name: f"{size / (1 << 30):.1f} GiB, {kind}"
            for size, name, kind in [*sorted(found, key=lambda each: -each[0]), *groups]}


def volume_groups(host: SiteNode) -> dict[str, int]:
    """Return the volume groups of a machine, each with its free bytes."""
    lines = host.ask("vgs --noheadings --nosuffix --units b --options vg_name,vg_free 2>/dev/null")
    return {name: int(room) for name, room in map(str.split, lines.splitlines())}


def _leaves(devices: Sequence[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Return the devices in which there is no other one."""
    for each in devices:
        if each.get("children"):
            yield from _leaves(each["children"])
        else:
            yield each


def _links(host: SiteNode) -> dict[str, list[str]]:
    """Return the names in /dev/disk/by-id of each device, which stay after a restart."""
    found: dict[str, list[str]] = {}
    for line in host.ask("cd /dev/disk/by-id && for each in *; do "
                         "echo $PWD/$each $(readlink -f $each); done").splitlines():
        link, name = line.split()
        found.setdefault(name, []).append(link)
    return found


def _in_use(device: dict[str, object]) -> bool:
    children = device.get("children")
    return bool(device.get("mountpoint")) or isinstance(children, list) \
        and any(_in_use(each) for each in children)


def device(answer: str) -> str:
    """Return the disk that an answer names: it may be a volume that is not made yet."""
    return answer if answer.startswith("/") else f"/dev/{answer.partition(':')[0]}/{VOLUME}"


def exists(host: SiteNode, disk: str) -> bool:
    """Tell whether a machine has a disk."""
    return host.test(f"[ -b {shlex.quote(disk)} ]")


def room(host: SiteNode, answer: str) -> int:
    """Return the bytes of the disk that an answer names. Raises errors.Failed."""
    place = shlex.quote(device(answer))
    size = host.ask(f"[ -b {place} ] && blockdev --getsize64 {place}")
    if size:
        return int(size)
    group, _, wanted = answer.partition(":")
    free = volume_groups(host).get(group)
    if answer.startswith("/") or free is None:
        raise errors.Failed(f"{host.name} has no disk {answer}", remedy="connect it, or use a name "
                            "that is the same on both, as in /dev/disk/by-id")
    units = {"M": 1 << 20, "G": 1 << 30, "T": 1 << 40}
    if wanted and not (wanted[:-1].isdigit() and wanted[-1].upper() in units):
        raise errors.Failed(f"'{wanted}' is no size", remedy=f"write it as in {group}:500G")
    asked = int(wanted[:-1]) * units[wanted[-1].upper()] if wanted else free
    if asked > free or not free:
        raise errors.Failed(f"the volume group {group} of {host.name} has {free >> 20} MiB free",
                            remedy="name another disk")
    return asked


def make_volume(host: SiteNode, answer: str, size: int) -> None:
    """Make the volume that an answer names, unless an earlier call has. size: bytes."""
    group = shlex.quote(answer.partition(":")[0])
    host.run(f"[ -b {shlex.quote(device(answer))} ] || lvcreate --yes --wipesignatures y "
             f"--size {size >> 20}m --name {VOLUME} {group}")


def require_free(hosts: Sequence[SiteNode], disk: str) -> None:
    """Raise errors.Failed for what is no disk on a machine, or is mounted there."""
    place = shlex.quote(disk)
    for host in hosts:
        if not exists(host, disk):
            raise errors.Failed(f"{host.name} has no disk {disk}", remedy="connect it, or use a "
                                "name that is the same on both, as in /dev/disk/by-id")
        # That of a call that was killed.
        host.ask(f"mountpoint -q {PLACE} && umount {PLACE}")
        where = host.ask(f"findmnt --noheadings --output TARGET --source {place}")
        if where:
            raise errors.Failed(f"{disk} is mounted on {host.name} at {where.splitlines()[0]}",
                                remedy="unmount it there")


def content(host: SiteNode, disk: str, setup: str, seconds: float = 0) -> str:
    """Return what is on a disk: "" for nothing, LABEL for a file system of this setup, else words.

    A file system without files is nothing. setup: what tells this one from earlier ones. seconds:
    how long the blocks of a disk without a signature are read; with 0 some of them are looked at.
    """
    place = shlex.quote(disk)
    label = host.ask(f"blkid -p -s LABEL -o value {place}")
    kind = host.ask(f"blkid -p -o export {place} | sed -n 's/^\\(PT\\)\\?TYPE=//p'")
    if not kind:
        seen = blocks.Blocks(*host.call(blocks.read, path=disk, seconds=seconds,
                                        timeout=seconds + TIMEOUT))
        if seen.found:
            return "data of an unknown kind"
        if seconds and seen.read < seen.size:
            return f"only zeros in the first {seen.read >> 30} of {seen.size >> 30} GiB and in " \
                "places all over it, and the rest was not read"
        return ""
    # noload: even a mount that only reads would else write back the journal.
    files = host.ask(f"mkdir -p {PLACE}; mount -t ext4 -o ro,noload {place} {PLACE}\n"
                     f"trap 'umount {PLACE}; rmdir {PLACE}' EXIT\n"
                     f"[ ! -e {PLACE}/{MOVED} ] || cat {PLACE}/{MOVED}\n"
                     f"echo files: $(ls -A {PLACE} | grep -vxF lost+found | head -n 5)")
    mark, _, names = files.rpartition("files:")
    if label == LABEL and files:
        return LABEL if mark.strip() in ("", setup) else "the mail of an earlier setup"
    if files == "files:":
        return ""
    named = f" '{label}'" if label else ""
    return f"{kind.splitlines()[0]}{named}" + (f" with{names}" if files else "")


def erase(host: SiteNode, disk: str) -> None:
    """Leave nothing on a disk by which anybody would find what was there. Raises errors.Failed."""
    place = shlex.quote(disk)
    host.run(f"wipefs --all --quiet {place}\n"
             f"dd if=/dev/zero of={place} bs=1M count=1 oflag=direct conv=fsync,notrunc "
             "status=none")


def is_one(hosts: Sequence[SiteNode], disks: Sequence[str]) -> bool:
    """Tell whether an empty disk of each machine is the same one: what one writes, all read."""
    first = shlex.quote(disks[0])
    written = hosts[0].run(f"""mark=$(mktemp); trap 'rm -f $mark' EXIT
head -c 4096 /dev/urandom >$mark
dd if=$mark of={first} bs=4096 count=1 oflag=direct conv=fsync,notrunc status=none
sha256sum <$mark""")
    read = [host.run(f"dd if={shlex.quote(disk)} bs=4096 count=1 iflag=direct status=none "
                     "| sha256sum") for host, disk in zip(hosts[1:], disks[1:])]
    hosts[0].run(f"dd if=/dev/zero of={first} bs=4096 count=1 oflag=direct conv=fsync,notrunc "
                 "status=none")
    return all(each == written for each in read)


def make_file_system(host: SiteNode, disk: str, *, journal_data: bool) -> None:
    """Make an ext4 with our label; all that is on the disk is lost. Raises errors.Failed.

    journal_data: whether a power cut must not leave halves of files. It is no option of a mount,
    since a node that has it mounted without could not be switched over.
    """
    place = shlex.quote(disk)
    host.run(f"mkfs.ext4 -q -F -L {LABEL} {place}"
             + (f"\ntune2fs -o journal_data {place} >&2" if journal_data else ""), timeout=FORMAT)
