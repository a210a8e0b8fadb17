# SPDX-License-Identifier: GPL-2.0-or-later
"""Write the guards of the site list, and stop or start units outside the cluster.

The site list is the file on both nodes that says which units and directories move with the mail.
A unit's guard is the systemd drop-in that lets it start only where the cluster runs it.
"""

from __future__ import annotations

import contextlib
import os
from typing import Collection, Iterator, Sequence

from mailha.cluster import boot_order
from mailha.node import systemd
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node, NodeUnreachable, local
from mailha.services import contents, guards
from mailha.services.contents import Contents
from mailha.site.agents import unit_guards
from mailha.site.docker import engine
from mailha.site.model.model import Pair
from mailha.steps.state import PAUSED, STOPPED, Uncommitted
from mailha.steps.step import Step

STOP_TIMEOUT = 900.0
"""Stop timeout, in seconds. A database needs time to write out what it holds in memory."""

RELOAD_TIMEOUT = 120.0

NATIVE_SYSTEMCTL = ("env", "SYSTEMCTL_SKIP_SYSV=1", "systemctl")
"""A systemctl that ignores an init script with the name of the unit."""

RESUME_UNIT = "mailha-resume"


@remote
def _lacks_guard(machine: Machine, listed: str) -> bool:
    return bool(unit_guards.missing(machine, contents.parse(listed)))


@remote
def _write_guards(machine: Machine, listed: str) -> None:
    unit_guards.install(machine, contents.parse(listed))
    guards.repair_order(machine)
    machine.systemd.reload(timeout=RELOAD_TIMEOUT)
    boot_order.require_no_cycle(machine)


def write_guards(node: Node, listed: Contents) -> None:
    """Write the guards of all units of a site, and verify the boot. Raises errors.Failed."""
    node.call(_write_guards, listed=listed.to_json(), timeout=2 * RELOAD_TIMEOUT)


@remote
def _remove_guards(machine: Machine, names: Sequence[str]) -> None:
    for name in names:
        guards.uninstall(machine, name)
        with contextlib.suppress(OSError):
            os.rmdir(machine.root + os.path.dirname(guards.path_of(name)))
    machine.systemd.reload(timeout=RELOAD_TIMEOUT)


def remove_guards(node: Node, names: Collection[str]) -> None:
    """Remove the guards of these units. Raises errors.Failed."""
    node.call(_remove_guards, names=list(names), timeout=2 * RELOAD_TIMEOUT)


def running(node: Node, names: Collection[str]) -> list[str]:
    """Return the named units that are active. A template stands for its instances."""
    if not names:
        return []
    states = "--state=active,activating,reloading,deactivating"
    table = node.run([*systemd.LIST_UNITS, states, "--", *map(unit_guards.pattern, names)])
    return [unit.name for unit in systemd.parse_units(table)]


def is_active(node: Node, name: str) -> bool:
    """Return True if systemd reports the unit as active."""
    return node.succeeds(["systemctl", "is-active", "--quiet", name])


def is_enabled(node: Node, name: str) -> bool:
    """Return True if the unit is enabled, or needs no enabling, as a static unit."""
    return node.succeeds(["systemctl", "is-enabled", "--quiet", name])


def enabled(node: Node, names: Collection[str]) -> list[str]:
    """Return the named units that start at boot."""
    command = [*systemd.LIST_UNIT_FILES, "--state=enabled", *names]
    return list(systemd.parse_unit_files(node.run(command, accept=(0, 1))))  # 1 if there is none


def properties(node: Node, names: Collection[str], *wanted: str) -> dict[str, dict[str, str]]:
    """Return some properties of each unit. A template has none, and is left out."""
    names = [name for name in names if "@." not in name]
    if not names:
        return {}
    output = node.run(systemd.show_command(names, f"Id,{','.join(wanted)}"))
    return dict(zip(names, systemd.parse_properties(output)))


@remote
def enable(machine: Machine, names: Sequence[str]) -> None:
    """Make units start at boot. A masked or missing unit is skipped; its start reports it."""
    node = local(machine)
    for name in names:
        if _unit_file_state(node, name) == "enabled":
            continue
        # Enable an init script only if the service has no native unit.
        enable = ["enable", "--quiet", "--no-reload", "--", name]
        if not node.succeeds([*NATIVE_SYSTEMCTL, *enable]):
            node.attempt(["systemctl", *enable])
        if _unit_file_state(node, name) == "static":
            node.run(
                ["systemctl", "add-wants", "--quiet", "--no-reload", "multi-user.target", name]
            )
    for target in _targets_of(machine, names):
        node.attempt(["systemctl", "enable", "--quiet", "--no-reload", "--", target])


def _targets_of(machine: Machine, names: Collection[str]) -> Iterator[str]:
    """Yield the targets that start these units and must be enabled, such as bluemind.target."""
    for wants in machine.files.names(guards.DIRECTORY):
        if not wants.endswith((".target.wants", ".target.requires")):
            continue
        target = wants.rpartition(".")[0]
        if set(names).intersection(machine.files.names(f"{guards.DIRECTORY}/{wants}")):
            texts = (machine.files.text(f"{directory}/{target}") for directory in guards.UNIT_PATH)
            if any("\nWantedBy=" in text for text in texts):
                yield target


def _unit_file_state(node: Node, name: str) -> str:
    """Return a state such as "enabled". systemctl exits with 1 or 4 for the other states."""
    return node.run(["systemctl", "is-enabled", name], accept=(0, 1, 4))


