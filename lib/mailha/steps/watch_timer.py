# SPDX-License-Identifier: GPL-2.0-or-later
"""Set up mailha-watch.timer, which checks mail flow and sends alerts, and its test mailbox."""

from __future__ import annotations

import os
from dataclasses import replace
from typing import Mapping, Sequence

from mailha.common import errors
from mailha.flow import mailbox
from mailha.flow.clients import REFUSED, reply_of
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node
from mailha.pair.paths import WATCH_BEFORE
from mailha.site.model.model import Pair
from mailha.site.records import watch_settings
from mailha.site.records.watch_settings import FILE, LINK, MODE, TIMER, WatchSettings
from mailha.steps import units
from mailha.steps.step import Step

SERVICE = TIMER.replace(".timer", ".service")

FIRST_PROBE_TIMEOUT = 90.0
"""How long setup waits for the first probe, in seconds."""


def read(nodes: Sequence[Node], *, strict: bool = False) -> WatchSettings:
    """Return the settings of the first node that has any.

    strict: raise errors.Failed for a line that is not understood, which a rewrite would lose.
    """
    for node in nodes:
        if text := (node.read(FILE) or "").strip():
            settings, mistakes = watch_settings.parse(os.fsencode(text))
            if strict and mistakes:
                raise errors.Failed(f"on {node.name}: {mistakes[0]}")
            return settings
    return WatchSettings()


class WriteWatchSettings(Step):
    """Write the answers into the settings file of a node, and keep its other settings.

    peer: the node whose file is copied if this node has none.
    answers: the new values, keyed by the field names of WatchSettings.
    """

    title = f"write the settings for alerts and the test mailbox to {FILE}"

    def __init__(self, node: Node, peer: Node, answers: Mapping[str, str]) -> None:
        super().__init__(node)
        self._nodes = [node, peer]
        self._answers = answers

    def done(self) -> bool:
        """Return True if the file has these settings."""
        return read([self.node]) == replace(read(self._nodes), **self._answers)

    def apply(self) -> None:
        """Save the old file for --undo, and write the new one."""
        settings = replace(read(self._nodes, strict=True), **self._answers)
        if not self.node.exists(WATCH_BEFORE):
            self.node.make_directory(os.path.dirname(WATCH_BEFORE), 0o700)
            self.node.write(WATCH_BEFORE, self.node.read(FILE) or "", 0o600)
        self.node.write(FILE, settings.to_text(), MODE)


class StartTimer(Step):
    """Enable and start the timer.

    wait: run the first probe at once, and wait for it.
    """

    title = "start the timer that checks mail flow every minute"

    def __init__(self, node: Node, *, wait: bool = False) -> None:
        super().__init__(node)
        self._wait = wait

    def done(self) -> bool:
        """Return True if the timer is enabled and active."""
        if not self.node.exists(LINK):
            return False
        return units.is_active(self.node, TIMER)

    def apply(self) -> None:
        """Start the timer. A failed probe does not fail the step: `mailha status` reports it."""
        self.node.run(["systemctl", "enable", "--quiet", "--now", TIMER])
        self.node.run(["sync", os.path.dirname(LINK)])
        if self._wait:
            self.node.attempt(
                ["timeout", f"{FIRST_PROBE_TIMEOUT:.0f}", "systemctl", "start", SERVICE],
                timeout=FIRST_PROBE_TIMEOUT + 30,
            )


def settings_steps(pair: Pair, answers: Mapping[str, str]) -> list[Step]:
    """Return the steps that give both nodes the settings; none if there are no settings."""
    if not answers and read(pair.nodes) == WatchSettings():
        return []
    return [
        WriteWatchSettings(pair.standby, pair.active, answers),
        WriteWatchSettings(pair.active, pair.standby, answers),
    ]


def timer_steps(pair: Pair) -> list[Step]:
    """Return the steps that start the timer on both nodes."""
    return [StartTimer(pair.standby), StartTimer(pair.active, wait=True)]


@remote
def try_login(machine: Machine, address: str, user: str, password: str) -> str:
    """Log in to the IMAP server of this machine. Return the error, or "" on success.

    The password is sent only once, because fail2ban counts each failed login.

    address: the floating address. A single server does not have it yet, and uses 127.0.0.1.
    """
    server = address if address in machine.sockets.local_addresses() else "127.0.0.1"
    try:
        mailbox.log_in(server, user, password).close()
    except (mailbox.PasswordRefused, *REFUSED) as error:
        return f"the IMAP login of {user} at {server} failed: {reply_of(error)}"
    return ""
