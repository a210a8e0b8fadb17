# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha here``: is this the node with the mail? For cron lines, timers and backups."""

from __future__ import annotations

import argparse

from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.services import contents, guards, records

DESCRIPTION = """\
End with 0 on the node with the mail, and with 1 on the other one. It prints
nothing, and also works while Pacemaker does not run."""

EPILOG = """\
examples:
  30 2 * * *  root  /usr/sbin/mailha here && /usr/local/sbin/backup-mail
  ExecCondition=/usr/sbin/mailha here         (systemctl edit certbot.service)

exit code:
  0  the mail is here           1  it is not
  2  the command line is wrong
  3  it cannot be said: no resource of mailha has ever run on this node"""

TROUBLE = 3
"""The exit code where there is no answer."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("resource", nargs="?", metavar="RESOURCE", default="",
                        help="the resource of the mail server; needed where the nodes have "
                             "several, and each may be on another one")


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it."""
    return False


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> int:
    """Return 0 if the resource, or any, is active here, and 1 if not.

    Raises errors.Failed where nothing on this node says that there is such a resource.
    """
    name = options.resource
    if machine.files.exists(records.path_of(name)) if name \
            else any(not each.startswith(".") for each in machine.files.names(records.DIRECTORY)):
        return 0
    # The units of a resource have guards on each node that may run it.
    guarded = {guards.owner(machine, each[:-len(".d")])
               for each in machine.files.names(guards.DIRECTORY) if each.endswith(".d")} - {""}
    if name in guarded if name else guarded:
        return 1
    # Backups and certbot go on after 'mailha setup --undo'.
    if machine.files.exists(contents.SINGLE_FILE):
        return 0
    raise errors.Failed(f"no resource {f'{name} ' if name else ''}of mailha is known on this node",
                        remedy="name one that 'mailha guards show' lists; 'mailha guards on' makes "
                               "it known on a node where it has never run")
