#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0-or-later
"""Give this node the files of an example. The script shows each change, and then asks.

Your own settings stay, and each changed file remains as FILE.before-mailha. A second run changes
nothing.
"""

from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path

import common
import kopano_files
from node_file import NodeFile, example

KEEPALIVE = "/etc/sysctl.d/keepalive.conf"
WATCH = Path("/etc/mailha/watch.conf")


def cluster_files(_kept: list[Path]) -> list[NodeFile]:
    """Return the files that the nodes of each example need."""
    corosync = example("nodes/corosync.conf")
    name = os.uname().nodename
    if not any(f"name: {known}\n" in corosync for known in (name, name.partition(".")[0])):
        sys.exit(f"{name} is no node of nodes/corosync.conf; correct the names in values.conf")
    enable = ("systemctl", "enable", "--quiet", "corosync", "pacemaker", "mailha-boot-delay")
    key = example("nodes/authkey")
    password = example("nodes/bmc-password")
    files = [
        NodeFile(Path("/etc/corosync/corosync.conf"), corosync, then=enable),
        NodeFile(Path("/etc/corosync/authkey"), key, mode=0o400, is_shown=False),
        NodeFile(Path("/etc/mailha/bmc-password"), password, mode=0o700, is_shown=False),
        NodeFile(
            Path(KEEPALIVE), example("nodes/keepalive.conf"), then=("sysctl", "-p", KEEPALIVE)
        ),
    ]
    if not WATCH.exists():
        files.append(NodeFile(WATCH, example("nodes/watch.conf"), mode=0o600))
    return files


PARTS = {"cluster": cluster_files, "kopano": kopano_files.files}


def main() -> None:
    parser = common.create_parser(__doc__)
    parser.add_argument("part", choices=PARTS, help="the files of each cluster, or of Kopano's")
    parser.add_argument(
        "--keep",
        action="append",
        default=[],
        type=Path,
        metavar="FILE",
        help="do not change this file; you can repeat the option",
    )
    options = parser.parse_args()
    if not (common.EXAMPLES / "nodes/authkey").exists():
        sys.exit("these examples do not have your values; use the copy that adapt.py has made")
    files = [file for file in PARTS[options.part](options.keep) if file.path not in options.keep]
    changed = [file for file in files if not file.is_applied()]
    for file in changed:
        if "CHANGE-ME" in file.text:
            sys.exit(
                f"{file.path} would get the password CHANGE-ME; set it in values.conf and run "
                f"adapt.py again, or use --keep {file.path}"
            )
    commands = list(dict.fromkeys(file.then for file in files if file.then))

    for file in changed:
        print(f"{'change' if file.path.exists() else 'create'} {file.path}")
        if file.is_shown:
            common.show_difference(common.read(file.path), file.text)
    for command in commands:
        print(f"run {shlex.join(command)}")
    if changed:
        common.ask(options, "Apply these changes?")
    for file in changed:
        file.write()
    # They also run without a change, because an earlier run may have ended before them.
    for command in commands:
        common.run(*command)
    print(f"{len(changed)} of {len(files)} files were changed; any others were up to date.")


if __name__ == "__main__":
    common.start(main)
