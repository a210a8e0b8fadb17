# SPDX-License-Identifier: GPL-2.0-or-later
"""An extracted backup. mailha never sees the archive, so it checks what the extraction has left."""

from __future__ import annotations

import contextlib
import glob
import os
import re
import stat
import time
from pathlib import Path
from typing import Any, Collection, Iterator

from mailha.cluster import cib
from mailha.common import errors
from mailha.node import parents
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.node.packages import Version
from mailha.products.catalog import PRODUCTS
from mailha.products.dumps import kind_of, sqlite
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.postfix.ownership import MARK
from mailha.products.product import Product
from mailha.services import contents, release
from mailha.services.data import MARKER
from mailha.site.backup import layout
from mailha.site.docker import engine
from mailha.site.inventory.places import matches, read_text
from mailha.site.records import spare
from mailha.steps import skeleton
from mailha.steps.state import MOVED
from mailha.steps.users import AccountFiles
from mailha.sync import generation
from mailha.tasks import description
from mailha.tasks.restore import older_backups

AGAIN = "extract the whole backup again as root, into a new directory"

WORK, BEFORE, UNDONE = layout.OF_RESTORE

LOST_AND_FOUND = "lost+found"

OF_DISK = (WORK, BEFORE, UNDONE, MARK, MARKER, MOVED, generation.NAME, spare.KEYS, LOST_AND_FOUND)
"""The beginnings of the names that belong to a disk. They are neither restored nor set aside."""

VERSION = "version"
"""The name for --ignore that lets a newer release convert the restored data."""


