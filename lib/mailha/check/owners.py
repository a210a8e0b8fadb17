# SPDX-License-Identifier: GPL-2.0-or-later
"""Report files that a running service has lost to another owner.

The service keeps its open files, so a wrong chown may show only at the next start. No list says who
must own what: each look remembers the owners in the upper directories of the mail disk, and where
the site keeps its locks and logs. The next look compares.

The rule is silent about what was never seen to belong to a service, about users' files, about an
account that has no process any more, and while the mode still gives that account its rights.
"""

from __future__ import annotations

import itertools
import json
import os
import re
import shlex
import stat
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Iterator

from mailha.check import linked_data, used_files
from mailha.check.cluster import Situation
from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node import data_links, documents, mounts
from mailha.node.machine import Machine
from mailha.site.records.watch_settings import RUN_DIRECTORY

RECORD = f"{RUN_DIRECTORY}/owners.json"

MAX_PATHS = 3000
MAX_REPORTED = 5
TIMEOUT = 10.0


@dataclass
class Ownership:
    """The last service that was seen to own an inode."""

    inode: int
    uid: int


@dataclass
class OwnerRecord:
    """The result of a look. lost: the paths that their former owners can no longer use."""

    paths: dict[str, Ownership] = field(default_factory=dict)
    lost: list[str] = field(default_factory=list)


def collect(machine: Machine, cib: Cib) -> dict[str, int]:
    """Return some of these paths, each with its former uid. Raises errors.Failed."""
    tops = linked_data.mounted_directories(machine, cib)
    if not tops:
        with suppress(errors.Failed):
            machine.files.remove(RECORD)  # the data may change on the other node
        return {}
    earlier = documents.read(machine, RECORD, OwnerRecord) or OwnerRecord()

    def compare_owners() -> bytes:
        return json.dumps(asdict(_look(machine, tops, earlier))).encode()

    reply = machine.children.bounded(compare_owners, timeout=TIMEOUT)
    record = documents.load(OwnerRecord, json.loads(reply))
    with suppress(errors.Failed):  # mailha.check.writing reports a full /run
        documents.write(machine, RECORD, record)
    return {path: record.paths[path].uid for path in record.lost[:MAX_REPORTED]}


def _look(machine: Machine, tops: list[str], earlier: OwnerRecord) -> OwnerRecord:
    record = OwnerRecord()
    groups = _groups_of_running_accounts(machine)
    found = data_links.first_paths(machine, mounts.mounts(machine), tops)
    for path, owner_of_top in [*itertools.islice(found, MAX_PATHS), *_in_workspaces(machine)]:
        try:
            status = os.lstat(machine.root + path)
        except OSError:
            continue
        former = earlier.paths.get(path)
        if former and _is_lost(former, status, groups):
            record.paths[path] = former
            record.lost.append(path)
        elif 0 < status.st_uid < data_links.FIRST_USER or 0 < status.st_uid == owner_of_top:
            record.paths[path] = Ownership(status.st_ino, status.st_uid)
    return record


def _in_workspaces(machine: Machine) -> Iterator[tuple[str, int]]:
    """Yield the local directories in which the site writes, and their entries if these are few.

    In a directory such as /tmp, a user could imitate a loss. No user counts as a service here.
    """
    observation = documents.read(machine, used_files.RECORD, used_files.Observation)
    for directory in observation.workspaces if observation else ():
        with suppress(OSError):
            if os.lstat(machine.root + directory).st_mode & stat.S_IWOTH:
                continue
            yield directory, 0
            names = os.listdir(machine.root + directory)
            if len(names) <= data_links.FEW_FILES:
                for name in names:
                    yield f"{directory}/{name}", 0


def _is_lost(former: Ownership, status: os.stat_result, groups: dict[int, set[int]]) -> bool:
    """Return True if a running account lacks the rights that it had as the owner."""
    if former.inode != status.st_ino or former.uid == status.st_uid or former.uid not in groups:
        return False
    of_owner = (status.st_mode & stat.S_IRWXU) >> 6
    if status.st_gid in groups[former.uid]:
        left = (status.st_mode & stat.S_IRWXG) >> 3
    else:
        left = status.st_mode & stat.S_IRWXO
    return bool(of_owner & ~left)


def _groups_of_running_accounts(machine: Machine) -> dict[int, set[int]]:
    """Return the gids of each effective uid that has a process."""
    groups: dict[int, set[int]] = {}
    for pid in filter(str.isdecimal, machine.files.names("/proc")):
        with suppress(OSError, KeyError):  # the process has ended
            status = machine.files.read(f"/proc/{pid}/status").decode("utf-8", "replace")
            ids = dict(re.findall(r"(?m)^(Uid|Gid|Groups):(.*)", status))
            gids = [ids["Gid"].split()[1], *ids["Groups"].split()]
            groups.setdefault(int(ids["Uid"].split()[1]), set()).update(map(int, gids))
    return groups


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each path."""
    for node, facts in situation.facts.items():
        for path, uid in facts.lost_owners.items():
            yield Finding(
                catalog.OWNER_CHANGED,
                WARNING,
                errors.printable(f"{path} no longer belongs to uid {uid}, which runs on {node}"),
                "Its service cannot use this path, and may not start again on any node.",
                errors.printable(f"chown --no-dereference {uid} {shlex.quote(path)}"),
                node,
            )
