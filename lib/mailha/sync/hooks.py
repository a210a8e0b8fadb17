# SPDX-License-Identifier: GPL-2.0-or-later
"""Run what new configuration needs on the standby node: reloads, tables for Postfix.

A command is known by a short text ("postmap /etc/postfix/virtual", "daemon-reload", "reload
postfix"), so that what is due can be remembered; which program that is, is decided here and not by
the sender. None of them ever writes a file that is replicated, or the two nodes would differ
because of it: where the sender's virtual.db is replicated, nothing makes another one here.

A service that belongs to the cluster is never reloaded: it does not run on the standby node anyway.
"""

from __future__ import annotations

import os
import re
from typing import Collection, Iterable, NamedTuple, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import contents
from mailha.sync import accounts
from mailha.sync.generation import locked
from mailha.sync.manifest import Manifest
from mailha.sync.scanning import Scanner
from mailha.sync.selection import Selection
from mailha.sync.settings import Places

TIMEOUT = 60.0
"""Seconds for one command."""

DAEMON_RELOAD, SYSCTL, NEWALIASES = "daemon-reload", "sysctl", "newaliases"
ACCOUNTS = "accounts"
POSTMAP, RELOAD = "postmap ", "reload "

_TYPES = (".db", ".lmdb", ".cdb", ".dbm")
_UNITS = ("/etc/systemd/system/", "/usr/local/lib/systemd/system/", "/usr/lib/systemd/system/",
          "/lib/systemd/system/")
_SYSCTL = ("/etc/sysctl.conf", "/etc/sysctl.d/")
_POSTFIX = "/etc/postfix/"
_ALIASES = ("/etc/aliases", "/etc/mail/aliases", "/etc/postfix/aliases")
_NO_MAPS = ("main.cf", "master.cf", "dynamicmaps.cf", "makedefs.out", "postfix-files")
# Who writes such a drop-in manages the unit: our guard, and Pacemaker's for its class "systemd".
_MANAGED = ("/zz-mailha.conf", "pacemaker.conf")


class ReloadedService(NamedTuple):
    """A service that runs on both nodes. units: its names. paths: what it reads."""

    units: tuple[str, ...]
    paths: tuple[str, ...]


SERVICES = {
    "postfix": ReloadedService(("postfix.service",), (_POSTFIX,)),
    "apache": ReloadedService(("apache2.service", "httpd.service"), (
        "/etc/apache2/", "/etc/httpd/", "/etc/kopano/webapp/", "/etc/kopano/web/")),
    "nginx": ReloadedService(("nginx.service",), ("/etc/nginx/",)),
}


