# SPDX-License-Identifier: GPL-2.0-or-later
"""The paths that the site's configuration names, but that do not move with the mail.

config-sync copies a setting at once, but not the certificate in /root or the log directory that it
names. Both nodes read their own copy of the configuration, and try each word as a path.

The rules are silent about what the active node lacks too, about comments and scripts, about
temporary files, and about what belongs to the machine. They report a log or its directory only if
mailha.steps.new_paths cannot create it. Any other file that a service writes needs only its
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
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.products.postfix.agent import DEFAULT_QUEUE
from mailha.services.contents import Contents
from mailha.site.inventory import places
from mailha.site.inventory.packages import SITE, PackageReader, kind_of, matcher
from mailha.sync import needed
from mailha.sync.scanning import LARGEST_FILE
from mailha.sync.selection import NOT_SELECTED, select_site

_PATH = re.compile(r"""(?=["'](/[^"']+)["'])|(?<![\w./~*})-])(/[\w./+@-]+)""")

_SKIPPED = (*TEMPORARY, "/proc", "/sys", "/dev", "/snap", "/etc/alternatives", DEFAULT_QUEUE)

_is_output = matcher("/var/log/* /var/cache/* /var/backups/* *.log *.pid *.lock".split())
_is_log = matcher(["/var/log/*", "*.log"])

RECORD = "/var/lib/mailha/created-paths.json"
MAX_AGE = 1800.0
"""The active node sends its paths every ten minutes. An older record shows that this fails."""


@dataclass
class CreatedPaths:
    """What this node has created as the standby, and the reason for each failure."""

    time: float = 0.0
    inodes: dict[str, int] = field(default_factory=dict)
    failed: dict[str, str] = field(default_factory=dict)


@dataclass
class PathFacts:
    """The paths on one node, without links in their directories.

    needed: those that exist and do not move, each with a file that names it.
    absent: of each path that does not exist, the beginning up to the first missing name.
    changed: the digest of each changed file of the site's packages.
    empty: like needed, but an empty copy is enough.
    of_jobs: the files among those that only jobs read.
    digests: those of the needed files that the administrator maintains.
    failed: see CreatedPaths; None if the node has not been asked to create paths lately.
    """

    needed: dict[str, str] = field(default_factory=dict)
    absent: list[str] = field(default_factory=list)
    changed: dict[str, str] = field(default_factory=dict)
    empty: dict[str, str] = field(default_factory=dict)
    of_jobs: list[str] = field(default_factory=list)
    digests: dict[str, str] = field(default_factory=dict)
    failed: dict[str, str] | None = None


class PathSearch:
    """Looks for the named paths on this node. Raises errors.Failed.

    disks: the mount points of the mail disks. Neither they nor network mounts are accessed.
    """

    def __init__(
        self,
        machine: Machine,
        site: Contents,
        disks: Sequence[str],
        packages: PackageReader | None = None,
    ) -> None:
        self._machine = machine
        self._site = site
        self._database = (packages or PackageReader(machine)).read()
        self._selection = select_site(machine, site)
        self._skipped = {*_SKIPPED, *disks, *site.mounts, *places.foreign_mounts(machine)}
        self._skipped.update(site.machine, *site.local.values())

    def named(self) -> PathFacts:
        """Return the needed and the absent paths."""
        facts, files = PathFacts(), sources.site_files(self._machine, self._site)
        jobs, seen = sources.job_units(self._site), {file.path for file in files}
        of_jobs = [file for file in files if sources.is_job_file(file.path, jobs)]
        others = [file for file in files if not sources.is_job_file(file.path, jobs)]
        self._search(others, seen, facts)
        self._search(of_jobs, seen, facts)
        facts.of_jobs = [file.path for file in of_jobs]
        for path in facts.needed:
            # In /var, the site's data move with the mail. Each node generates the rest.
            is_generated = path.startswith("/var/") or path in self._database.owners
            is_link = self._machine.files.link(path)
            if not (is_generated or is_link) and (digest := needed.digest(self._machine, path)):
                facts.digests[path] = digest[:16]
        # A word with a single slash may be a part of a key or a password.
        facts.absent = sorted({path for path in facts.absent if path.count("/") > 1})
        record = documents.read(self._machine, RECORD, CreatedPaths)
        if record and self._machine.clock.wall() - record.time < MAX_AGE:
            facts.failed = record.failed
        return facts

    def _search(
        self, files: list[sources.ConfigurationFile], seen: set[str], facts: PathFacts
    ) -> None:
        for file in files:  # the list grows by the included files
            for word in _words(file):
                for path, status in self._walk(word):
                    reason = self._selection.why_not(path)
                    if status is None:
                        facts.absent.append(path)
                    if reason == NOT_SELECTED:
                        self._add(path, status, file.path, facts)
                    elif not reason and status and path not in seen:
                        seen.add(path)
                        files += sources.read_files(self._machine, [path])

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

    def _add(self, path: str, status: os.stat_result | None, file: str, facts: PathFacts) -> None:
        """Add what the other node must have for the sake of a path."""
        if status is None and not _is_output(path):
            return
        is_log = status and stat.S_ISREG(status.st_mode) and _is_log(path)
        if status is None or (_is_written(path, status, file) and not is_log):
            path = os.path.dirname(path)
        area = re.match(r"/var/(log|cache)/([^/]+)", path)
        if area and kind_of(area[2], area[2]) != SITE:
            return
        if path.count("/") > 1 and self._database.kinds(path) <= {SITE}:
            is_empty = is_log or (area and not self._machine.files.link(path))
            (facts.empty if is_empty else facts.needed).setdefault(path, file)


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
    named = {**used.needed, **used.empty}
    return {path: file for path, file in named.items() if is_within(path, present.absent)}


def find_problems(
    used: PathFacts,
    present: PathFacts,
    standby: str,
    uncopied: Collection[str],
    data: Sequence[str],
    how_to_copy: str,
) -> Iterator[Finding]:
    """Yield what the standby lacks, or has in another version.

    uncopied, data: the active node's SiteFacts.files, and its SiteFacts.directories.
    how_to_copy: the remedy for another version of a file.
    """
    groups: dict[tuple[str, str, str], list[str]] = {}
    for path, file in sorted(lacking(used, present).items()):
        level, remedy = NOTE if file in used.of_jobs else WARNING, BY_SETUP
        if path in used.empty:
            if present.failed is None:
                level = NOTE
            elif path in present.failed:
                remedy = f"create it with its owner and mode; mailha cannot: {present.failed[path]}"
            else:
                continue  # the timer or the next switchover creates it
        if not is_within(path, data):  # "site-data" reports those
            groups.setdefault((file, level, remedy), []).append(path)
    for (file, level, remedy), paths in groups.items():
        kind = catalog.MINOR_PATH_MISSING if level == NOTE else catalog.PATH_MISSING
        text = printable(f"{standby} lacks {join_names(paths)}, which {file} names")
        why = "After a failover, the service or job that uses it may fail."
        yield Finding(kind, level, text, why, remedy, standby)
    for path, digest in used.digests.items():
        if present.digests.get(path, digest) != digest and not is_within(path, data):
            yield _other_version(path, used, standby, how_to_copy)
    changed = [path for path in uncopied if used.changed.get(path) != present.changed.get(path)]
    if changed:
        text = f"{standby} lacks the changes to the packaged {join_names(changed)}"
        why = "After a failover, a patch or a trusted certificate is missing."
        yield Finding(catalog.PATH_MISSING, WARNING, text, why, BY_SETUP, standby)


def _other_version(path: str, used: PathFacts, standby: str, remedy: str) -> Finding:
    file = used.needed[path]
    is_of_job = file in used.of_jobs
    return Finding(
        catalog.MINOR_PATH_MISSING if is_of_job else catalog.PATH_MISSING,
        NOTE if is_of_job else WARNING,
        printable(f"{standby} has another version of {path}, which {file} names"),
        "After a failover, the service or job that uses it may have old settings.",
        remedy,
        standby,
    )
