# SPDX-License-Identifier: GPL-2.0-or-later
"""Run the hooks on the standby after a change: reload services, and build lookup tables.

A hook is a command that puts a received file into effect. It has a short name, such as
"daemon-reload" or "reload apache". The names of the hooks that have yet to run are stored in the
manifest (mailha.sync.manifest), so they survive a crash. The receiver, not the sender, decides
which program a name stands for. A hook must never write a replicated file, because the nodes would
then differ.

A service that the cluster manages is never reloaded, because it does not run on the standby.
"""

from __future__ import annotations

from typing import Collection, Iterable, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import contents, guards
from mailha.sync import accounts, building
from mailha.sync.generation import locked
from mailha.sync.manifest import Manifest
from mailha.sync.profile import ReloadedService
from mailha.sync.profiles import PROFILES
from mailha.sync.scanning import Scanner
from mailha.sync.selection import Selection, profile, select
from mailha.sync.settings import SyncPlaces, SyncSettings

TIMEOUT = 60.0
"""Timeout for one command, in seconds."""

DAEMON_RELOAD, SYSCTL, ACCOUNTS, RELOAD = "daemon-reload", "sysctl", "accounts", "reload "
APPARMOR, SYSLOG = "apparmor", "syslog"
"""The hook names. RELOAD is a prefix and is followed by the service name."""

_UNIT_DIRECTORIES = ("/etc/systemd/system/", "/usr/local/lib/systemd/system/",
                     "/usr/lib/systemd/system/", "/lib/systemd/system/")
_SYSLOG = ReloadedService(("rsyslog.service", "syslog-ng.service"),
                          ("/etc/rsyslog.", "/etc/syslog-ng/"))
_SYSCTL_PATHS = ("/etc/sysctl.conf", "/etc/sysctl.d/")
# These systemd drop-ins mark a unit that the cluster manages: mailha's guard, which keeps the unit
# from starting on the standby, and Pacemaker's override.
_CLUSTER_DROP_INS = ("/zz-mailha.conf", "pacemaker.conf")

# A request does not contain the name of the profile, so the receiver uses all profiles.
SERVICES = {"nginx": ReloadedService(("nginx.service",), ("/etc/nginx/",)),
            **{name: service for profile in PROFILES.values()
               for name, service in profile.services.items()}}
TABLE_BUILDERS = tuple(dict.fromkeys(
    builder for profile in PROFILES.values() for builder in profile.tables))


class Hooks:
    """Decides which hooks a change needs, and runs them.

    selection, manifest: used to decide which tables are replicated.
    services: the names of the SERVICES that run on both nodes.
    sysctl: True to load changed kernel settings.
    """

    def __init__(self, machine: Machine, selection: Selection, manifest: Manifest,
                 services: Collection[str], *, sysctl: bool) -> None:
        self._machine = machine
        self._selection = selection
        self._manifest = manifest
        self._services = [name for name in SERVICES if name in services]
        self._sysctl = sysctl
        self._deadline: float | None = None

    def due(self, paths: Iterable[str]) -> set[str]:
        """Return the names of the hooks that must run after these paths have changed."""
        names = set()
        for path in paths:
            if path.startswith(_UNIT_DIRECTORIES):
                names.add(DAEMON_RELOAD)
            elif path.startswith(_SYSCTL_PATHS):
                if self._sysctl:
                    names.add(SYSCTL)
            elif path.startswith("/etc/apparmor.d/"):
                names.add(APPARMOR)
            elif path.startswith(_SYSLOG.paths):
                names.add(SYSLOG)
            elif path == accounts.FILE:
                names.add(ACCOUNTS)
            else:
                names.update(filter(None, (builder.hook_for(path) for builder in TABLE_BUILDERS)))
            names.update(building.due(path))
            for name in self._services:
                if path.startswith(SERVICES[name].paths):
                    names.add(RELOAD + name)
        return names

    def run(self, names: Iterable[str], timeout: float | None = None) -> dict[str, str]:
        """Run hooks in the right order. Return the reason for each failure, by hook name.

        timeout: the total time for all hooks, in seconds. With None, each command may take TIMEOUT.
        """
        failures = {}
        self._deadline = None if timeout is None else self._machine.clock.monotonic() + timeout
        for name in sorted(names, key=_rank):
            if self._time_left() <= 0.0:
                failures[name] = "skipped because no time was left"
                continue
            try:
                self._run(name)
            except errors.MailhaError as error:
                failures[name] = str(error)
        return failures

    def _run(self, name: str) -> None:
        if name == DAEMON_RELOAD:
            guards.repair_order(self._machine)
            if self._machine.systemd.running():
                self._machine.systemd.reload(timeout=max(0.1, self._time_left()))
        elif name == SYSCTL:
            self._command("sysctl", "--system")
        elif name == APPARMOR:
            self._reload(ReloadedService(("apparmor.service",), ()))
        elif name == SYSLOG:
            restart_syslog(self._machine, max(0.1, self._time_left()))
        elif name in building.BUILDS:
            building.run(self._machine, name, max(0.1, self._time_left()))
        elif name == ACCOUNTS:
            warnings = accounts.merge(self._machine, contents.read(self._machine))
            if warnings:
                more = f" (and {len(warnings) - 1} more)" if len(warnings) > 1 else ""
                raise errors.Failed(warnings[0] + more)
        elif name.startswith(RELOAD) and name[len(RELOAD):] in SERVICES:
            self._reload(SERVICES[name[len(RELOAD):]])
        else:
            for builder in TABLE_BUILDERS:
                argv = builder.command(self._machine, name, self._selection.why_not, self._manifest)
                if argv:
                    self._command(*argv)

    def _reload(self, service: ReloadedService) -> None:
        """Reload a service if it is running on this node and the cluster does not manage it."""
        if not self._machine.systemd.running():
            return
        units = self._machine.systemd.units(service.units, timeout=max(0.1, self._time_left()))
        for unit in units.values():
            if unit.active == "active" and not any(
                    path.endswith(_CLUSTER_DROP_INS) for path in unit.files):
                self._command("systemctl", "reload", unit.name)

    def _time_left(self) -> float:
        """Return how many seconds the next command may take."""
        if self._deadline is None:
            return TIMEOUT
        return min(TIMEOUT, self._deadline - self._machine.clock.monotonic())

    def _command(self, *argv: str) -> None:
        self._machine.children.run(argv, timeout=max(0.1, self._time_left()))


