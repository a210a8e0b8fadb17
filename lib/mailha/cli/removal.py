# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha removal``: make this node ready for a removal of the package.

The packages call it before their files go, and end the removal when it fails. A resource whose
agent is gone can neither be watched nor stopped: Pacemaker takes "not installed" at a stop for a
failed stop and has the node fenced, with mail running on it. And a node that has lost its fence
agent cannot fence the other one, which nobody notices before the night in which it should.

The guards go with the agents, because nothing else could start the guarded units any more. An
upgrade of the package is no removal and calls none of this.
"""

from __future__ import annotations

import argparse

from mailha.agent.loading import FENCE_AGENTS
from mailha.cli import guards
from mailha.cluster import cib, devices, guard
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.services import records
from mailha.site import watch_settings
from mailha.sync import control, settings

DESCRIPTION = """\
Prepare this node for the removal of the package, which calls this by itself. It refuses while a
resource of mailha runs here, or while the cluster here fences with mailha's agents. Then it removes
all guards, and disables mailha-watch.timer."""

RECORDS = (records.DIRECTORY, guard.DIRECTORY, "/run/mailha/cyrus-storage")
"""Where the agents say that a resource runs on this node: one file a resource, of this boot."""

CIB_TIMEOUT = 5.0
"""Seconds for the cluster's configuration: what a removal waits where no cluster runs, too, because
one that is starting gives no answer either."""

SYSTEMCTL_TIMEOUT = 30.0


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("--force", action="store_true",
                        help="only warn, for a node that will not run mail again")


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Refuse or prepare. Raises errors.MailhaError."""
    for find in (_running, _fencing):
        finding = find(machine)
        if finding is not None and not options.force:
            raise finding
        if finding is not None:
            terminal.warn(f"{finding.reason}; going on because of --force")
    guards.take_off_all(machine, terminal, force=options.force)
    _disable_timer(machine, terminal)


def _disable_timer(machine: Machine, terminal: Terminal) -> None:
    """Disable the timer, whose command goes with the package. A failure keeps no package."""
    if not machine.files.exists(watch_settings.LINK):
        return
    try:
        machine.children.run(["systemctl", "disable", "--quiet", "--now", watch_settings.TIMER],
                             timeout=SYSTEMCTL_TIMEOUT)
    except errors.Failed as error:
        terminal.warn(
            f"cannot disable {watch_settings.TIMER}: {error.reason}; delete {watch_settings.LINK}")
    else:
        terminal.say(f"{watch_settings.TIMER} is disabled: this node sends no more alerts.")


def _running(machine: Machine) -> errors.MailhaError | None:
    """Find resources of mailha that run on this node."""
    names = sorted({name for directory in RECORDS for name in _names(machine, directory)}
                   | {name for name in _names(machine, settings.RUN_DIRECTORY)
                      if control.holder(machine, name)})
    if not names:
        return None
    several = len(names) > 1
    listed = ", ".join(f"'{name}'" for name in names)
    return errors.Failed(
        f"the {'resources' if several else 'resource'} {listed} {'run' if several else 'runs'} on "
        "this node: without the agents Pacemaker cannot stop them, and fences the node for that",
        remedy="move them away first ('mailha maintenance on'; without a mail pair 'crm node "
               "standby', 'pcs node standby'), go back to one machine ('mailha setup --undo'), or "
               "stop and delete them ('crm resource stop NAME' and 'crm configure delete NAME', "
               "'pcs resource delete NAME'); 'mailha removal --force' if nothing of them runs any "
               "more")


def _names(machine: Machine, directory: str) -> list[str]:
    """Return the resources that have a file in a directory; a dot begins what is no resource's."""
    try:
        return [name for name in machine.files.names(directory) if not name.startswith(".")]
    except OSError:
        return []


def _fencing(machine: Machine) -> errors.MailhaError | None:
    """Find whether the cluster on this node fences with one of our agents."""
    try:
        configuration = cib.read(machine, CIB_TIMEOUT)
    except errors.MailhaError:
        return None         # no cluster runs here, so nobody is fenced from here
    found = sorted(name for name, device in devices.devices(configuration).items()
                   if device.agent in FENCE_AGENTS)
    if not found:
        return None
    return errors.Failed(
        f"the cluster fences by mailha's agents ({', '.join(found)}), and this node could not "
        "fence any more",
        remedy="stop the cluster on this node first ('crm cluster stop', 'pcs cluster stop'), or "
               "replace these devices")
