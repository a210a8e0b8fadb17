# SPDX-License-Identifier: GPL-2.0-or-later
"""The first login on another machine, which the administrator must allow there."""

from __future__ import annotations

from typing import Callable

from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.site.node import SiteNode, fingerprint, public_key


def log_in(machine: Machine, terminal: Terminal, address: str, is_done: Callable[[], bool]
           ) -> SiteNode:
    """Return the machine at an address, as soon as root may log in there. Raises errors.Failed.

    is_done: asks whether the administrator has called the line that this function shows.
    """
    key = public_key(machine)
    host = SiteNode(machine, address, address)
    while True:
        try:
            host.name = host.run("hostname -s")
            return host
        except errors.Failed as error:
            seen = fingerprint(machine, address)
            shown = f"it has to print the fingerprint {seen}, and " if seen else ""
            terminal.say(f"Root cannot log in there yet ({error.reason}). Call this on the other "
                         f"machine, as root; {shown}the key is taken away again in the end:")
            terminal.line(f"    mailha setup --join '{key}'")
            if not is_done():
                raise errors.Failed("the other machine cannot be reached",
                                    remedy="call this command again when it can") from None
