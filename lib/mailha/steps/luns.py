# SPDX-License-Identifier: GPL-2.0-or-later
"""Recognise the disks of a SAN by their WWN, and refuse a name that would not work in a pair.

A local disk is never judged, because cloned virtual machines can have the same WWN.
"""

from __future__ import annotations

from typing import Any, Iterator, NamedTuple, Sequence

from mailha.common import errors
from mailha.pair.node import Node
from mailha.pair.paths import SAN_MANUAL
from mailha.steps import disk

COLUMNS = ("--output", "NAME,KNAME,TYPE,WWN,TRAN")

TRANSPORTS = ("iscsi", "fc", "fcoe")


class Lun(NamedTuple):
    """A disk of a SAN, as one machine sees it.

    paths: its SCSI disks.
    map: its multipath device, or "".
    devices: the kernel's names of these, and of all partitions and volumes on them.
    mapped: those of `devices` that use the map.
    """

    wwn: str
    paths: list[str]
    map: str
    devices: set[str]
    mapped: set[str]


def find(host: Node) -> list[Lun]:
    """Return the SAN disks of a machine."""
    luns: dict[str, Lun] = {}
    for row in disk.lsblk(host, *COLUMNS):
        maps = [child for child in row.get("children", []) if child["type"] == "mpath"]
        if row.get("wwn") and (maps or row.get("tran") in TRANSPORTS):
            lun = luns.setdefault(row["wwn"], Lun(row["wwn"], [], "", set(), set()))
            lun.paths.append(row["name"])
            lun.devices.update(_with_children(row))
            if maps:
                lun.mapped.update(_with_children(maps[0]))
                luns[lun.wwn] = lun._replace(map=maps[0]["name"])
    return list(luns.values())


def _with_children(row: dict[str, Any]) -> Iterator[str]:
    yield row["kname"]
    for child in row.get("children", []):
        yield from _with_children(child)


def below(host: Node, name: str) -> list[Lun]:
    """Return the SAN disks that hold a device."""
    return [lun for lun in find(host) if lun.devices.intersection(disk.resolve(host, [name]))]


def find_without_map(hosts: Sequence[Node]) -> Iterator[errors.Failed]:
    """Yield an error for each SAN disk that has several paths and no multipath device."""
    for host in hosts:
        for lun in find(host):
            if lun.paths[1:] and not lun.map:
                yield _no_map_error(host, lun)


def _no_map_error(host: Node, lun: Lun) -> errors.Failed:
    return errors.Failed(
        f"{errors.join_names(lun.paths)} on {host.name} are paths to one SAN disk, which has no "
        "multipath device",
        remedy=f"give both machines multipathd and the same /etc/multipath.conf; see {SAN_MANUAL}",
    )


def require_usable(hosts: Sequence[Node], name: str) -> None:
    """Raise errors.Failed if a device is only one path, or another SAN disk on each machine."""
    wwns = set()
    for host in hosts:
        luns = below(host, name)
        for lun in luns:
            if lun.map and lun.mapped.isdisjoint(disk.resolve(host, [name])):
                raise errors.Failed(
                    f"{name} on {host.name} uses only one path of {lun.map}",
                    remedy=f"specify {lun.map}, or a partition or a logical volume on it",
                )
            if lun.paths[1:] and not lun.map:
                raise _no_map_error(host, lun)
        if luns:
            wwns.add(frozenset(lun.wwn for lun in luns))
    if len(wwns) > 1:
        raise errors.Failed(
            f"{name} is not the same disk on both machines",
            remedy=f"use its name in {disk.BY_ID}, or give it an alias in /etc/multipath.conf",
        )


def require_two_disks(first: Node, first_name: str, second: Node, second_name: str) -> None:
    """Raise errors.Failed if DRBD would mirror a SAN disk to itself."""
    wwns = {lun.wwn for lun in below(first, first_name)}
    if any(lun.wwn in wwns for lun in below(second, second_name)):
        raise errors.Failed(
            f"{first_name} on {first.name} and {second_name} on {second.name} are on a shared "
            "disk that both machines see",
            remedy=f"it does not need DRBD: enter its name in {disk.BY_ID} as the mail disk",
        )
