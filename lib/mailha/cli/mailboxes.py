# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha mailboxes``: the mailboxes of Cyrus that a power cut has closed, and their mending.

The unit mailha-mailboxes@RESOURCE.service calls it after each start of the resource.
"""

from __future__ import annotations

import argparse

from mailha import errors
from mailha.cli import target
from mailha.cli.terminal import Negative, Terminal
from mailha.cyrus import closed, mailboxes, mending
from mailha.cyrus.mailboxes import MailboxList
from mailha.node.machine import Machine

DESCRIPTION = """\
Name the mailboxes of Cyrus that a power cut has closed: IMAP and LMTP answer "Mailbox has an
invalid format", and letters for them bounce after days. --mend opens them, while all others are
served. Flags and UIDs stay. Each start of RESOURCE does that by itself. Call it on the node with
RESOURCE."""

LONGEST = 7 * 86400.0
"""Seconds for all of it. reconstruct reads each letter of a mailbox, with idle priority."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("resource", metavar="RESOURCE", help="name of the resource in the cluster")
    parser.add_argument("--mend", action="store_true", help="open what is closed")
    parser.add_argument("--stay", action="store_true", help=argparse.SUPPRESS)


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it: the mailboxes are Cyrus's own."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Look, and mend. Raises Negative if a mailbox is closed in the end, and errors.Failed."""
    target.check_name(options.resource)
    service = mailboxes.running(machine, options.resource)
    if service is None:
        raise errors.Failed(f"'{options.resource}' runs no Cyrus on this node",
                            remedy="call it on the node with the mail: 'mailha here' ends with 0")
    if options.mend:
        # The start of the resource does not wait for a START section that outlasts its timeout.
        mailboxes.wait_until_started(machine, service)
    known = MailboxList(machine, service, LONGEST)
    if options.mend:
        left = len(mending.Mending(machine, options.resource, service, known,
                                   terminal.line).run())
    else:
        names = known.names()
        found, _ = closed.look(machine, known.indexes(names), LONGEST)
        left = len(found)
        for directory in found:
            mailbox = known.mailbox(directory, names)
            terminal.line(mailbox.name if mailbox else directory)
    if not left:
        terminal.say("No mailbox is closed.")
    if options.stay:
        _stay(machine, known)
    elif left:
        raise Negative(f"{left} closed" + (
            "" if options.mend else f"; to open: mailha mailboxes --mend {options.resource}"))


def _stay(machine: Machine, known: MailboxList) -> None:
    """Remove each copy of a mended mailbox when its time is over; return when there is none."""
    while True:
        left = mending.remove_old(machine, known.partitions())
        if not left:
            return
        machine.clock.sleep(left + 1)
