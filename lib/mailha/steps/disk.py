# SPDX-License-Identifier: GPL-2.0-or-later
"""List the disks for the mail, check their contents, and create a file system.

Until the administrator has answered setup's last question, disks are only read. An "answer" names a
disk either by its device path, or as "VOLUME_GROUP" or "VOLUME_GROUP:SIZE".
"""

from __future__ import annotations

import json
import re
import shlex
from typing import Any, Callable, Collection, Iterator, Sequence

from mailha.common import errors
from mailha.pair.node import TIMEOUT, Node
from mailha.steps import blocks, proofs
from mailha.steps.data import MOVED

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
    by_host = []
    for host in hosts:
        output = host.query(
            "lsblk --json --paths --output NAME,KNAME,TYPE,WWN,SERIAL,MOUNTPOINT,SIZE"
        )
        links = _persistent_names(host)
        free = {}
        for row in json.loads(output).get("blockdevices", []) if output else []:
            serial = identify(row)
            if serial and not _in_use(row):
                # A disk with several paths can be used only through its multipath device.
                device = next(
                    (child for child in row.get("children", []) if child["type"] == "mpath"), row
                )
                free[serial] = (device["size"], {*links.get(device["kname"], ())})
                if device is not row:
                    free[serial][1].add(device["name"])
        by_host.append(free)
    disks = {}
    for serial, (size, names) in by_host[0].items():
        common = names.intersection(*(unused.get(serial, ("", ()))[1] for unused in by_host[1:]))
        if common:
            disks[min(common, key=lambda name: (len(name), name))] = size
    return disks


def free_disks(host: Node, shared: Collection[str] = ()) -> dict[str, str]:
    """Return the free disks, partitions and volume groups of a machine, with their descriptions.

    The largest disk comes first. The result is only a proposal: describe_contents() checks a disk
    for data.

    shared: the disks that both machines see, which are left out.
    """
    output = host.query(
        "lsblk --json --bytes --paths --output NAME,KNAME,TYPE,FSTYPE,MOUNTPOINT,SIZE,RO"
    )
    shared_names = host.query(
        "\n".join(f"readlink -f {shlex.quote(name)}" for name in shared)
    ).splitlines()
    links = _persistent_names(host)
    candidates = []
    for row in _leaves(json.loads(output).get("blockdevices", []) if output else []):
        if (
            row["type"] not in ("loop", "rom")
            and not row["fstype"]
            and not row["mountpoint"]
            and int(row["size"]) >= MIN_SIZE
            and str(row["ro"]).lower() in ("0", "false")
            and row["kname"] not in shared_names
            and not row["name"].startswith("/dev/zram")
        ):
            # Prefer a persistent name, because after a restart /dev/sdb may be a different disk.
            names = links.get(row["kname"], []) if row["type"] in ("disk", "part") else []
            kind = {"disk": "disk", "part": "partition", "lvm": "volume"}.get(row["type"], "RAID")
            candidates.append(
                (
                    int(row["size"]),
                    min(names, key=len, default=row["name"]),
                    f"{kind} {row['name']}",
                )
            )
    # In a container, lsblk lists the host's disks although their device files do not exist.
    existing = host.query(
        "\n".join(
            f"[ ! -b {shlex.quote(name)} ] || echo {shlex.quote(name)}" for _, name, _ in candidates
        )
    ).splitlines()
    candidates = [candidate for candidate in candidates if candidate[1] in existing]
    groups = [
        (room, name, "free in this volume group, in which setup creates a volume")
        for name, room in volume_groups(host).items()
        if room >= MIN_SIZE
    ]
    return {
        name: f"{size / (1 << 30):.1f} GiB, {kind}"
        for size, name, kind in [*sorted(candidates, key=lambda candidate: -candidate[0]), *groups]
    }


def volume_groups(host: Node) -> dict[str, int]:
    """Return the volume groups of a machine, each with its free bytes."""
    lines = host.query(
        "vgs --noheadings --nosuffix --units b --options vg_name,vg_free 2>/dev/null"
    )
    return {name: int(room) for name, room in map(str.split, lines.splitlines())}