def disable(node: Node, names: Collection[str]) -> list[str]:
    """Keep units from starting at boot, and return those that did. Raises errors.Failed."""
    native, scripts = [], []
    for name, values in properties(node, names, "UnitFileState").items():
        state = values.get("UnitFileState")
        if state == "enabled":
            native.append(name)
        script = f"/etc/init.d/{name.removesuffix('.service')}"
        if state in ("enabled", "generated") and node.exists(script):
            scripts.append(name)
    command = ["disable", "--quiet", "--"]
    if native:
        node.run([*NATIVE_SYSTEMCTL, *command, *native], timeout=STOP_TIMEOUT)
    # A package's upgrade starts a service whose init script is enabled, even if its unit is not.
    for name in scripts:
        # This fails for a script without run levels.
        node.attempt(["systemctl", *command, name], timeout=STOP_TIMEOUT)
    return sorted({*native, *scripts})


def reload(node: Node) -> None:
    """Make systemd read the unit files again. Raises errors.Failed."""
    node.run(["systemctl", "daemon-reload"], timeout=RELOAD_TIMEOUT)


def reset_failed(node: Node, names: Collection[str]) -> None:
    """Clear the failures of these units."""
    node.attempt(["systemctl", "reset-failed", "--", *names])  # fails if a unit is not loaded


def stop(node: Node, names: Collection[str]) -> None:
    """Stop the named units that are active. Raises errors.Failed."""
    for active in filter(None, engine.stop_order(running(node, names))):
        node.run(["systemctl", "stop", "--", *active], timeout=STOP_TIMEOUT)


def start(node: Node, names: Sequence[str], timeout: float = STOP_TIMEOUT) -> list[str]:
    """Start the units, and return those that failed."""
    if not names or node.succeeds(["systemctl", "start", "--", *names], timeout=timeout):
        return []
    active = running(node, names)
    return [name for name in names if name not in active]


class WriteGuards(Step):
    """Write the guards that a node lacks. No unit is stopped."""

    title = "allow only the cluster to start the site's services"

    def __init__(self, node: Node, listed: Contents) -> None:
        super().__init__(node)
        self._listed = listed

    def done(self) -> bool:
        """Return True if each unit has its guard."""
        return not self.node.call(_lacks_guard, listed=self._listed.to_json())

    def apply(self) -> None:
        """Write the guards."""
        write_guards(self.node, self._listed)


class GuardStandby(WriteGuards):
    """Stop the site's units on the standby, and allow only the cluster to start them.

    conflicts: other units on the standby that listen on one of the site's ports.
    """

    title = "stop the site's services, and allow only the cluster to start them"

    def __init__(self, pair: Pair, conflicts: Sequence[str] = ()) -> None:
        super().__init__(pair.standby, pair.site.contents)
        self._conflicts = conflicts

    def done(self) -> bool:
        """Return True if each unit has its guard and is stopped."""
        return super().done() and not running(self.node, [*self._listed.guarded, *self._conflicts])

    def apply(self) -> None:
        """Write the guards, and stop the running units."""
        write_guards(self.node, self._listed)
        if self._conflicts:
            self.node.run(["systemctl", "mask", "--quiet", "--", *self._conflicts])
        stop(self.node, [*self._listed.guarded, *self._conflicts])
        reset_failed(self.node, self._listed.guarded)


class StartOnBoth(Uncommitted):
    """On the standby, start the services that run on both nodes, with the copied configuration.

    added: in a running pair, the services that are new. The others are not restarted.
    """

    title = "start the services that run on both nodes"

    def __init__(self, node: Node, pair: Pair, added: Sequence[str] = ()) -> None:
        super().__init__(node, pair)
        self._added = added

    def done(self) -> bool:
        """Return True if there are no such services, or the move is committed."""
        return not self._added and (not self.site.contents.both or super().done())

    def apply(self) -> None:
        """Enable and restart the units."""
        names = self._added or self.site.contents.both
        enable = ["enable", "--quiet", "--", *names]
        # Enable an init script only if the service has no native unit.
        if not self.node.succeeds([*NATIVE_SYSTEMCTL, *enable], timeout=STOP_TIMEOUT):
            # A generated unit cannot be enabled.
            self.node.attempt(["systemctl", *enable], timeout=STOP_TIMEOUT)
        self.node.run(["systemctl", "restart", "--", *names], timeout=STOP_TIMEOUT)


def record_running(node: Node, listed: Contents, path: str = STOPPED) -> list[str]:
    """Record the running units in a file for a later restart, and return them.

    A running job is left out, but its timer is included.
    """
    active = running(node, [unit.name for unit in listed.units])
    node.write(path, "".join(f"{name}\n" for name in active))
    return active


@contextlib.contextmanager
def paused(node: Node, listed: Contents) -> Iterator[None]:
    """Keep the single server stopped while its power is cut on purpose.

    Some services, such as Redis, keep their latest changes in memory. If the caller dies and the
    node does not restart, a timer starts the units again.
    """
    active = record_running(node, listed, PAUSED)
    timer = ["--quiet", "--collect", f"--unit={RESUME_UNIT}", f"--on-active={STOP_TIMEOUT:.0f}"]
    # This fails if the timer of an interrupted run still exists.
    node.attempt(["systemd-run", *timer, "systemctl", "start", "--", *active])
    try:
        stop(node, active)
        yield
    finally:
        with contextlib.suppress(NodeUnreachable):
            resume(node)


def resume(node: Node) -> None:
    """Start the units that paused() stopped. A reboot would have started only the enabled ones."""
    names = node.read(PAUSED)
    if names is not None:
        start(node, names.split())
        node.attempt(["systemctl", "stop", f"{RESUME_UNIT}.timer"])  # a reboot has removed it
        node.remove(PAUSED)
