# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync``: the administrator's side of configuration that follows the active node.

One module for each group of verbs: sync_pair makes two nodes known to each other, sync_status and
sync_diff look, sync_control speaks to the sender, sync_kept brings back what was kept. Two verbs
are called by no person: ``send`` is what the unit of a resource runs, and ``receive`` what a peer's
key may start, by root's authorized_keys. With it the peer may also ask what this node has, for
`mailha check` there, and let it log in and send a letter, for `mailha drill`.
"""

from __future__ import annotations

import argparse
import os
import sys
from typing import Dict, Iterator

from mailha.cli import sync_control, sync_diff, sync_kept, sync_pair, sync_status
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.sync import receiving, sending, ssh

DESCRIPTION = """\
The configuration of the mail servers follows the active node: while the resource of
ocf:mailha:config-sync is started on a node, that node sends what changes to its peers. These
commands pair nodes, show what is replicated and what is not, and repair."""

PROGRAMS = ("send", "receive")


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    verbs = parser.add_subparsers(metavar="VERB", dest="verb", required=True)
    for module in (sync_pair, sync_status, sync_diff, sync_control, sync_kept):
        module.declare(verbs)
    send = verbs.add_parser("send", description="Send what changes to the peers, until SIGTERM. "
                            "The unit mailha-sync@RESOURCE.service runs this.")
    send.add_argument("resource", metavar="RESOURCE")
    send.set_defaults(act=lambda machine, _, options: sending.main(machine, options.resource))
    receive = verbs.add_parser("receive", description="Do what a sender asks for. A peer "
                               "starts this over SSH.")
    receive.set_defaults(act=_receive)
    verbs.choices = _Choices(verbs.choices)


def _receive(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Do what another node asks for by its SSH command."""
    asked = os.environ.get("SSH_ORIGINAL_COMMAND", "")
    if asked in ssh.QUESTIONS:
        program = sys.argv[0]
        os.execv(program, [program, *asked.split()[1:]])
    receiving.serve(machine, asked)


class _Choices(Dict[str, argparse.ArgumentParser]):
    """The verbs; those that no person calls are understood, and not listed where one is wrong."""

    def __iter__(self) -> Iterator[str]:
        """Give those that people call."""
        return (name for name in super().__iter__() if name not in PROGRAMS)


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it: all of it, as keys and kept copies are root's."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Do what the verb says. Raises errors.MailhaError."""
    options.act(machine, terminal, options)
