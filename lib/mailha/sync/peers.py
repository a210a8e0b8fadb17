# SPDX-License-Identifier: GPL-2.0-or-later
"""The nodes that this one is paired with, and how two nodes are paired.

Each has a small file in /etc/mailha/sync/peers. They belong to this node, as its key and the host
keys that it knows do, and are never replicated. What a node says of itself is an offer: its name,
the public half of its key for replication, and the host keys of its SSH server. Taking an offer
means three things here: root's authorized_keys lets that key start `mailha sync receive` and
nothing else; known_hosts of replication names those host keys; and the peer is remembered. Taking
the offer of a node that was paired before replaces what was known of it.

An offer is worth as much as the way on which it came: `mailha sync pair` fetches it over a login
that the administrator has made.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import json
import os
import shlex
from typing import Any, Callable, NamedTuple

from mailha.agent.values import Host, Invalid
from mailha.common import errors
from mailha.node.machine import Machine

DIRECTORY = "/etc/mailha/sync"
PEERS = f"{DIRECTORY}/peers"
KEY = f"{DIRECTORY}/key"
KNOWN_HOSTS = f"{DIRECTORY}/known_hosts"

FORMAT = 1
SSH_PORT = 22
LARGEST = 4096

_LETTERS = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_")

AUTHORIZED_KEYS = "/root/.ssh/authorized_keys"
SSH_DIRECTORY = "/etc/ssh"

KEY_TYPES = (("ed25519",), ("ecdsa", "-b", "256"))
"""What ssh-keygen is asked for, in this order: in FIPS mode it makes no Ed25519 key."""

ALLOWED_TYPES = ("ssh-ed25519", "ecdsa-sha2-nistp256", "ecdsa-sha2-nistp384", "ecdsa-sha2-nistp521",
                 "ssh-rsa")
"""Kinds of keys that an offer may bring; ssh-rsa only stands for host keys of old servers."""

MOST_HOST_KEYS = 16
LARGEST_FILE = 1 << 20
KEYGEN_LIMIT = 30.0
"""Seconds; a node that has just booted may be short of randomness."""

NODE_NAME_LIMIT = 5.0


class Peer(NamedTuple):
    """A node that takes what this one sends.

    node: its name in the cluster. address: the name or address of its SSH server, never one that
    moves with the service. port: of the SSH server.
    """

    node: str
    address: str
    port: int = SSH_PORT

    def checked(self) -> Peer:
        """Return it if all of it can be right. Raises errors.Failed."""
        check_node(self.node)
        if not 0 < self.port < 65536:
            raise errors.Failed(f"{self.port} is no port", remedy="give one from 1 to 65535")
        try:
            return self._replace(address=str(Host().parse(self.address)))
        except Invalid as error:
            raise errors.Failed(str(error), remedy="give the name or the address of its SSH server"
                                ) from None


def peers(machine: Machine) -> list[Peer]:
    """Return all peers, by name. Raises errors.Failed for a file that nobody can read."""
    return [find(machine, name) for name in machine.files.names(PEERS)
            if not name.startswith(".")]


def find(machine: Machine, node: str) -> Peer:
    """Return the peer of this name. Raises errors.Failed."""
    path = _path(node)
    again = f"'mailha sync pair {shlex.quote(node)}' on this node pairs them"
    try:
        data = machine.files.read(path, LARGEST)
    except FileNotFoundError:
        raise errors.Failed(f"this node is not paired with {node}", remedy=again) from None
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}", remedy=again) from None
    try:
        found = json.loads(data)
        if found["format"] != FORMAT:
            raise errors.Failed(f"{path} has the format {found['format']!r}, and this release of "
                                f"mailha knows {FORMAT}", remedy=again)
        return Peer(found["node"], found["address"], int(found["port"])).checked()
    except (ValueError, KeyError, TypeError, AttributeError):
        raise errors.Failed(f"{path} does not say where {node} is", remedy=again) from None


def write(machine: Machine, peer: Peer) -> None:
    """Remember a peer. Raises errors.Failed."""
    machine.files.make_directory(PEERS, 0o700)
    machine.files.write_atomic(_path(peer.node), json.dumps(
        {"format": FORMAT, **peer._asdict()}).encode() + b"\n", 0o600)


def check_node(name: str) -> str:
    """Return the name of a node if it can be one. Raises errors.Failed.

    It becomes the name of a file and a word in authorized_keys and known_hosts.
    """
    if not 0 < len(name) < 254 or not _LETTERS.issuperset(name) or name[0] in ".-":
        raise errors.Failed(f"{name!r} cannot be the name of a node",
                            remedy="'crm_node --list' shows those of the cluster")
    return name


def _path(node: str) -> str:
    return f"{PEERS}/{check_node(node)}"


class Offer(NamedTuple):
    """What a node says of itself.

    node: its name. key: the public half of its key, host_keys: those of its SSH server, each as
    "type base64". release: of mailha.
    """

    node: str
    key: str
    host_keys: list[str]
    release: str = ""

    def to_line(self) -> str:
        """Return it as a line of text."""
        return json.dumps({"mailha-pair": FORMAT, **self._asdict()})

    @classmethod
    def of(cls, line: str) -> Offer:
        """Return the offer that a line of text is.

        Every part of it is checked, because it goes into files that decide who may come in. Raises
        errors.Failed.
        """
        try:
            found = json.loads(line.strip())
        except ValueError:
            raise errors.Failed("this is no offer of 'mailha sync pair'",
                                remedy="copy the whole line that '--offer' printed") from None
        if not isinstance(found, dict) or found.get("mailha-pair") != FORMAT:
            raise errors.Failed("this is no offer of 'mailha sync pair' of this release",
                                remedy="install the same release of mailha on both nodes")
        host_keys = found.get("host_keys")
        if not isinstance(host_keys, list) or not 0 < len(host_keys) <= MOST_HOST_KEYS:
            raise errors.Failed("the offer brings no host key",
                                remedy="look for /etc/ssh/ssh_host_*_key.pub on that node")
        return cls(check_node(str(found.get("node", ""))), checked_key(found.get("key")),
                   [checked_key(key) for key in host_keys], str(found.get("release", ""))[:40])


def node_name(machine: Machine) -> str:
    """Return this node's name: the cluster's, or the host's where no cluster can be asked."""
    try:
        said = machine.children.run(["crm_node", "--name"], timeout=NODE_NAME_LIMIT).stdout
        name = said.decode("utf-8", "replace").strip()
        if name:
            return check_node(name)
    except errors.MailhaError:
        pass
    return check_node(os.uname().nodename)


