# SPDX-License-Identifier: GPL-2.0-or-later
"""What a node needs for the vote of a witness: corosync-qdevice, and its certificate.

The witness is a third machine that runs corosync-qnetd.
"""

from __future__ import annotations

import re

from mailha.cluster import quorum, watchdog
from mailha.pair.copying import rsync
from mailha.pair.node import NO_SUCH_PROGRAM, Node
from mailha.steps import corosync, units

UNIT = "corosync-qdevice"
PORT = 5403

DATABASE = "/etc/corosync/qdevice/net/nssdb"

SIGNED_BY = "/etc/corosync/qdevice/net/mailha-ca"
"""Contains the hash of the witness's CA. It is written when DATABASE is complete."""

AUTHORITY, SIGN = "ca", "sign"
"""The requests that a witness answers over SSH: send its CA certificate, and sign a certificate."""

CLUSTER_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")

VOTE_TIMEOUT = 90.0
"""Seconds to wait until the witness votes for both nodes."""


def enable(node: Node) -> None:
    """Start corosync-qdevice at each boot, and with each start of Corosync."""
    node.run([*units.NATIVE_SYSTEMCTL, "enable", "--quiet", "--no-reload", UNIT])
    node.run(["systemctl", "add-wants", "--quiet", "corosync.service", UNIT])
    node.run(["sync"])


def disable(node: Node) -> None:
    """Stop and disable corosync-qdevice, if it is installed."""
    node.attempt(["systemctl", "stop", UNIT])
    node.attempt([*units.NATIVE_SYSTEMCTL, "disable", "--quiet", UNIT])
    node.run(["sync"])


def address(node: Node) -> str:
    """Return the witness that setup has configured on a node, "" for none."""
    values = corosync.settings(node)
    is_ours = values.get("quorum.device.heuristics.exec_mail", "").startswith(watchdog.HEURISTIC)
    return values.get("quorum.device.net.host", "") if is_ours else ""


def has_vote(node: Node) -> bool:
    """Return True if a witness votes for a node."""
    # The exit code is 1 if Corosync is not running, and 2 without a quorum.
    output = node.run(watchdog.VOTES_COMMAND, accept=(0, 1, 2, NO_SUCH_PROGRAM))
    return quorum.parse_votes(output).has_witness_vote


def signed_by(node: Node) -> str:
    """Return the hash of the CA that has signed a node's certificate, "" if it has none."""
    return (node.read(SIGNED_BY) or "").strip()


def back_up_foreign(node: Node) -> None:
    """Keep a copy of a certificate database that setup has not completed."""
    if not node.exists(SIGNED_BY):
        node.back_up(DATABASE)


def copy_certificate(source: Node, target: Node) -> None:
    """Copy the certificate from one node to the other."""
    back_up_foreign(target)
    target.make_directory(DATABASE)
    rsync(
        source, target, ["--archive", "--delete", "--ignore-times"], f"{DATABASE}/", f"{DATABASE}/"
    )
    target.write(SIGNED_BY, signed_by(source) + "\n")
