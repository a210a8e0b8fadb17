# SPDX-License-Identifier: GPL-2.0-or-later
"""The first SSH login to another machine, which the administrator must allow on that machine."""

from __future__ import annotations

from typing import Callable

from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.site.node import SiteNode, fingerprint, public_key


def log_in(machine: Machine, terminal: Terminal, address: str, is_done: Callable[[], bool]
           ) -> SiteNode:
    """Wait until root can log in at an address, and return that machine. Raises errors.Failed.

    is_done: asks whether the administrator has run the command that this function prints.
    """
    key = public_key(machine)
    host = SiteNode(machine, address, address)
    while True:
        try:
            host.name = host.run("hostname -s")
            return host
        except errors.Failed as error:
            host_key = fingerprint(machine, address)
            check = f" It must print the fingerprint {host_key}." if host_key else ""
            terminal.say(f"Root cannot log in to the other machine yet ({error.reason}). Run this "
                         f"command there as root.{check} The key is removed again at the end:")
            terminal.line(f"    mailha setup --join '{key}'")
            if not is_done():
                raise errors.Failed("cannot log in to the other machine",
                                    remedy="allow the login, and run this command again") from None
