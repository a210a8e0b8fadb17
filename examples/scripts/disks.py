# SPDX-License-Identifier: GPL-2.0-or-later
"""The disks of a drafted configuration, and the safe way to fill them."""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path
from typing import Iterator, NamedTuple
from xml.etree import ElementTree

from common import run


class Copy(NamedTuple):
    """A directory or file of this node, and its path from the top of a disk."""

    source: Path
    place: Path


def resources(draft: Path, agent: str) -> dict[str, dict[str, str]]:
    """Return the parameters of each resource of an agent, by the name of the resource."""
    try:
        configuration = ElementTree.parse(draft)
    except ElementTree.ParseError:
        sys.exit(f"{draft} is no XML; name the draft that pcs or crm has written")
    found = {}
    for primitive in configuration.iterfind(f".//primitive[@type='{agent}']"):
        pairs = primitive.findall("instance_attributes/nvpair")
        found[primitive.attrib["id"]] = {
            pair.attrib["name"]: pair.attrib["value"] for pair in pairs
        }
    return found


def require_unused(paths: list[Path]) -> None:
    """End the script if a process works in one of the directories, or has a file open there."""
    # "systemctl stop" of a target does not wait for its members.
    while " stop " in run("systemctl", "list-jobs", "--no-legend"):
        print("waiting until systemd has stopped all services")
        time.sleep(2)
    prefixes = tuple(f"{path.resolve()}/" for path in paths)
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for link in (process / "cwd", *process.glob("fd/*")):
                used = os.path.realpath(link)
                if f"{used}/".startswith(prefixes):
                    name = (process / "comm").read_text().strip()
                    sys.exit(f"{name} (process {process.name}) uses {used}; stop it first")


def require_room(device: str, copies: list[Copy]) -> None:
    """End the script unless a disk is empty, and large enough.

    This mount writes nothing, so it does no harm if the other node uses the disk.
    """
    with mounted(device, "ro,norecovery") as top:
        names = sorted(set(os.listdir(top)) - {"lost+found"})
        free = shutil.disk_usage(top).free
    if names:
        sys.exit(
            f"{device} is not empty: it has {', '.join(names[:3])}. If the cluster has never used "
            "it, and this node still has the mail, run mkfs again"
        )
    sources = [copy.source for copy in copies]
    total = run("du", "--summarize", "--total", "--dereference-args", "--block-size=1", *sources)
    needed = int(total.splitlines()[-1].split()[0])
    if needed > free:
        sys.exit(f"{device} has {free >> 20} MiB free, but the data need {needed >> 20} MiB")


def copy_all(top: Path, copies: list[Copy]) -> None:
    """Copy with owners, times, links and attributes to a mounted disk."""
    for source, place in copies:
        print(f"copying {source}")
        (top / place).parent.mkdir(parents=True, exist_ok=True)
        run("cp", "--archive", "--no-target-directory", source.resolve(), top / place)
    # umount reports no write error.
    run("sync", "--file-system", top)


@contextlib.contextmanager
def mounted(device: str, options: str = "rw") -> Iterator[Path]:
    """Mount a disk in a temporary place."""
    top = Path(tempfile.mkdtemp(prefix="mailha-disk-", dir="/run"))
    try:
        run("mount", "-o", options, device, top)
        try:
            yield top
        finally:
            run("umount", top)
    finally:
        top.rmdir()
