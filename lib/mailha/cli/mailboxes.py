# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha mailboxes``: the mailboxes of Cyrus that a power cut has closed, and their mending.

The unit mailha-mailboxes@RESOURCE.service calls it after each start of the resource.
"""

from __future__ import annotations

import argparse

from mailha.cli import target
from mailha.common import errors
from mailha.console.terminal import Negative, Terminal
from mailha.node.machine import Machine
from mailha.products.cyrus import damaged_mailboxes, index_repair, mailboxes, upgrade
from mailha.products.cyrus.group import NAME
from mailha.products.cyrus.mailboxes import MailboxList
from mailha.services import records

DESCRIPTION = """\
Name the mailboxes of Cyrus that a power cut has closed: IMAP and LMTP answer "Mailbox has an
invalid format", and letters for them bounce after days. --mend opens them, while all others are
served. Flags and UIDs stay. Each start of RESOURCE does that by itself. Call it on the node with
RESOURCE, which runs Cyrus, or BlueMind 3 or 4.

It also names mailboxes that the upgrade to Cyrus 3.6 has dropped. They are reported until they are
back, or until --forget."""

LONGEST = 7 * 86400.0
"""Seconds for all of it. reconstruct reads each letter of a mailbox, with idle priority."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("resource", metavar="RESOURCE", help="name of the resource in the cluster")
    parser.add_argument("--mend", action="store_true", help="open what is closed")
    parser.add_argument("--forget", action="store_true",
                        help="no longer report what an upgrade has dropped")
    parser.add_argument("--stay", action="store_true", help=argparse.SUPPRESS)


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it: the mailboxes are Cyrus's own."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Look, and mend. Raises Negative if a mailbox is closed in the end, and errors.Failed."""
    target.check_name(options.resource)
    service = mailboxes.running(machine, options.resource)
    if service is None:
        here = [resource for resource, each in records.services_of_others(machine, options.resource)
                if each.name == NAME]
        raise errors.Failed(f"'{options.resource}' runs no Cyrus on this node",
                            remedy=f"name {' or '.join(here)}" if here else
                            "call it on the node with the mail: 'mailha here' ends with 0")
    if options.mend:
        # The start of the resource does not wait for a START section that outlasts its timeout.
        mailboxes.wait_until_started(machine, service)
    known = MailboxList(machine, service, LONGEST)
    if options.forget:
        for name in index_repair.forget_dropped(machine, options.resource, known):
            terminal.line(f"{name} was dropped by an upgrade, and is no longer reported")
    if options.mend:
        left = list(index_repair.Mending(machine, options.resource, service, known,
                                         terminal.line).run())
    else:
        left = _look(machine, terminal, known)
    if not left:
        terminal.say("No mailbox is closed.")
    if options.stay:
        _stay(machine, known)
    elif left:
        raise Negative(_summary(left, options))


def _look(machine: Machine, terminal: Terminal, known: MailboxList) -> list[str]:
    """Print what nobody can open. Return names of the dropped, and directories of the closed."""
    listed = known.listed()
    names = [known.external(each) for each in listed]
    gone = upgrade.dropped(machine, known.imapd, listed)
    for name in gone:
        terminal.line(f"{known.external(name)}: {upgrade.DROPPED}")
    found, _ = damaged_mailboxes.look(machine, known.indexes(names), LONGEST)
    for directory in found:
        mailbox = known.mailbox(directory, names)
        terminal.line(mailbox.name if mailbox else directory)
    return gone + found


def _summary(left: list[str], options: argparse.Namespace) -> str:
    """Return how many mailboxes nobody can open, and what to do. left: as of _look()."""
    number = sum(each.startswith("/") for each in left)
    parts = [f"{number} closed"] if number else []
    if number and not options.mend:
        parts.append(f"to open: mailha mailboxes --mend {options.resource}")
    if number < len(left):
        parts.append(f"{len(left) - number} dropped; see 'man mailha-cyrus', or give up: mailha "
                     f"mailboxes --forget {options.resource}")
    return "; ".join(parts)


def _stay(machine: Machine, known: MailboxList) -> None:
    """Remove each copy of a mended mailbox when its time is over; return when there is none."""
    while True:
        left = index_repair.remove_old(machine, known.partitions())
        if not left:
            return
        machine.clock.sleep(left + 1)
