# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha here``: is this the active node? For cron jobs, timers and backups."""

from __future__ import annotations

import argparse

from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.services import contents, guards, records

DESCRIPTION = """\
Exit with 0 on the active node, and with 1 on the standby. The command prints
nothing, and works even if Pacemaker is not running."""

EPILOG = """\
examples:
  30 2 * * *  root  /usr/sbin/mailha here && /usr/local/sbin/backup-mail
  ExecCondition=/usr/sbin/mailha here         (systemctl edit backup.service)

exit code:
  0  this is the active node    1  it is not
  2  usage error
  3  unknown: no mailha resource has ever run on this node"""

TROUBLE = 3
"""The exit code if the answer is unknown."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    parser.add_argument("resource", nargs="?", metavar="RESOURCE", default="",
                        help="the mail server resource; needed if the cluster has several that "
                             "can run on different nodes")


def needs_root(options: argparse.Namespace) -> bool:
    """Any user may run this command."""
    return False


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> int:
    """Return 0 if the resource (by default, any resource) is active on this node, else 1.

    Raises errors.Failed if the resource is unknown on this node.
    """
    name = options.resource
    # A resource keeps a file in /run for as long as it is active on this node.
    if machine.files.exists(records.path_of(name)) if name \
            else any(not entry.startswith(".") for entry in machine.files.names(records.DIRECTORY)):
        return 0
    # The resource is not active here. If it owns a guard (the drop-in that allows only the cluster
    # to start a unit), it could run here, so this is the standby.
    known_resources = {guards.owner(machine, entry[:-len(".d")])
                       for entry in machine.files.names(guards.DIRECTORY)
                       if entry.endswith(".d")} - {""}
    if name in known_resources if name else known_resources:
        return 1
    # After 'mailha setup --undo' or a restore, the single server counts as active, so that the
    # backup and certbot jobs that call this command keep running.
    if machine.files.exists(contents.SINGLE_FILE) or machine.files.exists(contents.RESTORED):
        return 0
    raise errors.Failed(f"no mailha resource {f'{name} ' if name else ''}is known on this node",
                        remedy="specify a resource that 'mailha guards show' lists; on a node "
                               "where it has never run, run 'mailha guards on' first")
