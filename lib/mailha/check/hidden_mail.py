# SPDX-License-Identifier: GPL-2.0-or-later
"""Report mail that was delivered to a node's own disk while the mail disk was not mounted.

Its recipients cannot see it. The rule is silent for mail from before the cluster, for files that
are no messages, for the queue of the standby's relay, and for paths that belong to the machine.
"""

from __future__ import annotations

import os
import re
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.cluster import disks
from mailha.cluster.cib import Cib
from mailha.common.errors import join_names, printable
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node import mounts
from mailha.node.commands import exit_error
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.paths import SAN_MANUAL
from mailha.services import contents
from mailha.site.directories import originals
from mailha.site.model.model import has_site
from mailha.sync import ssh_keys

CLUSTER_KEY = "/etc/corosync/authkey"
"""Its time is that at which the node joined the cluster."""

SEARCH_SECONDS = 3
TIMEOUT = 10.0
MAX_FILES = 3

UNCOVER = 'xargs -0 -r umount --lazy --no-mtab --no-canonicalize; exec "$@"'
"""Unmounts the paths on its input, and runs a command. It needs a private mount namespace."""

_MESSAGE = re.compile(
    r"^/var/(spool/)?mail/[^/.][^/]*$|/Mailbox$"  # mbox
    r"|/(new|cur)/\d+\.[^/]+$"  # Maildir
    r"|/([um]\.\d+|\d+\.)$"  # dbox and Cyrus
    r"|^/var/spool/cyrus/data/|/attachments/\w+/\w+/"  # BlueMind and Kopano
)


def collect(machine: Machine, cib: Cib) -> list[str]:
    """Return some of the files with such mail. Raises errors.Failed."""
    joined = machine.files.modified(CLUSTER_KEY)
    site = contents.read(machine) if machine.files.exists(contents.FILE) else contents.Contents()
    filesystems = disks.filesystems(cib)
    places = [os.path.normpath(disk.value("directory")) for disk in filesystems]
    directories = sorted(filter(os.path.isabs, {*site.mounts, *places}))
    if joined is None or not directories:
        return []
    table = mounts.mounts(machine)
    mounted = table.on_barriers.union(ssh_keys.mounted(machine, site), filter(table.at, places))
    # Setup has left the old mail in a directory that has a mount of its own.
    moved = machine.files.modified(originals.RECORD) or 0.0
    not_renamed = []
    for directory in site.mounts:
        points = [mount for mount in table if is_within(mount.mount_point, [directory])]
        if len(points) > (1 if directory in mounted else 0):
            not_renamed.append(directory)
    # The search sees a mail disk if that is mounted through a link, or has just been mounted.
    mail_disks = {disks.device_number(machine, disk.value("device")) for disk in filesystems}
    messages = []
    for path, device, written in _files(machine, directories, [*mounted, *table.barriers], joined):
        is_old = written < moved and is_within(path, not_renamed)
        is_expected = is_old or device in mail_disks or is_within(path, site.machine)
        if _MESSAGE.search(path) and not is_expected:
            messages.append(printable(path))
    return sorted(messages)[:MAX_FILES]


def _files(
    machine: Machine, directories: list[str], covers: list[str], since: float
) -> Iterator[tuple[str, str, float]]:
    """Yield the newer files that are larger than a lock, each with its device and its time.

    covers: the mount point of each mount that hides a directory.
    """
    find = ["find", *directories, "-xdev", "-type", "f", "-size", "+32c", "-newermt", f"@{since}"]
    command = ["unshare", "--mount", "--propagation=private", "sh", "-c", UNCOVER, "sh"]
    command += ["timeout", str(SEARCH_SECONDS), "stdbuf", "-o0", *find, "-printf", r"%D %T@ %p\0"]
    points = os.fsencode("\0".join(sorted(covers, reverse=True)))
    # 1: a directory does not exist on this node. 124: the time is up.
    result = machine.children.run(command, stdin=points, timeout=TIMEOUT, accept=(0, 1, 124))
    if result.stderr.startswith(b"unshare:"):
        raise exit_error(command, result)
    for line in os.fsdecode(result.stdout).split("\0")[:-1]:
        device, written, path = line.split(" ", 2)
        yield path, f"{os.major(int(device))}:{os.minor(int(device))}", float(written)


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each node with such mail.

    In a cluster that was made by hand the files may be an old copy, so the finding is a note.
    """
    for node, facts in situation.facts.items():
        paths = facts.hidden_mail
        if paths:
            yield Finding(
                catalog.HIDDEN_MAIL,
                WARNING if has_site(situation.cib) else NOTE,
                f"mail lies below a mount point on {node}'s own disk, such as {join_names(paths)}",
                "If it was delivered while the mail disk was not mounted, its recipients lack it.",
                f"see 'Mail below a mount point' in {SAN_MANUAL}",
                node,
            )
