# SPDX-License-Identifier: GPL-2.0-or-later
"""The list of what moves, the guards of its units, and the stop of what runs outside a cluster."""

from __future__ import annotations

import contextlib
import shlex
from typing import Collection, Iterator, Sequence

from mailha.node.machine import Machine
from mailha.services import contents, guards
from mailha.services.contents import JOBS, MTA, Contents
from mailha.site import unit_guards
from mailha.site.model import Pair
from mailha.site.node import SiteNode, Unreachable, remote
from mailha.steps.state import PAUSED, STOPPED, Uncommitted
from mailha.steps.step import Step

STOP = 900.0
"""Seconds for a database to write what it has in memory."""

RELOAD = 120.0


@remote
def _lacks_guard(machine: Machine, listed: str) -> bool:
    return bool(unit_guards.missing(machine, contents.parse(listed)))


@remote
def _write_guards(machine: Machine, listed: str) -> None:
    unit_guards.install(machine, contents.parse(listed))
    machine.systemd.reload(timeout=RELOAD)


def guard(node: SiteNode, listed: Contents) -> None:
    """Write the guards of all units of a site. Raises errors.Failed."""
    node.call(_write_guards, listed=listed.to_json(), timeout=2 * RELOAD)


def unguard(node: SiteNode, names: Collection[str]) -> None:
    """Remove the guards of some units. Raises errors.Failed."""
    node.run("\n".join([*(f"rm -f {path}; rmdir $(dirname {path}) 2>/dev/null || :"
                          for name in names for path in [shlex.quote(guards.path_of(name))]),
                        "systemctl daemon-reload"]), timeout=RELOAD)


def running(node: SiteNode, names: Collection[str]) -> list[str]:
    """Return those of some units that are active; a template stands for its instances."""
    patterns = shlex.join(map(unit_guards.pattern, names))
    return node.run("systemctl list-units --plain --no-legend --full "
                    f"--state=active,activating,reloading,deactivating -- {patterns} "
                    "| cut -d ' ' -f 1").split() if names else []


def stop(node: SiteNode, names: Collection[str]) -> None:
    """Stop those of some units that are active. Raises errors.Failed."""
    if active := running(node, names):
        node.run(f"systemctl stop -- {shlex.join(active)}", timeout=STOP)


def start(node: SiteNode, names: Sequence[str]) -> list[str]:
    """Start some units; return those that failed to."""
    if not names or node.test(f"systemctl start -- {shlex.join(names)}", timeout=STOP):
        return []
    active = running(node, names)
    return [name for name in names if name not in active]


class DistributeContents(Uncommitted):
    """Give both nodes the list for the rehearsal, with the listeners that were seen last."""

    title = "give both nodes the list of what moves with the mail"

    def apply(self) -> None:
        """Write the list."""
        for node in self.pair.nodes:
            node.write(contents.FILE, self.site.contents.to_json())


class GuardStandby(Step):
    """Stop the units of the site on the standby, and let only the cluster start them.

    conflicts: the standby's own units that listen on a port of the site.
    """

    title = "stop the site's services, and let only the cluster start them"

    def __init__(self, pair: Pair, conflicts: Sequence[str] = ()) -> None:
        super().__init__(pair.standby)
        self._listed = pair.site.contents
        self._conflicts = conflicts

    def done(self) -> bool:
        """Return whether each unit has its guard and is stopped."""
        return not self.node.call(_lacks_guard, listed=self._listed.to_json()) \
            and not running(self.node, [*self._listed.guarded, *self._conflicts])

    def apply(self) -> None:
        """Write the guards, and stop what runs."""
        guard(self.node, self._listed)
        if self._conflicts:
            self.node.run(f"systemctl mask --quiet -- {shlex.join(self._conflicts)}")
        stop(self.node, [*self._listed.guarded, *self._conflicts])
        self.node.ask(f"systemctl reset-failed -- {shlex.join(self._listed.guarded)}")


class StartOnBoth(Uncommitted):
    """Start on the standby what runs on both nodes, with the configuration that it has got."""

    title = "start the services that run on both nodes"

    def done(self) -> bool:
        """Return whether there are none, or the move is committed."""
        return not self.site.contents.both or super().done()

    def apply(self) -> None:
        """Enable and restart the units."""
        names = shlex.join(self.site.contents.both)
        # An init script gets its links only where a service has nothing else.
        self.node.run(f"SYSTEMCTL_SKIP_SYSV=1 systemctl enable --quiet -- {names} || "
                      f"systemctl enable --quiet -- {names} || :\nsystemctl restart -- {names}",
                      timeout=STOP)


def note_running(node: SiteNode, listed: Contents, path: str = STOPPED) -> list[str]:
    """Write the units to start again into a file, and return them.

    A job that runs now is left out, but not its timer.
    """
    active = running(node, [unit.name for unit in listed.units])
    node.write(path, "".join(f"{name}\n" for name in active))
    return active


@contextlib.contextmanager
def paused(node: SiteNode, listed: Contents) -> Iterator[None]:
    """Have the single server stopped while its power is cut on purpose.

    Redis, for one, keeps its latest changes in memory. If the caller dies and the node does not
    restart, a timer starts the units again.
    """
    active = note_running(node, listed, PAUSED)
    node.ask(f"systemd-run --quiet --collect --unit=mailha-resume --on-active={STOP:.0f} "
             f"systemctl start -- {shlex.join(active)}")
    try:
        stop(node, active)
        yield
    finally:
        with contextlib.suppress(Unreachable):
            resume(node)


def resume(node: SiteNode) -> None:
    """Start what paused() has stopped. A boot does not start a unit that is not enabled."""
    if node.exists(PAUSED):
        start(node, node.run(f"cat {PAUSED}").split())
        node.run(f"rm {PAUSED}; systemctl stop mailha-resume.timer 2>/dev/null || :")


class StopSingleServer(Uncommitted):
    """Stop the site on the original node. Clients are locked out from here on."""

    title = "stop the site; clients are locked out from now on"

    def apply(self) -> None:
        """Stop first what starts jobs, then what accepts mail."""
        listed = self.site.contents
        active = running(self.node, listed.guarded)
        guard(self.node, listed)
        mta = self.site.mta.name if self.site.mta else listed.resource(MTA)
        for resource in (listed.resource(JOBS), mta, self.site.server[-1].name):
            stop(self.node, [name for name in active if listed.guarded.get(name) == resource])
        stop(self.node, listed.guarded)
