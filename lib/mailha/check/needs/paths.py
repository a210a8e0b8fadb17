# SPDX-License-Identifier: GPL-2.0-or-later
"""The paths that the site's configuration names, but that do not move with the mail.

config-sync copies a setting at once, but not the certificate in /root or the log directory that it
names. Both nodes read their own copy of the configuration, and try each word as a path.

The rules are silent about what the active node lacks too, about comments and scripts, about
temporary files, and about what belongs to the machine. A file that a service writes needs only its
directory.
"""

from __future__ import annotations

import hashlib
import os
import re
import stat
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain
from typing import Collection, Iterator, Sequence

from mailha.check.companions import BY_SETUP
from mailha.check.needs import sources
from mailha.check.needs.programs import MAX_LINKS, TEMPORARY
from mailha.common.errors import join_names, printable
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.machine import Machine
from mailha.products.postfix.agent import DEFAULT_QUEUE
from mailha.services.contents import Contents
from mailha.site import places
from mailha.site.packages import SITE, PackageDatabase, kind_of, matcher
from mailha.site.places import is_within
from mailha.sync.scanning import LARGEST_FILE
from mailha.sync.selection import NOT_SELECTED, select_site

_PATH = re.compile(r"""(?=["'](/[^"']+)["'])|(?<![\w./~*})-])(/[\w./+@-]+)""")

_SKIPPED = (*TEMPORARY, "/proc", "/sys", "/dev", "/snap", "/etc/alternatives", DEFAULT_QUEUE)

_is_output = matcher("/var/log/* /var/cache/* /var/backups/* *.log *.pid *.lock".split())


@dataclass
class PathFacts:
    """The paths on one node, without links in their directories.

    needed: those that exist and do not move, each with a file that names it.
    absent: of each path that does not exist, the beginning up to the first missing name.
    changed: the digest of each changed file of the site's packages.
    """

    needed: dict[str, str] = field(default_factory=dict)
    absent: list[str] = field(default_factory=list)
    changed: dict[str, str] = field(default_factory=dict)


class PathSearch:
    """Looks for the named paths on this node. Raises errors.Failed.

    disks: the mount points of the mail disks. Neither they nor network mounts are accessed.
    """

    def __init__(self, machine: Machine, site: Contents, disks: Sequence[str]) -> None:
        self._machine = machine
        self._site = site
        self._database = PackageDatabase(machine)
        self._selection = select_site(machine, site)
        self._skipped = {*_SKIPPED, *disks, *site.mounts, *places.foreign_mounts(machine)}
        self._skipped.update(site.machine, *site.local.values())

    def named(self) -> PathFacts:
        """Return the needed and the absent paths."""
        facts, files = PathFacts(), sources.site_files(self._machine, self._site)
        seen = {file.path for file in files}
        for file in files:  # the list grows by the included files
            for word in _words(file):
                for path, status in self._walk(word):
                    reason = self._selection.why_not(path)
                    if status is None:
                        facts.absent.append(path)
                    if reason == NOT_SELECTED and (needed := self._need(path, status, file.path)):
                        facts.needed.setdefault(needed, file.path)
                    elif not reason and status and path not in seen:
                        seen.add(path)
                        files += sources.read_files(self._machine, [path])
        # A word with a single slash may be a part of a key or a password.
        facts.absent = sorted({path for path in facts.absent if path.count("/") > 1})
        return facts

    def changed(self) -> dict[str, str]:
        """Return PathFacts.changed."""
        digests = {}
        for path in places.changed_files(self._machine, self._database, self._skipped):
            with suppress(OSError), open(self._machine.root + path, "rb") as file:
                digests[path] = hashlib.sha256(file.read(LARGEST_FILE)).hexdigest()[:16]
        return digests

    def _walk(self, word: str) -> Iterator[tuple[str, os.stat_result | None]]:
        """Yield each link on the way, and then the path. A missing name ends the way with None."""
        path, names, links = "/", word.split("/"), 0
        while names and links < MAX_LINKS:
            path = os.path.normpath(os.path.join(path, names.pop(0)))
            if path in self._skipped:
                return
            try:
                status = os.lstat(self._machine.root + path)
            except FileNotFoundError:
                yield path, None
                return
            except OSError:
                return
            if stat.S_ISLNK(status.st_mode):
                target = self._machine.files.link(path)
                if not is_within(target, _SKIPPED):
                    yield path, status
                path = "/" if target.startswith("/") else os.path.dirname(path)
                names, links = [*target.split("/"), *names], links + 1
            elif not names:
                yield path, status

    def _need(self, path: str, status: os.stat_result | None, file: str) -> str:
        """Return what the other node must have for the sake of a path, or ""."""
        if status is None and not _is_output(path):
            return ""
        if status is None or _is_written(path, status, file):
            path = os.path.dirname(path)
        if area := re.match(r"/var/(log|cache)/([^/]+)", path):
            if kind_of(area[2], area[2]) != SITE:
                return ""
            if area[1] == "cache":  # a service creates the directories below its own
                path = area[0]
        return path if path.count("/") > 1 and self._database.kinds(path) <= {SITE} else ""


def _words(file: sources.ConfigurationFile) -> list[str]:
    """Return the words that may be paths. A script names many that it can do without."""
    if file.is_script:
        return []
    matches = chain.from_iterable(map(_PATH.findall, file.lines))
    return sorted({quoted or plain for quoted, plain in matches})


def _is_written(path: str, status: os.stat_result, file: str) -> bool:
    """Return True for a file that a service or a job may have created. file: names the path."""
    if stat.S_ISDIR(status.st_mode):
        return False
    if stat.S_ISLNK(status.st_mode):
        return bool(_is_output(path)) and path.count("/") > 3  # such as app/current.log
    if _is_output(path) or not stat.S_ISREG(status.st_mode) or status.st_size > LARGEST_FILE:
        return True
    if file.startswith(sources.CRON):
        return not status.st_mode & stat.S_IXUSR
    return path.startswith("/var/") and status.st_uid != os.geteuid()


def lacking(used: PathFacts, present: PathFacts) -> dict[str, str]:
    """Return the paths that the active node needs and the standby lacks, each with its file."""
    return {path: file for path, file in used.needed.items() if is_within(path, present.absent)}


def find_problems(
    used: PathFacts,
    present: PathFacts,
    standby: str,
    uncopied: Collection[str],
    data: Sequence[str],
) -> Iterator[Finding]:
    """Yield what the standby lacks, or has in another version.

    uncopied, data: the active node's SiteFacts.files, and its SiteFacts.directories.
    """
    by_file: dict[str, list[str]] = {}
    for path, file in sorted(lacking(used, present).items()):
        if not is_within(path, data):  # "site-data" reports those
            by_file.setdefault(file, []).append(path)
    for file, paths in by_file.items():
        text = printable(f"{standby} lacks {join_names(paths)}, which {file} names")
        why = "After a failover, the service or job that uses it may fail."
        yield Finding(catalog.PATH_MISSING, WARNING, text, why, BY_SETUP, standby)
    changed = [path for path in uncopied if used.changed.get(path) != present.changed.get(path)]
    if changed:
        text = f"{standby} lacks the changes to the packaged {join_names(changed)}"
        why = "After a failover, a patch or a trusted certificate is missing."
        yield Finding(catalog.PATH_MISSING, WARNING, text, why, BY_SETUP, standby)