def offer(machine: Machine, node: str, release: str) -> Offer:
    """Return this node's offer; make its key first if it has none. Raises errors.Failed."""
    return Offer(node, _own_key(machine), _own_host_keys(machine), release)


def accept(machine: Machine, node: str, found: Offer, address: str, port: int, program: str,
           ) -> bool:
    """Take the offer of another node. Returns whether it was paired with this one before.

    node: this node's name. address, port: where this one reaches the SSH server of the other.
    program: the path of the administrator's tool on this node. Raises errors.Failed.
    """
    if found.node == node or found.key == _public_key(machine):
        raise errors.Failed(f"{address} leads to this node itself, {node}",
                            remedy="give the other node's own name or address, not one that moves "
                                   "with the service")
    peer = Peer(found.node, address, port).checked()
    known = found.node in [each.node for each in peers(machine)]
    machine.files.make_directory(DIRECTORY, 0o700)
    _replace(machine, KNOWN_HOSTS, lambda line: line.partition(" ")[0] == peer.node,
             [f"{peer.node} {key}" for key in found.host_keys])
    _let_in(machine, peer.node, found.key, program)
    write(machine, peer)
    return known


def forget(machine: Machine, node: str) -> bool:
    """Undo accept(); False if there was nothing to undo. Raises errors.Failed."""
    check_node(node)
    known = machine.files.remove(_path(node))
    _replace(machine, KNOWN_HOSTS, lambda line: line.partition(" ")[0] == node, [])
    return _let_in(machine, node, "", "") or known


def fingerprint(key: str) -> str:
    """Return the fingerprint of a key as ssh-keygen -l shows it."""
    digest = hashlib.sha256(base64.b64decode(key.split()[1])).digest()
    return "SHA256:" + base64.b64encode(digest).decode().rstrip("=")


