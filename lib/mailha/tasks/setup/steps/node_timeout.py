# SPDX-License-Identifier: GPL-2.0-or-later
"""The node timeout: how many seconds a node can be unresponsive before its peer fences it.

This is Corosync's token timeout. After it expires, Corosync waits for a consensus on the new
membership, by default for longer than the token timeout itself. corosync.conf(5) allows a short
consensus timeout for two nodes, so this module sets one.

With that change alone, a node that stalls for little more than half the token timeout would be
declared lost: knet has marked its links as down by then, and needs two pings before it uses them
again. So the ping interval is shortened, too, until two pings fit within the consensus timeout.
bench/stalls measures this.
"""

from __future__ import annotations

import re
from typing import Sequence

from mailha.cluster import boot, quorum
from mailha.common import errors
from mailha.pair.node import Node
from mailha.pair.waiting import wait_until
from mailha.steps import corosync
from mailha.steps.step import Step

PHYSICAL_DEFAULT, VIRTUAL_DEFAULT = 3, 10
"""The default timeouts for physical and for virtual machines, in seconds.

A busy host can stall a virtual machine for several seconds.
"""

MAXIMUM = 20
"""The maximum, in seconds.

The two sides of a network split notice it at different times, up to a fifth of the token timeout
apart. The fencing delay of 8 s and the watchdog's reserve of 5 s must cover that difference.
"""

CONSENSUS = 600
"""Corosync's consensus timeout, in milliseconds."""

PING_INTERVAL = 200
"""knet's ping interval, in milliseconds."""

PING_TIMEOUT = 500
"""The minimum of knet's ping timeout, in milliseconds. Above it, a sixth of the token timeout.

For a few seconds after a link was down, knet waits up to ten times the ping timeout. With its
default of half the token timeout, knet would not abandon a flapping link before the node is lost.
"""

RELOAD_TIMEOUT = 30.0

_NOT_RUNNING = 1
"""The exit code of corosync-cmapctl before Corosync has started."""

_COMMENT = "# The node timeout; 'mailha setup --change' changes it."

_REPLACED = re.compile(
    rf"(?m)^[ \t]*(?:{re.escape(_COMMENT)}|# A busy host stops .*"
    r"|(?:token|consensus|knet_ping_interval|knet_ping_timeout) *:.*)\n"
)
"""Matches the lines that set the previous timeout. A stored file may have "# A busy host"."""


def timeout_error(text: str) -> str:
    """Return why a string is not a valid node timeout, or "" if it is valid."""
    if text.isdecimal() and 1 <= int(text) <= MAXIMUM:
        return ""
    return f"'{text}' is not a whole number of seconds from 1 to {MAXIMUM}"


def default(nodes: Sequence[Node]) -> int:
    """Return the timeout that suits the machines."""
    return VIRTUAL_DEFAULT if any(map(corosync.is_virtual, nodes)) else PHYSICAL_DEFAULT


def configured(node: Node) -> int:
    """Return a node's token timeout, in whole seconds."""
    token = corosync.settings(node).get("totem.token", "")
    return round((int(token) if token.isdecimal() else boot.TOKEN) / 1000)


def with_timeout(text: str, seconds: int) -> str:
    """Return corosync.conf with this timeout. Raises errors.Failed if the file is unsuitable."""
    values, nodes, _ = quorum.settings(text)
    if (
        len(nodes) != 2
        or values.get("totem.transport", "knet") != "knet"
        or "totem.join" in values
        or "totem.interface.knet_pong_count" in values
    ):
        raise errors.Failed(
            f"{corosync.FILE} is not for two nodes with knet, or it sets join or knet_pong_count",
            remedy="change 'token' by hand on all nodes, and run 'corosync-cfgtool -R'",
        )
    before, totem, after = corosync.split_section(text, "totem")
    first, *lines, last = _REPLACED.sub("", totem).splitlines(keepends=True)
    body, token = "".join(lines), seconds * 1000
    for link in re.findall(r"ring(\d)_addr", " ".join(nodes[0])):
        number = re.compile(rf"(?m)^([ \t]*)(?:link|ring)number *: *{link}\b.*\n")
        if not number.search(body):
            body += f"    interface {{\n        linknumber: {link}\n    }}\n"
        body = number.sub(
            rf"\g<0>\1knet_ping_interval: {PING_INTERVAL}\n"
            rf"\1knet_ping_timeout: {max(PING_TIMEOUT, token // 6)}\n",
            body,
        )
    return (
        f"{before}{first}    {_COMMENT}\n    token: {token}\n    consensus: {CONSENSUS}\n"
        f"{body}{last}{after}"
    )


def is_set(node: Node, seconds: int) -> bool:
    """Return True if a node has this timeout, both in its file and in the running Corosync."""
    expected = {"token": seconds * 1000, "consensus": CONSENSUS}
    written = corosync.settings(node)
    running = node.run(["corosync-cmapctl", "runtime.config.totem."], accept=(0, _NOT_RUNNING))
    return all(
        written.get(f"totem.{name}") == str(value)
        and f"totem.{name} (u32) = {value}\n" in f"{running}\n"
        for name, value in expected.items()
    )


class SetNodeTimeout(Step):
    """Set the timeout on both nodes. Corosync and the mail services keep running."""

    def __init__(self, nodes: Sequence[Node], seconds: int) -> None:
        super().__init__(nodes[0])
        self.title = f"set the node timeout to {seconds} s"
        self._nodes = nodes
        self._seconds = seconds

    def done(self) -> bool:
        """Return True if both nodes have the timeout."""
        return all(is_set(node, self._seconds) for node in self._nodes)

    def apply(self) -> None:
        """Write both files, and reload Corosync. Raises errors.Failed."""
        corosync.require_both(self._nodes)
        corosync.edit(self._nodes, lambda text: with_timeout(text, self._seconds))
        if not wait_until(RELOAD_TIMEOUT, self.done):
            raise errors.Failed(
                f"Corosync has not applied the new settings in {corosync.FILE}",
                remedy="see 'journalctl -u corosync' on both nodes",
            )
