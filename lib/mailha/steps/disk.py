# SPDX-License-Identifier: GPL-2.0-or-later
"""List the disks for the mail, check their contents, and create a file system.

Until the administrator has answered setup's last question, disks are only read. An "answer" names a
disk either by its device path, or as "VOLUME_GROUP" or "VOLUME_GROUP:SIZE".
"""

from __future__ import annotations

import json
import re
import secrets
from typing import Any, Callable, Collection, Iterator, Sequence

from mailha.common import errors
from mailha.pair.node import NO_SUCH_PROGRAM, TIMEOUT, Node, shell
from mailha.site.hardware.disks import LVM_OPTIONS, probe, probe_tag
from mailha.steps import blocks, proofs
from mailha.steps.state import MOVED

LABEL = "mailha"
"""The label of a file system that setup has created. It proves nothing: see proofs."""

VOLUME = "mailha"
"""The name of the logical volume that setup creates in a volume group."""

MOUNT_POINT = "/run/mailha-setup"
"""Where setup mounts a disk to check its contents."""

FORMAT_TIMEOUT = 600.0
"""Timeout for creating a file system on a large, slow disk, in seconds."""

SCAN_SECONDS = 30.0
"""Seconds for which a disk without a known signature is read while the administrator waits."""

MIN_SIZE = 100 << 20
"""The minimum size of a proposed partition, in bytes. Smaller ones are boot partitions."""

BY_ID = "/dev/disk/by-id"

_KINDS = {"disk": "disk", "part": "partition", "lvm": "volume", "mpath": "SAN disk"}

LSBLK_ANSWERS = (0, 1, 32)
"""lsblk exits with 1 without sysfs, and with 32 for a name without a device, such as /dev/root."""

VGS_ANSWERS = (0, 5, NO_SUCH_PROGRAM)
"""vgs exits with 5 if a volume group is missing or inaccessible. LVM need not be installed."""

LIST_FILES = r"""disk=$1 top=$2 mark=$3
mkdir -p "$top"; mount -t ext4 -o ro,noload "$disk" "$top"
trap 'umount "$top"; rmdir "$top"' EXIT
[ ! -e "$top/$mark" ] || cat "$top/$mark"
echo files:
names=$(find "$top" -mindepth 1 -maxdepth 1 ! \( -name lost+found -empty \) -printf '%f\n' &&
    echo .)
printf %s "${names%.}" | head -n 5
"""
"""This is one script, so that the disk is unmounted even if the connection drops.

Without noload, even a read-only mount would replay the journal.
"""


def shared_disks(hosts: Sequence[Node]) -> dict[str, str]:
    """Return the unused disks that have the same WWN on all machines, each with its size."""
    return _matching_disks(hosts, _wwn)


def lookalike_disks(hosts: Sequence[Node]) -> dict[str, str]:
    """Return the unused disks without a WWN that have the same serial number on all machines.

    Such a disk may be shared. But a hypervisor also gives local disks numbers like "drive-scsi1".
    """
    return _matching_disks(hosts, lambda row: "" if _wwn(row) else row.get("serial") or "")


def _wwn(row: dict[str, Any]) -> str:
    """Return a disk's WWN, unless it is zero or the kernel has built it from the serial number."""
    wwn = row.get("wwn") or ""
    return "" if re.fullmatch(r"(nvme|t10)\..*|(0x|\w+\.)?[0-]*", wwn) else wwn


def _matching_disks(
    hosts: Sequence[Node], identify: Callable[[dict[str, Any]], str]
) -> dict[str, str]:
    """Return the unused disks that have the same identifier on all machines, each with its size.

    The key is a name that is the same on all machines: /dev/sdb may be /dev/sdc on the other one.
    """
    first, *others = [_unused_disks(host, identify) for host in hosts]
    disks = {}
    for identifier, (size, names) in first.items():
        if not all(identifier in unused for unused in others):
            continue
        for unused in others:
            _, other_names = unused[identifier]
            names &= other_names
        if names:
            disks[min(sorted(names), key=len)] = size
    return disks