def restart_syslog(machine: Machine, timeout: float) -> None:
    """Make a running syslog daemon read the site's rules. rsyslog cannot reload them."""
    if machine.systemd.running():
        for unit in machine.systemd.active(_SYSLOG.units, timeout=timeout):
            machine.children.run(["systemctl", "try-restart", "--no-block", unit], timeout=timeout)


def run_pending(machine: Machine, resource: str, selection: Selection, services: Sequence[str], *,
                sysctl: bool, timeout: float | None = None) -> dict[str, str]:
    """Run the pending hooks of a resource. Return the reason for each failure, by hook name.

    timeout: the total time for all hooks, in seconds. A hook that is skipped stays pending.
    Raises errors.Failed.
    """
    places = SyncPlaces(resource)
    # Create the directories even if no hook is pending: the agent calls this function before it
    # starts the sender, whose unit can write only to directories that already exist.
    places.make(machine)
    manifest = Manifest(machine, places)
    if not manifest.hooks:
        return {}
    due = set(manifest.hooks)
    suffixes = tuple(suffix for builder in TABLE_BUILDERS for suffix in builder.suffixes)
    tables = [path for path in manifest.paths() if path.endswith(suffixes)]
    scanner = Scanner(machine, selection)
    before = scanner.scan(tables, deep=False).entries
    failures = Hooks(machine, selection, manifest, services, sysctl=sysctl).run(due, timeout)
    after = scanner.scan(tables, deep=False).entries
    with locked(machine, places):
        manifest = Manifest(machine, places)
        # As a side effect, a hook may have rebuilt a replicated table. Accept the new fingerprint,
        # or the next comparison would report the table as changed on the standby.
        manifest.expect({path: entry.fingerprint for path, entry in after.items()
                         if entry != before.get(path)}, {}, ())
        manifest.agree({}, done=due - failures.keys())
    return failures


def run_on_sender(machine: Machine, settings: SyncSettings, timeout: float) -> dict[str, str]:
    """Run the hooks still pending for changes that this node received as the standby.

    The sender cannot run them, because its unit may not write to /etc. See run_pending().
    """
    product = profile(settings)
    return run_pending(machine, settings.resource, select(machine, settings),
                       list(product.services) if product else [], sysctl=settings.apply_sysctl,
                       timeout=timeout)


def activation_commands(machine: Machine, path: str) -> list[tuple[str, ...]]:
    """Return the known commands that put a changed file into effect on the active node."""
    commands: list[tuple[str, ...]] = []
    if path.startswith(_UNIT_DIRECTORIES):
        commands.append(("systemctl", "daemon-reload"))
    for builder in TABLE_BUILDERS:
        commands += builder.activation_commands(machine, path)
    return commands


def _rank(name: str) -> tuple[int, str]:
    """Return the sort key of a hook: system hooks first, then tables, then reloads."""
    if name in (ACCOUNTS, APPARMOR, DAEMON_RELOAD, SYSCTL):
        return 0, name
    return (2 if name.startswith(RELOAD) else 1), name
