# SPDX-License-Identifier: GPL-2.0-or-later
"""Add the vote of a witness to a pair, or return to two votes. Corosync keeps running.

The witness is a third machine that runs corosync-qnetd.

These steps need both nodes online, because two nodes that see each other have a quorum without the
witness.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import math
import re
import shlex
import socket
from typing import Sequence

from mailha.cluster import quorum, watchdog
from mailha.common import errors
from mailha.node import login_text
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.keys import public_key
from mailha.pair.node import TIMEOUT, CommandFailed, Node
from mailha.pair.paths import KEY, KNOWN_HOSTS
from mailha.pair.waiting import wait_until
from mailha.peering.ssh import client
from mailha.steps import corosync, units, witness
from mailha.steps.step import Step
from mailha.steps.witness import AUTHORITY, DATABASE, PORT, SIGN, SIGNED_BY, UNIT, VOTE_TIMEOUT

CERTUTIL = "corosync-qdevice-net-certutil"

RECEIVED = "/run/mailha-witness.crt"
"""A certificate from the witness, while it is being imported."""


def command(machine: Machine, node: Node) -> str:
    """Return the command that prepares the witness. Raises errors.Failed."""
    values, entries, _ = quorum.settings(node.run(["cat", corosync.FILE]))
    members = []
    for entry in entries:
        link = entry.get("ring0_addr") or entry["name"]
        ip = node.run(["getent", "ahosts", "--", link]).split()[0]
        members.append(f"{entry.get('name', link)}={ip}")
    cluster = values.get("totem.cluster_name", "")
    key = " ".join(public_key(machine).split()[:2])
    return shlex.join(["mailha", "witness", cluster, *sorted(members), "--key", key])


def request(machine: Machine, host: str, verb: str, body: str = "") -> str:
    """Send a request to the witness, and return its reply. Raises errors.Failed.

    Only setup's key is offered, because the witness binds that key to its request handler. With
    any other root key, the verb would run as a shell command.
    """
    options = ("IdentitiesOnly=yes", f"IdentityFile={KEY}", f"UserKnownHostsFile={KNOWN_HOSTS}")
    ssh = [*client(*options, connect_timeout=10, reads_config=False), "--", host, verb]
    try:
        output = machine.children.run(ssh, timeout=2 * TIMEOUT, stdin=body.encode()).stdout
    except ChildFailed as error:
        stderr = login_text.message(error.stderr).decode("utf-8", "replace")
        lines = stderr.strip().splitlines() or [error.reason]
        raise errors.Failed(
            f"the request to the witness {host} failed: {lines[-1].removeprefix('mailha: ')}",
            remedy="run 'mailha setup' again",
        ) from None
    certificate = _pem_certificate(output) if verb == AUTHORITY else _base64_certificate(output)
    if not certificate:
        raise login_text.no_reply(host, output)
    return certificate.decode("ascii", "replace")


def _pem_certificate(output: bytes) -> bytes:
    """Return the PEM certificate in a reply, without the text of the login shell."""
    # The hash in SIGNED_BY covers the whole reply: certutil's description, and both line ends.
    match = re.search(
        rb"(?s)(Certificate:\s+Data:.*?)?-----BEGIN CERTIFICATE-----[^-]+"
        rb"-----END CERTIFICATE-----(\r?\n){,2}",
        output,
    )
    return match[0] if match else b""


def _base64_certificate(output: bytes) -> bytes:
    """Return the DER certificate in a reply, in base64, without the text of the login shell."""
    match = re.search(rb"MII[A-Za-z0-9+/]{73}\n[A-Za-z0-9+/=\n]+", output)
    if match is None:
        return b""
    text = match[0].replace(b"\n", b"")
    # The four bytes of the header end with the length of the rest.
    size = 4 + int.from_bytes(base64.b64decode(text[:8])[2:4], "big")
    return text[: 4 * math.ceil(size / 3)]


@remote
def port_error(machine: Machine, host: str) -> str:
    """Return why this node cannot connect to corosync-qnetd, "" if it can."""
    try:
        socket.create_connection((host, PORT), 10).close()
    except OSError as error:
        return str(error.strerror or error)
    return ""


def with_quorum(text: str, section: str) -> str:
    """Return corosync.conf with its "quorum" section replaced. Raises errors.Failed if missing."""
    before, _, after = corosync.split_section(text, "quorum")
    return before + section + after


def _disconnect(nodes: Sequence[Node]) -> None:
    """Stop and disable corosync-qdevice on both nodes. Raises errors.Failed unless both are up.

    If only one node changed its witness, each side of a network split would get a vote.
    """
    corosync.require_both(nodes)
    for node in nodes:
        witness.disable(node)


def _reload(nodes: Sequence[Node], section: str) -> None:
    """Disable corosync-qdevice, and write the "quorum" section on both nodes."""
    _disconnect(nodes)
    corosync.edit(nodes, lambda text: with_quorum(text, section))


class GetCertificate(Step):
    """Get a certificate from the witness, and install it on both nodes.

    authority: the witness's CA certificate.
    """

    def __init__(self, machine: Machine, nodes: Sequence[Node], host: str, authority: str) -> None:
        super().__init__(nodes[0])
        self.title = f"get the pair's certificate from the witness {host}"
        self._machine = machine
        self._nodes = nodes
        self._host = host
        self._authority = authority
        self._digest = hashlib.sha256(authority.encode()).hexdigest()

    def done(self) -> bool:
        """Return True if both nodes have a certificate from this CA."""
        return all(witness.signed_by(node) == self._digest for node in self._nodes)

    def apply(self) -> None:
        """Create a new database, have its request signed, and copy it to the other node."""
        first, second = self._nodes
        _disconnect(self._nodes)
        for node in self._nodes:
            witness.back_up_foreign(node)
            node.run(["rm", "-rf", SIGNED_BY, DATABASE])
        first.make_directory(DATABASE, 0o770)
        _import_certificate(first, "-i", self._authority.encode())
        cluster = corosync.settings(first).get("totem.cluster_name", "")
        first.run([CERTUTIL, "-r", "-n", cluster], timeout=5 * TIMEOUT)
        unsigned = first.run(["base64", f"{DATABASE}/qdevice-net-node.crq"])
        signed = request(self._machine, self._host, SIGN, unsigned)
        _import_certificate(first, "-M", base64.b64decode(signed))
        first.run(["sync"])
        first.write(SIGNED_BY, f"{self._digest}\n")
        witness.copy_certificate(first, second)


def _import_certificate(node: Node, option: str, certificate: bytes) -> None:
    """Add a certificate to the database: with -i that of the CA, with -M that of the pair."""
    node.write(RECEIVED, certificate.decode("utf-8", "surrogateescape"), 0o600)
    node.run([CERTUTIL, option, "-c", RECEIVED], timeout=5 * TIMEOUT)
    node.remove(RECEIVED)


class AddVote(Step):
    """Add the witness's vote.

    This step comes before sbd starts, because sbd resets its node if a quorum device is added while
    it is running.

    directory: the mount point of the mail disk.
    """

    def __init__(self, nodes: Sequence[Node], host: str, directory: str) -> None:
        super().__init__(nodes[0])
        self.title = f"add the vote of the witness {host}"
        self._nodes = nodes
        self._host = host
        self._section = watchdog.quorum_section(host, directory)

    def done(self) -> bool:
        """Return True if both nodes use this witness and have its vote."""
        return all(
            witness.address(node) == self._host and witness.has_vote(node) for node in self._nodes
        )

    def apply(self) -> None:
        """Reload Corosync.

        Raises errors.Failed if the witness does not vote. In that case the witness is removed
        again, unless sbd is already running.
        """
        _reload(self._nodes, self._section)
        for node in self._nodes:
            with contextlib.suppress(CommandFailed):  # the missing vote is handled below
                witness.enable(node)
                node.run(["systemctl", "start", UNIT])
        if wait_until(VOTE_TIMEOUT, self.done):
            return
        if not any(units.is_active(node, "sbd") for node in self._nodes):
            _reload(self._nodes, corosync.TWO_NODES)
        raise errors.Failed(
            f"the witness {self._host} did not vote within {VOTE_TIMEOUT:.0f} s",
            remedy=f"see 'journalctl -u {UNIT}' on the nodes, and 'journalctl -u corosync-qnetd' "
            "on the witness",
        )


class RemoveVote(Step):
    """Remove the witness, and return to two_node.

    This step comes after sbd has stopped on both nodes, because with two_node sbd would reset the
    surviving node.
    """

    title = "remove the vote of the witness"

    def __init__(self, nodes: Sequence[Node]) -> None:
        super().__init__(nodes[0])
        self._nodes = nodes

    def done(self) -> bool:
        """Return True if no node has the witness, either in its file or in the running Corosync."""
        for node in self._nodes:
            # The exit code is 1 if Corosync is not running.
            loaded = node.run(["corosync-cmapctl", "quorum.device.heuristics"], accept=(0, 1))
            if witness.address(node) or watchdog.HEURISTIC in loaded:
                return False
        return True

    def apply(self) -> None:
        """Reload Corosync."""
        _reload(self._nodes, corosync.TWO_NODES)
