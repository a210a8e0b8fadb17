# SPDX-License-Identifier: GPL-2.0-or-later
"""Give a command a root login on the other node, without a prompt and without a permanent key.

A command such as `mailha update` creates an SSH key in /run, and puts the key's hash into a cluster
attribute for a moment. It then sends the public key over config-sync's SSH connection. The other
node accepts the key only if the attribute has its hash, and only for a day. Only root on a node can
set the attribute, so a stolen config-sync key is not enough for a root login. The command deletes
its key on both nodes when it ends.
"""

from __future__ import annotations

import contextlib
import hashlib
import time
from typing import Iterator, Sequence

from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair import releases
from mailha.pair.keys import create_key, public_key, revoke
from mailha.pair.node import Node, NodeUnreachable, local
from mailha.pair.paths import DIRECTORY, KNOWN_HOSTS
from mailha.pair.ssh import run_ssh_client, task_key
from mailha.peering import peers, ssh
from mailha.sync import link

ATTRIBUTE = "mailha-join"
COMMENT = "mailha-task"

OFFER_LIFETIME = 600
"""Seconds for which the hash stays valid if the command dies before it clears the attribute."""

KEY_LIFETIME = 24 * 3600
"""Seconds for which an accepted key is valid."""

TIMEOUT = 60.0

REFUSED = "Permission denied"
"""ssh's error if a machine responds, but accepts none of the keys."""


@contextlib.contextmanager
def other_node(machine: Machine, name: str) -> Iterator[Node]:
    """Yield another node of the cluster with a root login. Raises errors.Failed.

    If the nodes are not paired, the login needs one of root's own keys or `setup --join`.
    """
    address = name
    with contextlib.suppress(errors.Failed):
        address = peers.find(machine, name).address
    node = Node(machine, name.partition(".")[0], address)
    with temporary_key(machine, address):
        try:
            node.run(["true"])
        except NodeUnreachable as error:
            if REFUSED not in error.reason:
                remedy = remedy_if_online(machine, address, error.reason) or (
                    f"this command needs both nodes; start {node.name}, or see 'mailha status'"
                )
                raise NodeUnreachable(error.reason, remedy=remedy) from None
            if _is_alone(machine):
                raise NodeUnreachable(
                    f"{node.name} is not online in the cluster, so it accepts no login for a task",
                    remedy="this command needs both nodes; see 'mailha status'",
                ) from None
            raise errors.Failed(
                f"root cannot log in to {node.name}",
                remedy=(
                    "its sshd needs 'PermitRootLogin prohibit-password'; if that is set, run this "
                    f"there and try again: mailha setup --join '{public_key(machine)}'"
                ),
            ) from None
        releases.require_supported(node.name, releases.release_of(node))
        yield node


def _is_alone(machine: Machine) -> bool:
    """Return True if the cluster runs here, and sees no other node."""
    try:
        return len(pacemaker.status(machine, TIMEOUT).online) == 1
    except errors.Failed:
        return False


def remedy_if_online(machine: Machine, address: str, reason: str) -> str:
    """Return the remedy for a failed login if the cluster sees the other node, or else ""."""
    try:
        here = pacemaker.own_name(machine, TIMEOUT)
        others = [name for name in pacemaker.status(machine, TIMEOUT).online if name != here]
    except errors.Failed:
        return ""
    if not others:
        return ""
    remedy = link.ssh_error(peers.Peer(others[0], address), reason, here).remedy
    return f"{others[0]} is online in the cluster; {remedy}"


@contextlib.contextmanager
def temporary_key(machine: Machine, address: str) -> Iterator[None]:
    """Provide a temporary key that the paired node accepts, if possible.

    address: the address of that node.
    """
    machine.files.make_directory(DIRECTORY, 0o700)
    key, accepted_key = task_key(), ""
    try:
        with contextlib.suppress(errors.Failed):
            for peer in peers.peers(machine)[:1]:
                trust(machine, address, _host_keys(machine, peer.node))
                machine.files.remove(key)
                new_key = create_key(local(machine), key, COMMENT).removesuffix(f" {COMMENT}")
                _offer(machine, peer.node, new_key)
                accepted_key = new_key
        yield
    finally:
        if accepted_key:
            with contextlib.suppress(errors.Failed):
                revoke(Node(machine, address, address), COMMENT, accepted_key)
        machine.files.remove(key)
        machine.files.remove(f"{key}.pub")


def trust(machine: Machine, address: str, keys: Sequence[str]) -> None:
    """Replace the known host keys for an address.

    keys: the new keys, each as "type base64".
    """
    node = local(machine)
    node.make_directory(DIRECTORY, 0o700)
    if node.exists(KNOWN_HOSTS):
        # Only ssh-keygen finds the hashed names. It refuses a file with a damaged line.
        node.succeeds(["ssh-keygen", "-q", "-R", address, "-f", KNOWN_HOSTS])
        node.remove(f"{KNOWN_HOSTS}.old")
    peers.set_host_keys(machine, KNOWN_HOSTS, address, keys)


def scan(machine: Machine, address: str) -> list[str]:
    """Return the host keys that a machine presents. The key that ssh prefers comes first."""
    result = run_ssh_client(
        machine,
        ["ssh-keyscan", "-T", "20", "-t", "ed25519,ecdsa,rsa", "--", address],
        timeout=TIMEOUT,
    )
    lines = result.stdout.decode("ascii", "replace").splitlines()
    return sorted(
        (line.partition(" ")[2] for line in lines if not line.startswith("#")),
        key=lambda key: (not key.startswith("ssh-ed25519"), key),
    )


def _host_keys(machine: Machine, node: str) -> list[str]:
    """Return the host keys that the pairing has recorded."""
    keys = []
    for line in local(machine).run(["cat", peers.KNOWN_HOSTS]).splitlines():
        name, _, key = line.partition(" ")
        if name == node:
            keys.append(key)
    return keys


def _offer(machine: Machine, node: str, key: str) -> None:
    pacemaker.set_attribute(
        machine, ATTRIBUTE, f"{_digest(key)}:{machine.clock.wall() + OFFER_LIFETIME:.0f}", TIMEOUT
    )
    try:
        next(ssh.run_remote(machine, node, ssh.JOIN, TIMEOUT, key.encode()), None)
    finally:
        pacemaker.set_attribute(machine, ATTRIBUTE, "", TIMEOUT)


def accept(machine: Machine, offered: str) -> None:
    """Authorize a key for root if the cluster has its hash. Raises errors.Failed."""
    key, now = peers.checked_key(offered.strip()), machine.clock.wall()
    offers = [
        value.partition(":") for value in pacemaker.attributes(machine, ATTRIBUTE, TIMEOUT).values()
    ]
    if not any(
        digest == _digest(key) and end.isdigit() and now < int(end) for digest, _, end in offers
    ):
        raise errors.Failed(
            "no node of this cluster has announced this key",
            remedy="check the clocks of both nodes",
        )
    peers.authorize(
        machine,
        lambda line: line.endswith(f" {COMMENT}") and line < key_expiry(now),
        [f"{key_expiry(now + KEY_LIFETIME)} {key} {COMMENT}"],
    )


def key_expiry(moment: float) -> str:
    """Return the authorized_keys option that makes a key expire. sshd reads local time."""
    return time.strftime('expiry-time="%Y%m%d%H%M"', time.localtime(moment))


def _digest(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest()