def _unused_disks(
    host: Node, identify: Callable[[dict[str, Any]], str]
) -> dict[str, tuple[str, set[str]]]:
    """Return the size and the persistent names of each unmounted disk, by its identifier."""
    rows = lsblk(host, "--output", "NAME,KNAME,TYPE,WWN,SERIAL,MOUNTPOINT,SIZE")
    links = _persistent_names(host)
    unused: dict[str, tuple[str, set[str]]] = {}
    for row in rows:
        identifier = identify(row)
        if not identifier or _in_use(row):
            continue
        # A disk with several paths can be used only through its multipath device.
        maps = [child for child in row.get("children", []) if child["type"] == "mpath"]
        usable = maps[0] if maps else row
        names = set(links.get(usable["kname"], ()))
        if maps:
            names.add(usable["name"])
        elif identifier in unused:
            names |= unused[identifier][1]  # udev's links lead to only one of the paths
        unused[identifier] = (usable["size"], names)
    return unused


def free_disks(host: Node, shared: Collection[str] = ()) -> dict[str, str]:
    """Return the free disks, partitions and volume groups of a machine, with their descriptions.

    The largest disk comes first. The result is only a proposal: describe_contents() checks a disk
    for data.

    shared: the disks that both machines see, which are left out.
    """
    rows = lsblk(host, "--bytes", "--output", "NAME,KNAME,TYPE,FSTYPE,MOUNTPOINT,SIZE,RO")
    shared_devices = resolve(host, shared)
    links = _persistent_names(host)
    free = {}
    for row in sorted(filter(_is_free, _leaves(rows)), key=lambda row: -int(row["size"])):
        # Prefer a persistent name, because after a restart /dev/sdb may be a different disk.
        names = links.get(row["kname"], []) if row["type"] in ("disk", "part") else []
        name = min(names, key=len, default=row["name"])
        # In a container, lsblk lists the host's disks although their device files do not exist.
        if row["kname"] not in shared_devices and exists(host, name):
            kind = _KINDS.get(row["type"], "RAID")
            free[name] = f"{_gib(int(row['size']))}, {kind} {row['name']}"
    for name, room in volume_groups(host).items():
        if room >= MIN_SIZE:
            free[name] = f"{_gib(room)}, free in this volume group, in which setup creates a volume"
    return free


def _is_free(row: dict[str, Any]) -> bool:
    """Return True if lsblk shows a writable disk of a useful size, without a file system."""
    return (
        row["type"] not in ("loop", "rom")
        and not row["fstype"]
        and not row["mountpoint"]
        and int(row["size"]) >= MIN_SIZE
        and str(row["ro"]).lower() in ("0", "false")
        and not row["name"].startswith("/dev/zram")
    )


def _gib(size: int) -> str:
    return f"{size / (1 << 30):.1f} GiB"


def volume_groups(host: Node) -> dict[str, int]:
    """Return the volume groups of a machine, each with its free bytes."""
    lines = host.run(["vgs", *LVM_OPTIONS, "--options", "vg_name,vg_free"], accept=VGS_ANSWERS)
    return {name: int(room) for name, room in map(str.split, lines.splitlines())}


def lsblk(host: Node, *options: str) -> list[dict[str, Any]]:
    """Return the tree of a machine's block devices."""
    output = host.run(["lsblk", "--json", "--paths", *options], accept=LSBLK_ANSWERS)
    return list(json.loads(output or "{}").get("blockdevices", []))