class Hooks:
    """Decides what is due after changes, and does it.

    services: names of SERVICES that run on both nodes. sysctl: whether kernel settings are to be
    loaded. replicated: what decides whether a file that a command makes is replicated.
    """

    def __init__(self, machine: Machine, selection: Selection, manifest: Manifest,
                 services: Collection[str], *, sysctl: bool) -> None:
        self._machine = machine
        self._selection = selection
        self._manifest = manifest
        self._services = [name for name in SERVICES if name in services]
        self._sysctl = sysctl
        self._end: float | None = None

    def due(self, paths: Iterable[str]) -> set[str]:
        """Return what is due once these paths have changed."""
        found = set()
        for path in paths:
            if path.startswith(_UNITS):
                found.add(DAEMON_RELOAD)
            elif path.startswith(_SYSCTL):
                if self._sysctl:
                    found.add(SYSCTL)
            elif path == accounts.FILE:
                found.add(ACCOUNTS)
            elif path in _ALIASES:
                found.add(NEWALIASES)
            elif path.startswith(_POSTFIX) and not path.endswith(_TYPES) \
                    and os.path.basename(path) not in _NO_MAPS:
                found.add(POSTMAP + path)
            for name in self._services:
                if path.startswith(SERVICES[name].paths):
                    found.add(RELOAD + name)
        return found

    def run(self, names: Iterable[str], timeout: float | None = None) -> dict[str, str]:
        """Do what is due, in the right order; return why something failed, by name.

        timeout: seconds for all of it together, None for as long as each may take.
        """
        failures = {}
        self._end = None if timeout is None else self._machine.clock.monotonic() + timeout
        for name in sorted(names, key=_rank):
            if self._left() <= 0.0:
                failures[name] = "there was no time left for it"
                continue
            try:
                self._run(name)
            except errors.MailhaError as error:
                failures[name] = str(error)
        return failures

    def _run(self, name: str) -> None:
        if name == DAEMON_RELOAD:
            if self._machine.systemd.running():
                self._machine.systemd.reload(timeout=max(0.1, self._left()))
        elif name == SYSCTL:
            self._command("sysctl", "--system")
        elif name == ACCOUNTS:
            warnings = accounts.merge(self._machine, contents.read(self._machine))
            if warnings:
                more = f" (and {len(warnings) - 1} more)" if len(warnings) > 1 else ""
                raise errors.Failed(warnings[0] + more)
        elif name == NEWALIASES:
            if any(self._makes(path) for path in _ALIASES):
                self._command("newaliases")
        elif name.startswith(POSTMAP):
            self._postmap(name[len(POSTMAP):])
        elif name.startswith(RELOAD) and name[len(RELOAD):] in SERVICES:
            self._reload(SERVICES[name[len(RELOAD):]])

    def _postmap(self, path: str) -> None:
        """Make the table of a map, if this node has one that is its own."""
        if self._makes(path) and os.path.isfile(self._machine.root + path):
            kind = self._kind_of_map(path)
            self._command("postmap", f"{kind}:{path}" if kind else path)

    def _makes(self, path: str) -> bool:
        """Tell whether the table of a map is this node's own to make.

        Where the sender's comes along, another one would be a difference between the nodes.
        """
        tables = [path + ending for ending in _TYPES]
        own = [table for table in tables if self._selection.why_not(table)]
        if any(table in self._manifest for table in tables):
            return False
        return any(os.path.exists(self._machine.root + table) for table in own) or (
            own == tables and os.path.exists(self._machine.root + path)
            # Of a README or a key nobody wants a table.
            and (path in _ALIASES or self._kind_of_map(path) is not None))

    def _kind_of_map(self, path: str) -> str | None:
        """Return the kind of table that Postfix reads ("hash"), "" for its usual one.

        None if its configuration does not name the path as a map.
        """
        expression = re.compile(r"(?:\b(hash|btree|lmdb|cdb|dbm|sdbm)|default_database_type\}?):"
                                + re.escape(path) + r"(?=[\s,}]|$)")
        for file in ("main.cf", "master.cf"):
            try:
                text = os.fsdecode(self._machine.files.read(_POSTFIX + file))
            except (OSError, errors.Failed):
                continue
            for line in text.splitlines():
                if not line.lstrip().startswith("#"):
                    found = expression.search(line)
                    if found:
                        return found.group(1) or ""
        return None

    def _reload(self, service: ReloadedService) -> None:
        """Reload a service that runs here and is managed by nobody but systemd."""
        if not self._machine.systemd.running():
            return
        units = self._machine.systemd.units(service.units, timeout=max(0.1, self._left()))
        for unit in units.values():
            if unit.active == "active" and not any(
                    path.endswith(_MANAGED) for path in unit.files):
                self._command("systemctl", "reload", unit.name)

    def _left(self) -> float:
        """Return how many seconds the next command may take."""
        if self._end is None:
            return TIMEOUT
        return min(TIMEOUT, self._end - self._machine.clock.monotonic())

    def _command(self, *argv: str) -> None:
        self._machine.children.run(argv, timeout=max(0.1, self._left()))


def run_due(machine: Machine, resource: str, selection: Selection, services: Sequence[str], *,
            sysctl: bool, timeout: float | None = None) -> dict[str, str]:
    """Do what is due after what this node was sent; return failures by name.

    timeout: seconds for all of it; what there is no time for stays due. Raises errors.Failed.
    """
    places = Places(resource)
    # Also for the sender that is about to start: its unit may only write to what is there.
    places.make(machine)
    manifest = Manifest(machine, places)
    if not manifest.hooks:
        return {}
    due = set(manifest.hooks)
    tables = [path for path in manifest.paths() if path.endswith(_TYPES)]
    scanner = Scanner(machine, selection)
    before = scanner.scan(tables, deep=False).entries
    failures = Hooks(machine, selection, manifest, services, sysctl=sysctl).run(due, timeout)
    after = scanner.scan(tables, deep=False).entries
    with locked(machine, places):
        manifest = Manifest(machine, places)
        # newaliases builds the tables of all files of aliases. That is no change of somebody's.
        manifest.expect({path: entry.fingerprint for path, entry in after.items()
                         if entry != before.get(path)}, {}, ())
        manifest.agree({}, done=due - failures.keys())
    return failures


def _rank(name: str) -> tuple[int, str]:
    """Order: systemd and the kernel first, services last, when all that they read is there."""
    if name in (ACCOUNTS, DAEMON_RELOAD, SYSCTL):
        return 0, name
    return (2 if name.startswith(RELOAD) else 1), name