class ExtractedBackup:
    """The backup in a directory. The constructor and the checks raise errors.Failed.

    ignored: the values of --ignore.
    files: the backup as a machine, for reading.
    identity: distinguishes it from other backups.
    facts: its description, which older_backups has completed.
    warnings: what each restore of it must say.
    """

    def __init__(self, directory: str, ignored: Collection[str] = ()) -> None:
        self.directory = os.path.realpath(directory)
        self.ignored = ignored
        self.files = Machine(self.directory)
        if not os.path.isdir(self.directory):
            problem = "is not a directory" if os.path.exists(self.directory) else "does not exist"
            raise errors.Failed(
                f"{directory} {problem}",
                remedy="extract the backup as root into a new directory, and name that directory",
            )
        if self.directory == "/" or not os.path.isfile(self.directory + description.CIB):
            if os.path.isfile(f"{self.directory}/dumps/cib.xml"):
                raise errors.Failed(
                    f"the paths in {directory} have lost their leading directories, as they do "
                    "with rsync without -R",
                    remedy="add -R to the backup command. To use this copy, move each of the paths "
                    f"in dumps/description.json back, such as dumps to {layout.DIRECTORY[1:]}",
                )
            raise errors.Failed(
                f"{directory} is not a whole backup of mailha: it lacks {description.CIB[1:]}",
                remedy=f"name the directory that has the backup's etc and var, or {AGAIN}",
            )
        for name in self.files.files.names(layout.DIRECTORY):
            _require_only_root_writes(f"{self.directory}{layout.DIRECTORY}/{name}")
        self.identity = description.digest(self.directory + older_backups.main_file(self.files))
        self.cib = cib.parse(self.files.files.read(description.CIB, description.MAX_SIZE))
        self.site = layout.read_site_list(self.files)
        if self.files.files.exists(description.SITE):
            text = self.files.files.read(description.SITE, contents.MAX_FILE_SIZE)
            self.site = contents.parse(os.fsdecode(text))
        self.facts, self.warnings = older_backups.describe(
            self.files, self.cib, self.site, self.dump_file
        )

    @property
    def title(self) -> str:
        """The backup in words."""
        return f"the backup of {time.strftime('%F %H:%M', time.localtime(self.facts.time))}"

    @property
    def closed_ports(self) -> str:
        """The text of closed_ports.FILE for a machine without a firewall, or ""."""
        return older_backups.closed_ports_text(self.files, self.facts)

    @property
    def sudo_rules(self) -> dict[str, Any]:
        """Description.sudo. --ignore FILE leaves out the accounts that this file names."""
        rules = older_backups.sudo_accounts(self.files, self.facts, self.site)
        for name, members in list(rules.items()):
            is_ignored = any(is_within(path, self.ignored) for path in members["files"])
            if is_ignored or name in self.ignored or not members["is_of_site"]:
                del rules[name]
        return rules

    @property
    def is_readable_by_all(self) -> bool:
        """True if all users can enter it. tar creates parents such as root/ with mode 0755."""
        return parents.is_reachable(f"{self.directory}/etc")

    def make_private(self) -> None:
        """Let only the owner enter the backup, if all users can."""
        if not self.is_readable_by_all:
            return
        try:
            os.chmod(self.directory, 0o700)
        except OSError as error:
            raise errors.Failed(
                f"all users can read the backup in {self.directory}, and its mode cannot be "
                f"changed: {error.strerror}",
                remedy="move or mount it below a directory that only root can enter",
            ) from None

    def container_queues(self) -> list[str]:
        """Return the queue directories of the containers."""
        return older_backups.container_queues(self.files, self.facts, self.site)

    def repositories(self, manager: str) -> dict[str, Any]:
        """Return the files that name the repositories of a package manager."""
        return older_backups.repository_files(self.files, self.facts, manager)

    def closed_parents(self) -> list[Any]:
        """Return the closed directories above the backup's paths, as Description.parents."""
        return older_backups.closed_parents(self.files, self.facts)

    def close_parents(self, machine: Machine) -> None:
        """Give a machine the closed directories above the backup's paths."""
        if failures := skeleton.create(machine, self.closed_parents()):
            self.refuse(
                "parents",
                f"cannot close {errors.join_names(failures)}, so all users could read the "
                "restored files there",
                "make that path a directory, and run the command again",
                "restore them anyway",
            )

    def has(self, path: str) -> bool:
        """Return True if the backup has a directory, and no link leads to it."""
        copy = self.directory + path
        return os.path.isdir(copy) and os.path.realpath(copy) == copy

    def owner_of(self, path: str) -> int:
        """Return the uid of a directory. The backup program may have got only its contents."""
        if path in self.facts.sample and not is_within(path, self.facts.paths):
            return self.facts.sample[path][0]
        return os.stat(self.directory + path).st_uid

    def refuse(self, name: str, problem: str, remedy: str, override: str) -> None:
        """Raise errors.Failed unless --ignore has this name. override: what happens then."""
        if name not in self.ignored:
            raise errors.Failed(problem, remedy=f"{remedy}; or {override} with --ignore {name}")

    def require_paths(self, paths: Collection[str]) -> Iterator[str]:
        """Refuse missing paths and changed owners. Yield a warning for each small gap."""
        for name, cause in self.facts.failed_dumps.items():
            yield (
                f"warning: {name} gets the files that were copied while it ran, and may not start, "
                f"because its dump failed: {errors.printable(cause)}"
            )
        for top in paths:
            if os.path.basename(top).startswith(OF_DISK):
                continue
            sample = [path for path in self.facts.sample if is_within(path, [top])]
            missing = [path for path in sample if not os.path.lexists(self.directory + path)]
            # A few directories may have been deleted during the backup, or excluded from it.
            lacks_most = len(missing) > len(sample) / 2
            if not os.path.lexists(self.directory + top) or lacks_most:
                lacking = errors.printable(min(missing, default=top))
                self.refuse(top, f"the backup lacks {lacking}", AGAIN, "restore the rest")
            if missing:
                yield f"warning: the backup lacks {errors.printable(errors.join_names(missing))}"
            for path in sorted(set(sample).difference(missing)):
                status = os.lstat(self.directory + path)
                uid, gid, _ = self.facts.sample[path]
                if (status.st_uid, status.st_gid) != (uid, gid):
                    problem = (
                        f"{self.directory}{errors.printable(path)} has uid:gid {status.st_uid}:"
                        f"{status.st_gid}, but was saved with {uid}:{gid}"
                    )
                    self.refuse(top, problem, f"{AGAIN} (tar needs --numeric-owner)", "keep that")

    @property
    def sqlite_copies(self) -> str:
        """The archive with the copies of the SQLite databases; "" if their files are used."""
        if not self.facts.sqlite or sqlite.NAME in self.ignored:
            return ""
        return self.directory + layout.SQLITE_COPIES

    def dump_file(self, name: str) -> str:
        """Return the path of a database's dump."""
        kind = kind_of(name)
        return f"{self.directory}{layout.DIRECTORY}/{name}.{kind.suffix if kind else ''}"

    def dumps_to_load(self) -> list[str]:
        """Refuse damaged dumps and live files. Return the databases that get their dumps."""
        override = "use the database's files"
        if not self.facts.is_stopped:
            override += " at your risk"
        other = "use another backup"
        if engine.is_mail_server(self.site) and not self.facts.is_stopped:
            problem = "the containers may have been running during the backup, and have no dumps"
            self.refuse("docker", problem, "use a backup that was made with --stop", override)
        dumps = dict(self.facts.dumps)
        for name in self.facts.failed_dumps:
            dumps.pop(name, None)
        for name, digest in dumps.items():
            file = self.dump_file(name)
            if name in self.facts.omitted:
                self._require_only_copy(name, digest)
            elif not os.path.exists(file):
                if digest or not self.facts.is_stopped:
                    self.refuse(name, f"the backup has no dump of {name}", other, override)
            elif not _is_intact(name, file, digest):
                self.refuse(name, f"{file} is damaged", f"{AGAIN}, or {other}", override)
        if file := self.sqlite_copies:
            if not os.path.isfile(file) or description.digest(file) != self.facts.sqlite:
                problem = f"{file} is missing or damaged"
                self.refuse(sqlite.NAME, problem, f"{AGAIN}, or {other}", override)
        if self.facts.is_stopped:
            return []
        names = []
        for name in dumps:
            is_only_copy = name in self.facts.omitted
            if is_only_copy or name not in self.ignored:
                names.append(name)
        return names

    def _require_only_copy(self, name: str, digest: str) -> None:
        """Check a dump without which there is no database. --ignore accepts a corrected one."""
        file = self.dump_file(name)
        remedy = f"{AGAIN}, or use another backup"
        if not os.path.isfile(file) or not _is_complete(name, file):
            problem = f"{file} is missing or incomplete, and the backup has no other copy of {name}"
            raise errors.Failed(problem, remedy=remedy)
        if digest and description.digest(file) != digest:
            self.refuse(name, f"{file} is damaged or was changed", remedy, "load it as it is")

    def newer_products(self, machine: Machine) -> dict[Product, Version]:
        """Refuse software that must not open the data. Return that which will convert them."""
        newer = {}
        for path, product, last_version in self._last_runs():
            with contextlib.suppress(errors.NotInstalled):  # the agent knows other places
                installed = product.installed_version(machine, layout.QUERY_TIMEOUT)
                problem = (
                    f"the backup has the data of {product.name} {last_version}, but {installed} is "
                    "installed"
                )
                # The versions of one release of MariaDB read each other's data.
                is_equivalent = product is MARIADB and installed.release == last_version.release
                if installed.older(last_version) and not is_equivalent:
                    remedy = _update_remedy(machine, product)
                    if _owner(self.files, path) == os.geteuid():
                        raise errors.Failed(problem, remedy=remedy)
                    self.refuse(path, problem, remedy, "distrust the record, which is not root's,")
                if product.needs_approval(installed, last_version):
                    self.refuse(VERSION, problem, "install that release", "let it convert the data")
                    newer[product] = installed
        return newer

    def _last_runs(self) -> Iterator[tuple[str, Product, Version]]:
        """Yield the path of each record, its product, and the version that last ran.

        A package may have given the record to the product's user. That user can change the data
        anyway, and its record leads at most to a refusal that the administrator can override.
        """
        uids = AccountFiles(read_text(self.files, "/etc/passwd"), "").uids
        for path in _near_top(self.files, self.facts.points, release.RECORD_FILE_NAME):
            owner = _owner(self.files, path)
            try:
                content = self.files.files.read(path, release.MAX_RECORD_SIZE)
                ran = release.parse(content, self.directory + path)
            except errors.Failed:
                if owner == os.geteuid():
                    raise
                continue
            for product in PRODUCTS:
                is_trusted = owner in (os.geteuid(), *map(uids.get, product.users))
                if product.agent.name == ran.software and is_trusted:
                    yield path, product, ran.version