def _leaves(devices: Sequence[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Yield the devices that have no child device."""
    for row in devices:
        if row.get("children"):
            yield from _leaves(row["children"])
        else:
            yield row


def _persistent_names(host: Node) -> dict[str, list[str]]:
    """Return the persistent names in /dev/disk/by-id of each device."""
    links: dict[str, list[str]] = {}
    for line in host.query(
        "cd /dev/disk/by-id && for each in *; do echo $PWD/$each $(readlink -f $each); done"
    ).splitlines():
        link, name = line.split()
        links.setdefault(name, []).append(link)
    return links


def _in_use(device: dict[str, object]) -> bool:
    children = device.get("children")
    return (
        bool(device.get("mountpoint"))
        or isinstance(children, list)
        and any(_in_use(child) for child in children)
    )


def device(answer: str) -> str:
    """Return the device that an answer names. It may be a volume that does not exist yet."""
    return answer if answer.startswith("/") else f"/dev/{answer.partition(':')[0]}/{VOLUME}"


def exists(host: Node, disk: str) -> bool:
    """Return True if the disk exists on the machine."""
    return host.test(f"[ -b {shlex.quote(disk)} ]")


def capacity(host: Node, answer: str) -> int:
    """Return the size in bytes of the disk that an answer names. Raises errors.Failed."""
    quoted = shlex.quote(device(answer))
    size = host.query(f"[ -b {quoted} ] && blockdev --getsize64 {quoted}")
    if size:
        return int(size)
    group, _, size_text = answer.partition(":")
    free = volume_groups(host).get(group)
    if answer.startswith("/") or free is None:
        raise errors.Failed(
            f"the disk {answer} does not exist on {host.name}",
            remedy="connect it, or use a name that is the same on both nodes, "
            "such as one in /dev/disk/by-id",
        )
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
    devices = (
        [answer]
        if answer.startswith("/")
        else host.query(
            f"vgs --noheadings --options pv_name {shlex.quote(answer.partition(':')[0])}"
        ).split()
    )
    return bool(devices) and all(
        "crypt"
        in host.query(
            f"lsblk --inverse --list --noheadings --output TYPE {shlex.quote(name)}"
        ).split()
        for name in devices
    )


def make_volume(host: Node, answer: str, size: int) -> None:
    """Create the volume that an answer names, unless it exists.

    size: in bytes.
    """
    group = shlex.quote(answer.partition(":")[0])
    if not exists(host, device(answer)):
        host.run(f"lvcreate --yes --wipesignatures y --size {size >> 20}m --name {VOLUME} {group}")
        allow_erasing(host, device(answer))  # free extents hold the remains of deleted volumes


def require_free(hosts: Sequence[Node], disk: str) -> None:
    """Raise errors.Failed if a disk is missing or mounted on one of the machines."""
    quoted = shlex.quote(disk)
    for host in hosts:
        if not exists(host, disk):
            raise errors.Failed(
                f"the disk {disk} does not exist on {host.name}",
                remedy="connect it, or use a name that is the same on both nodes, "
                "such as one in /dev/disk/by-id",
            )
        # A run that was killed may have left its mount behind.
        host.query(f"mountpoint -q {MOUNT_POINT} && umount {MOUNT_POINT}")
        where = host.query(f"findmnt --noheadings --output TARGET --source {quoted}")
        if where:
            raise errors.Failed(
                f"{disk} is mounted on {host.name} at {where.splitlines()[0]}",
                remedy="unmount it there",
            )


def signature(host: Node, disk: str) -> str:
    """Return the type of a disk's file system or partition table, or "" if it has none."""
    return host.query(f"blkid -p -o export {shlex.quote(disk)} | sed -n 's/^\\(PT\\)\\?TYPE=//p'")


def describe_contents(host: Node, disk: str, setup_id: str, seconds: float = 0) -> str:
    """Describe the contents of a disk: "" if it is empty, LABEL for this setup's file system.

    A file system without files counts as empty.

    setup_id: the id that distinguishes this setup from earlier ones.
    seconds: how long to read a disk that has no signature. With 0, only samples are read.
    """
    quoted = shlex.quote(disk)
    label = host.query(f"blkid -p -s LABEL -o value {quoted}")
    kind = signature(host, disk)
    if not kind:
        scan = blocks.BlockScan(
            *host.call(blocks.read, path=disk, seconds=seconds, timeout=seconds + TIMEOUT)
        )
        if scan.has_data:
            return "data of an unknown kind"
        if seconds and scan.read < scan.size:
            return (
                f"only zeros in the first {scan.read >> 30} of {scan.size >> 30} GiB and in "
                "samples across the disk; the rest was not read"
            )
        return ""
    # Without noload, even a read-only mount would replay the journal.
    files = host.query(
        f"mkdir -p {MOUNT_POINT}; "
        f"mount -t ext4 -o ro,noload {quoted} {MOUNT_POINT}\n"
        f"trap 'umount {MOUNT_POINT}; rmdir {MOUNT_POINT}' EXIT\n"
        f"[ ! -e {MOUNT_POINT}/{MOVED} ] || cat {MOUNT_POINT}/{MOVED}\n"
        f"echo files: $(find {MOUNT_POINT} -mindepth 1 -maxdepth 1 "
        "! \\( -name lost+found -empty \\) -printf '%f\\n' | head -n 5)"
    )
    mark, _, names = files.partition("files:")
    if mark.strip() not in ("", setup_id):
        return "mail from an earlier setup"
    if label == LABEL and files and proofs.owns_file_system(host, disk):
        return LABEL
    if files == "files:":
        # A third machine may have it mounted, with its first files only in the journal.
        return (
            "a file system that is in use or was not unmounted"
            if "needs_recovery" in host.query(f"dumpe2fs -h {quoted}")
            else ""
        )
    named = f" '{label}'" if label else ""
    return f"{kind.splitlines()[0]}{named}" + (f" with{names}" if files else "")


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
    quoted = shlex.quote(disk)
    host.run(
        f"wipefs --all --quiet {quoted}\n"
        f"dd if=/dev/zero of={quoted} bs=1M count=1 oflag=direct conv=fsync,notrunc "
        "status=none"
    )
    allow_erasing(host, disk)  # for the next run, if this one is interrupted


def is_same_disk(hosts: Sequence[Node], disks: Sequence[str]) -> bool:
    """Return True if a write test shows that the disks are one. The first must be erased."""
    first = shlex.quote(disks[0])
    written = hosts[0].run(f"""mark=$(mktemp); trap 'rm -f $mark' EXIT
head -c 4096 /dev/urandom >$mark
dd if=$mark of={first} bs=4096 count=1 oflag=direct conv=fsync,notrunc status=none
sha256sum <$mark""")
    read = [
        host.run(f"dd if={shlex.quote(disk)} bs=4096 count=1 iflag=direct status=none | sha256sum")
        for host, disk in zip(hosts[1:], disks[1:])
    ]
    hosts[0].run(
        f"dd if=/dev/zero of={first} bs=4096 count=1 oflag=direct conv=fsync,notrunc status=none"
    )
    return all(digest == written for digest in read)


def make_file_system(host: Node, disk: str, *, journal_data: bool) -> None:
    """Create an ext4 file system with LABEL on an erased disk. Raises errors.Failed.

    journal_data: True if a power cut must not leave partly written files. This is stored in the
        file system and not given as a mount option: ext4 cannot change the mode on a remount.
    """
    quoted = shlex.quote(disk)
    host.run(
        f"mkfs.ext4 -q -F -L {LABEL} {quoted}"
        + (f"\ntune2fs -o journal_data {quoted} >&2" if journal_data else ""),
        timeout=FORMAT_TIMEOUT,
    )
    proofs.record(host, proofs.file_system(host, disk))
