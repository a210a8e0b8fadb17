#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy the directories that a drafted configuration mounts to their empty disks.

Each directory then remains as DIRECTORY.before, and an empty mount point takes its place. The
script deletes nothing, and changes no directory until all copies are complete.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path

import common
import disks
from disks import Copy


def plan_copies(mounts: list[dict[str, str]]) -> dict[str, list[Copy]]:
    """Return what each disk gets: the directories that are bound from it, or else its own."""
    binds = [mount for mount in mounts if "bind" in mount.get("options", "").split(",")]
    copies = {}
    for disk in mounts:
        if disk in binds:
            continue
        top = Path(disk["directory"])
        bound = []
        for bind in binds:
            if Path(bind["device"]).is_relative_to(top):
                bound.append(Copy(Path(bind["directory"]), Path(bind["device"]).relative_to(top)))
        copies[disk["device"]] = bound or [Copy(top, Path())]
    return copies


def has_content(directory: Path) -> bool:
    """Return True if a directory would hide something below the cluster's mount."""
    return directory.is_symlink() or (directory.exists() and any(directory.iterdir()))


def kept_name(directory: Path) -> Path:
    """Return where the old directory stays."""
    return directory.with_name(f"{directory.name}.before")


def require_movable(directory: Path) -> None:
    """End the script if the directory cannot be set aside."""
    for point in common.run("findmnt", "--list", "--noheadings", "--output=TARGET").splitlines():
        if Path(point).is_relative_to(directory):
            sys.exit(
                f"{point} is a mount point. If the cluster has mounted it, the data have moved "
                f"already. Otherwise move the mounts out of {directory}, also in /etc/fstab, and "
                f"make {directory} a link to their new place"
            )
    if has_content(directory) and os.path.lexists(kept_name(directory)):
        sys.exit(f"both {directory} and {kept_name(directory)} exist; move one of them away")


def make_mount_point(directory: Path) -> None:
    """Leave an empty directory with the same owner and mode."""
    if not has_content(directory):
        directory.mkdir(parents=True, exist_ok=True)
        return
    kept = kept_name(directory)
    common.run("mv", "--no-target-directory", directory, kept)
    directory.mkdir()
    os.chown(directory, kept.stat().st_uid, kept.stat().st_gid)
    shutil.copymode(kept, directory)


def main() -> None:
    parser = common.create_parser(__doc__)
    parser.add_argument("draft", type=Path, help="the configuration, as XML")
    parser.add_argument(
        "--standby", action="store_true", help="copy nothing, because this node has no mail"
    )
    options = parser.parse_args()
    mounts = list(disks.resources(options.draft, "Filesystem").values())
    if not mounts:
        sys.exit(f"{options.draft} has no Filesystem resource; load the example into it first")
    directories = [Path(mount["directory"]) for mount in mounts]
    copies = {} if options.standby else plan_copies(mounts)
    for directory in directories:
        require_movable(directory)
    for device, of_disk in copies.items():
        for source, _ in of_disk:
            # The disk would get the empty mount point, and the cluster would start without mail.
            if os.path.lexists(kept_name(source)):
                sys.exit(
                    f"an earlier run has moved the data to {device} and {kept_name(source)}; if it "
                    "was interrupted, finish it with --standby"
                )
            source.mkdir(parents=True, exist_ok=True)
        disks.require_room(device, of_disk)

    for device, of_disk in copies.items():
        print(f"copy to {device}: {' '.join(str(copy.source) for copy in of_disk)}")
    for directory in filter(has_content, directories):
        print(f"rename {directory} to {kept_name(directory)}")
    common.ask(options, "Go on?")
    disks.require_unused(directories)
    for device, of_disk in copies.items():
        with disks.mounted(device) as top:
            disks.copy_all(top, of_disk)
    for directory in directories:
        make_mount_point(directory)
    print("The mount points are empty, and no disk is mounted.")


if __name__ == "__main__":
    common.start(main)