def _update_remedy(machine: Machine, product: Product) -> str:
    remedy = f"update {product.name}, and run this command again"
    codename = re.search(r"(?m)^VERSION_CODENAME=(\w+)", read_text(machine, "/etc/os-release"))
    if codename and product.package:
        command = f"apt install -t {codename[1]}-backports {product.package}"
        remedy += f"; if it came from the backports, that needs '{command}'"
    return remedy


def own_files(machine: Machine, directories: Collection[str], name: str) -> list[str]:
    """Return the files of this name that root has put near the top of some data directories."""
    paths = _near_top(machine, directories, name)
    return [path for path in paths if _owner(machine, path) == os.geteuid()]


def _near_top(machine: Machine, directories: Collection[str], name: str) -> Iterator[str]:
    """Yield the regular files of this name to which no link leads."""
    for directory in directories:
        for depth in range(3):
            for path in matches(machine, f"{glob.escape(directory)}{'/*' * depth}/{name}"):
                file = machine.root + path
                if os.path.realpath(file) == file and os.path.isfile(file):
                    yield path


def _owner(machine: Machine, path: str) -> int:
    return os.lstat(machine.root + path).st_uid


def _require_only_root_writes(file: str) -> None:
    """A backup brings programs and accounts, so a user who can change it can become root."""
    for path in (Path(file), *Path(file).parents):
        status = path.lstat()
        is_open = status.st_mode & 0o022 and not status.st_mode & stat.S_ISVTX
        is_of_root = status.st_uid in (0, os.geteuid())
        if is_open or not is_of_root:
            raise errors.Failed(
                f"other users than root can change {path}",
                remedy=f"{AGAIN} such as /var/backups/restore",
            )


def _is_intact(name: str, file: str, digest: str) -> bool:
    """Check a dump by its digest, or by its ending if the digest is ""."""
    if digest:
        return description.digest(file) == digest
    return _is_complete(name, file)


def _is_complete(name: str, file: str) -> bool:
    kind = kind_of(name)
    with open(file, "rb") as dump:
        dump.seek(max(0, os.path.getsize(file) - 1024))
        return kind is not None and kind.ending.encode() in dump.read()