def _own_key(machine: Machine) -> str:
    """Return the public half of this node's key; make the key if there is none."""
    if not machine.files.exists(KEY):
        machine.files.make_directory(DIRECTORY, 0o700)
        failures = []
        for kind in KEY_TYPES:
            try:
                machine.children.run(["ssh-keygen", "-q", "-N", "", "-C", "mailha-sync",
                                      "-f", KEY, "-t", *kind], timeout=KEYGEN_LIMIT)
                break
            except errors.MailhaError as error:
                failures.append(error)
        else:
            raise errors.Failed(f"no key can be made: {failures[0].reason}",
                                remedy="install OpenSSH's client")
    key = _public_key(machine)
    if not key:
        raise errors.Failed(f"the key {KEY} is there without its public half {KEY}.pub",
                            remedy=f"'ssh-keygen -y -f {KEY} > {KEY}.pub', or remove the key and "
                                   "pair again")
    return key


def _public_key(machine: Machine) -> str:
    """Return the public half of this node's key as "type base64", "" if there is none."""
    try:
        words = machine.files.read(f"{KEY}.pub", LARGEST).decode("ascii", "replace").split()
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise errors.Failed(f"cannot read {KEY}.pub: {error.strerror}", remedy="use sudo") from None
    return checked_key(" ".join(words[:2]))


def _own_host_keys(machine: Machine) -> list[str]:
    """Return the host keys of this node's SSH server."""
    found = []
    for name in machine.files.names(SSH_DIRECTORY):
        if name.startswith("ssh_host_") and name.endswith("_key.pub"):
            words = machine.files.read(f"{SSH_DIRECTORY}/{name}", LARGEST_FILE).decode(
                "ascii", "replace").split()
            if words and words[0] in ALLOWED_TYPES:
                found.append(checked_key(" ".join(words[:2])))
    if not found:
        raise errors.Failed(f"this node has no host key in {SSH_DIRECTORY}",
                            remedy="install and start OpenSSH's server; 'ssh-keygen -A' makes them")
    return found


def _let_in(machine: Machine, node: str, key: str, program: str) -> bool:
    """Let the key of a node in instead of any earlier one of it; none at all if it is empty.

    Returns whether there was an earlier one. The other lines stay as they are.
    """
    comment = f"mailha-sync@{node}"
    lines = [] if not key else [f'restrict,command="{program} sync receive" {key} {comment}']
    return authorize(machine, lambda line: line.split()[-1:] == [comment], lines)


def authorize(machine: Machine, ours: Callable[[str], bool], lines: list[str]) -> bool:
    """Replace some lines of root's authorized_keys; return whether there were any."""
    # Some keep it elsewhere and leave a link, which must not become a file.
    path = os.path.join(os.path.dirname(AUTHORIZED_KEYS), machine.files.link(AUTHORIZED_KEYS)
                        or AUTHORIZED_KEYS)
    if lines:
        machine.files.make_directory(os.path.dirname(path), 0o700)
    return _replace(machine, path, ours, lines)


def _replace(machine: Machine, path: str, ours: Callable[[str], bool], lines: list[str]) -> bool:
    """Put lines in the place of those of a file that are ours; tell whether there were any."""
    try:
        text = machine.files.read(path, LARGEST_FILE).decode("utf-8", "surrogateescape")
    except FileNotFoundError:
        text = ""
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}", remedy="use sudo") from None
    # Not splitlines(): a comment of somebody's may hold a character that it takes for an end.
    old = text.removesuffix("\n").split("\n") if text else []
    kept = [line for line in old if not ours(line)]
    if kept + lines != old:
        machine.files.write_atomic(path, "".join(f"{line}\n" for line in kept + lines).encode(
            "utf-8", "surrogateescape"), 0o600)
    return len(kept) != len(old)


def checked_key(key: Any) -> str:
    """Return a public key if it is one, "type base64" and nothing else. Raises errors.Failed."""
    words = key.split(" ") if isinstance(key, str) else []
    if len(words) == 2 and words[0] in ALLOWED_TYPES and len(words[1]) < LARGEST:
        try:
            blob = base64.b64decode(words[1], validate=True)
        except (binascii.Error, ValueError):
            blob = b""
        name = words[0].encode()
        # RFC 4253, 6.6: the key begins with the name of its kind.
        if blob.startswith(len(name).to_bytes(4, "big") + name):
            return " ".join(words)
    raise errors.Failed("the offer brings something that is no public key of SSH",
                        remedy="pair again; copy the offer as one whole line")