def _leaves(devices: Sequence[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Yield the devices that have no child device."""
    for row in devices:
        if row.get("children"):
            yield from _leaves(row["children"])
        else:
            yield row


def _persistent_names(host: Node) -> dict[str, list[str]]:
    """Return the persistent names in /dev/disk/by-id of each device."""
    paths = [f"{BY_ID}/{name}" for name in host.names(BY_ID)]
    links: dict[str, list[str]] = {}
    for path, target in zip(paths, resolve(host, paths)):
        links.setdefault(target, []).append(path)
    return links


def resolve(host: Node, paths: Collection[str]) -> list[str]:
    """Return the device to which each path leads."""
    return host.run(["readlink", "-m", *paths]).splitlines() if paths else []


def _in_use(row: dict[str, Any]) -> bool:
    return bool(row.get("mountpoint")) or any(map(_in_use, row.get("children", [])))


def device(answer: str) -> str:
    """Return the device that an answer names. It may be a volume that does not exist yet."""
    return answer if answer.startswith("/") else f"/dev/{answer.partition(':')[0]}/{VOLUME}"


def exists(host: Node, disk: str) -> bool:
    """Return True if the disk exists on the machine."""
    return host.succeeds(["test", "-b", disk])


def _missing_disk_error(host: Node, disk: str) -> errors.Failed:
    return errors.Failed(
        f"the disk {disk} does not exist on {host.name}",
        remedy=f"connect it, or use a name that is the same on both nodes, such as one in {BY_ID}"
        "; a new partition or logical volume on a shared disk appears there after a reboot",
    )


def capacity(host: Node, answer: str) -> int:
    """Return the size in bytes of the disk that an answer names. Raises errors.Failed."""
    if exists(host, device(answer)):
        return int(host.run(["blockdev", "--getsize64", device(answer)]))
    group, _, size_text = answer.partition(":")
    free = volume_groups(host).get(group)
    if answer.startswith("/") or free is None:
        raise _missing_disk_error(host, answer)
    units = {"M": 1 << 20, "G": 1 << 30, "T": 1 << 40}
    if size_text and not (size_text[:-1].isdigit() and size_text[-1].upper() in units):
        raise errors.Failed(
            f"'{size_text}' is not a valid size", remedy=f"use the form {group}:500G"
        )
    requested = int(size_text[:-1]) * units[size_text[-1].upper()] if size_text else free
    if requested > free or not free:
        raise errors.Failed(
            f"the volume group {group} on {host.name} has {free >> 20} MiB free",
            remedy="specify a different disk",
        )
    return requested


def is_encrypted(host: Node, answer: str) -> bool:
    """Return True if dm-crypt is below a device, or below all disks of a volume group."""
    if answer.startswith("/"):
        return _is_on_dm_crypt(host, answer)
    command = ["vgs", "--noheadings", "--options", "pv_name", answer.partition(":")[0]]
    members = host.run(command, accept=VGS_ANSWERS).split()
    return bool(members) and all(_is_on_dm_crypt(host, member) for member in members)


def _is_on_dm_crypt(host: Node, disk: str) -> bool:
    command = ["lsblk", "--inverse", "--list", "--noheadings", "--output", "TYPE", disk]
    return "crypt" in host.run(command, accept=LSBLK_ANSWERS).split()


def make_volume(host: Node, answer: str, size: int) -> None:
    """Create the volume that an answer names, unless it exists.

    size: in bytes.
    """
    group = answer.partition(":")[0]
    if not exists(host, device(answer)):
        options = ["--yes", "--wipesignatures", "y", "--size", f"{size >> 20}m", "--name", VOLUME]
        host.run(["lvcreate", *options, group])
        allow_erasing(host, device(answer))  # free extents hold the remains of deleted volumes


def _require_present(host: Node, disk: str) -> None:
    if not exists(host, disk):
        raise _missing_disk_error(host, disk)
    # A run that was killed may have left its mount behind. If it is busy, the caller reports it.
    if host.succeeds(["mountpoint", "-q", MOUNT_POINT]):
        host.attempt(["umount", MOUNT_POINT])


def require_free(hosts: Sequence[Node], disk: str) -> None:
    """Raise errors.Failed if a disk is missing or mounted on one of the machines."""
    for host in hosts:
        _require_present(host, disk)
        command = ["findmnt", "--noheadings", "--output", "TARGET", "--source", disk]
        where = host.run(command, accept=(0, 1))  # 1: not mounted
        if where:
            raise errors.Failed(
                f"{disk} is mounted on {host.name} at {where.splitlines()[0]}",
                remedy="unmount it there",
            )


def require_unused(host: Node, disk: str) -> None:
    """Raise errors.Failed if a local disk is missing, or if anything uses it or a part of it."""
    _require_present(host, disk)
    if host.call(blocks.is_claimed, path=disk):
        raise errors.Failed(
            f"{disk} on {host.name} is in use by a file system, swap, LVM, RAID or DRBD",
            remedy=f"'lsblk {disk}' there shows by what; specify another disk",
        )


def signature(host: Node, disk: str) -> str:
    """Return the type of a disk's file system or partition table, or "" if it has none."""
    match = re.search(r"^(?:PT)?TYPE=(.*)", probe(host, disk, "-o", "export"), re.MULTILINE)
    return match[1] if match else ""


def describe_contents(host: Node, disk: str, setup_id: str, seconds: float = 0) -> str:
    """Describe the contents of a disk: "" if it is empty, LABEL for this setup's file system.

    A file system without files counts as empty.

    setup_id: the id that distinguishes this setup from earlier ones.
    seconds: how long to read a disk that has no signature. With 0, only samples are read.
    """
    kind = signature(host, disk)
    if not kind:
        return _describe_blocks(host, disk, seconds)
    label = probe_tag(host, disk, "LABEL")
    title = f"{kind} '{label}'" if label else kind
    listing = host.attempt(shell(LIST_FILES, disk, MOUNT_POINT, MOVED))
    if listing.code != 0:
        return title  # it cannot be read as ext4, so it never counts as empty
    mark, _, names = listing.stdout.partition("files:\n")
    if mark.strip() not in ("", setup_id):
        return "mail from an earlier setup"
    if label == LABEL and proofs.owns_file_system(host, disk):
        return LABEL
    if names:
        return f"{title} with {' '.join(names.split())}"
    # A third machine may have it mounted, with its first files only in the journal.
    if "needs_recovery" in host.run(["dumpe2fs", "-h", disk]):
        return "a file system that is in use or was not unmounted"
    return ""


def _describe_blocks(host: Node, disk: str, seconds: float) -> str:
    """Describe a disk that has no signature; see describe_contents()."""
    size, read, has_data = host.call(
        blocks.read, path=disk, seconds=seconds, timeout=seconds + TIMEOUT
    )
    if has_data:
        return "data of an unknown kind"
    if seconds and read < size:
        return (
            f"only zeros in the first {read >> 30} of {size >> 30} GiB and in "
            "samples across the disk; the rest was not read"
        )
    return ""


def allow_erasing(host: Node, disk: str) -> None:
    """Record that a disk's present contents are setup's own, or were given up by name."""
    proofs.record(host, proofs.disk_contents(host, disk))


def may_erase(host: Node, disk: str) -> bool:
    """Return True if a disk has not changed since allow_erasing()."""
    return proofs.has(host, proofs.disk_contents(host, disk))


def erase(host: Node, disk: str, setup_id: str = "") -> None:
    """Erase all signatures and the first MiB of a disk.

    Raises errors.Failed if the disk has data that may not be erased. The question is not enough:
    after a restart, the name may stand for another disk.

    setup_id: if it is given, the file system of this setup may be erased, too.
    """
    content = describe_contents(host, disk, setup_id)
    if content and not (setup_id and content == LABEL) and not may_erase(host, disk):
        raise errors.Failed(
            f"{disk} on {host.name} holds {content}, and was not erased",
            remedy="run the command again; it asks before it erases the disk",
        )
    host.run(["wipefs", "--all", "--quiet", disk])
    host.call(blocks.overwrite_start, path=disk, size=1 << 20)
    allow_erasing(host, disk)  # for the next run, if this one is interrupted


def is_same_disk(hosts: Sequence[Node], disks: Sequence[str]) -> bool:
    """Return True if a write test shows that the disks are one. The first must be erased."""
    mark = secrets.token_hex(blocks.BLOCK_SIZE)
    try:
        hosts[0].call(blocks.overwrite_start, path=disks[0], size=blocks.BLOCK_SIZE, data=mark)
        others = zip(hosts[1:], disks[1:])
        return all(host.call(blocks.read_block, path=disk) == mark for host, disk in others)
    finally:
        hosts[0].call(blocks.overwrite_start, path=disks[0], size=blocks.BLOCK_SIZE)


def make_file_system(host: Node, disk: str, *, journal_data: bool) -> None:
    """Create an ext4 file system with LABEL on an erased disk. Raises errors.Failed.

    journal_data: True if a power cut must not leave partly written files. This is stored in the
        file system and not given as a mount option: ext4 cannot change the mode on a remount.
    """
    host.run(["mkfs.ext4", "-q", "-F", "-L", LABEL, disk], timeout=FORMAT_TIMEOUT)
    if journal_data:
        host.run(["tune2fs", "-o", "journal_data", disk], timeout=FORMAT_TIMEOUT)
    proofs.record(host, proofs.file_system(host, disk))
