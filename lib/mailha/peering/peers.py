# SPDX-License-Identifier: GPL-2.0-or-later
"""Store the peers (the nodes that config-sync sends to), and exchange keys with them.

Each peer has a small file in /etc/mailha/sync/peers. These files, this node's key and its
known_hosts are never replicated.

A node describes itself in an offer: its name, its public replication key, and the host keys of its
SSH server. Accepting an offer does three things. It adds the key to root's authorized_keys,
restricted to `mailha sync receive`. It adds the host keys to config-sync's known_hosts file. And it
writes the peer's file. A new offer from a paired node replaces the old data.

An offer is not signed, so it needs a trusted channel: `mailha sync pair` fetches it over the
administrator's SSH login.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import json
import os
import shlex
from typing import Any, Callable, NamedTuple, Sequence

from mailha.agent.values import Host, Invalid
from mailha.cluster import quorum
from mailha.common import errors
from mailha.node import editing
from mailha.node.machine import Machine

DIRECTORY = "/etc/mailha/sync"
PEERS = f"{DIRECTORY}/peers"
KEY = f"{DIRECTORY}/key"
KNOWN_HOSTS = f"{DIRECTORY}/known_hosts"
COROSYNC = "/etc/corosync/corosync.conf"

FORMAT = 1
SSH_PORT = 22
LARGEST = 4096

_NAME_CHARACTERS = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_")

AUTHORIZED_KEYS = "/root/.ssh/authorized_keys"
SSH_DIRECTORY = "/etc/ssh"

KEY_TYPES = (("ed25519",), ("ecdsa", "-b", "256"))
"""The key types to try, in this order. In FIPS mode ssh-keygen cannot create an Ed25519 key."""

ALLOWED_TYPES = ("ssh-ed25519", "ecdsa-sha2-nistp256", "ecdsa-sha2-nistp384", "ecdsa-sha2-nistp521",
                 "ssh-rsa")
"""The key types that an offer may contain. ssh-rsa is only for the host keys of old servers."""

MAX_HOST_KEYS = 16
LARGEST_FILE = 1 << 20
KEYGEN_TIMEOUT = 30.0
"""Timeout for ssh-keygen, in seconds. A node that has just booted may lack entropy."""

NODE_NAME_TIMEOUT = 5.0


class NotPaired(errors.Failed):
    """This node has no file for a peer."""


class Peer(NamedTuple):
    """A node that receives the configuration from this node.

    node: its name in the cluster.
    address: the name or address of its SSH server, never a floating address.
    port: the port of its SSH server.
    """

    node: str
    address: str
    port: int = SSH_PORT

    def checked(self) -> Peer:
        """Validate the fields and return the peer. Raises errors.Failed."""
        check_node(self.node)
        if not 0 < self.port < 65536:
            raise errors.Failed(f"{self.port} is not a valid port",
                                remedy="use a port from 1 to 65535")
        try:
            return self._replace(address=str(Host().parse(self.address)))
        except Invalid as error:
            raise errors.Failed(str(error),
                                remedy="specify the name or address of its SSH server") from None


def peers(machine: Machine) -> list[Peer]:
    """Return all peers, sorted by name. Raises errors.Failed for an unreadable file."""
    return [find(machine, name) for name in machine.files.names(PEERS)
            if not name.startswith(".")]


def find(machine: Machine, node: str) -> Peer:
    """Return the peer with this name. Raises errors.Failed."""
    path = _path(node)
    remedy = f"run 'mailha sync pair {shlex.quote(node)}' on this node"
    try:
        data = machine.files.read(path, LARGEST)
    except FileNotFoundError:
        raise NotPaired(f"this node is not paired with {node}", remedy=remedy) from None
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}", remedy=remedy) from None
    try:
        record = json.loads(data)
        if record["format"] != FORMAT:
            raise errors.Failed(f"{path} has format {record['format']!r}, but this release of "
                                f"mailha reads format {FORMAT}", remedy=remedy)
        return Peer(record["node"], record["address"], int(record["port"])).checked()
    except (ValueError, KeyError, TypeError, AttributeError):
        raise errors.Failed(f"{path} does not contain a valid address for {node}",
                            remedy=remedy) from None


def write(machine: Machine, peer: Peer) -> None:
    """Write a peer's file. Raises errors.Failed."""
    machine.files.make_directory(PEERS, 0o700)
    machine.files.write_atomic(_path(peer.node), json.dumps(
        {"format": FORMAT, **peer._asdict()}).encode() + b"\n", 0o600)


def check_node(name: str) -> str:
    """Validate a node name and return it. Raises errors.Failed.

    The name is used as a file name, and as a word in authorized_keys and known_hosts.
    """
    if not 0 < len(name) < 254 or not _NAME_CHARACTERS.issuperset(name) or name[0] in ".-":
        raise errors.Failed(f"{name!r} is not a valid node name",
                            remedy="'crm_node --list' shows the nodes of the cluster")
    return name


def _path(node: str) -> str:
    return f"{PEERS}/{check_node(node)}"


class PairingOffer(NamedTuple):
    """The data that a node passes to its peer during pairing.

    Each key has the form "type base64".

    node: the node's name.
    key: its public replication key.
    host_keys: the keys of its SSH server.
    release: the mailha release that it runs.
    """

    node: str
    key: str
    host_keys: list[str]
    release: str = ""

    def to_line(self) -> str:
        """Return the offer as one line of text."""
        return json.dumps({"mailha-pair": FORMAT, **self._asdict()})

    @classmethod
    def from_line(cls, line: str) -> PairingOffer:
        """Parse an offer. Raises errors.Failed.

        Every field is validated, because it is written to files that control root logins.
        """
        try:
            record = json.loads(line.strip())
        except ValueError:
            raise errors.Failed("the input is not an offer from 'mailha sync pair'",
                                remedy="copy the whole line that '--offer' printed, and "
                                       "save it as UTF-8") from None
        if not isinstance(record, dict) or record.get("mailha-pair") != FORMAT:
            raise errors.Failed("the input is not an offer from this release of mailha",
                                remedy="install the same release of mailha on both nodes")
        host_keys = record.get("host_keys")
        if not isinstance(host_keys, list) or not 0 < len(host_keys) <= MAX_HOST_KEYS:
            raise errors.Failed("the offer contains no host key",
                                remedy="check /etc/ssh/ssh_host_*_key.pub on that node")
        return cls(check_node(str(record.get("node", ""))), checked_key(record.get("key")),
                   [checked_key(key) for key in host_keys], str(record.get("release", ""))[:40])


def node_name(machine: Machine) -> str:
    """Return this node's name in the cluster, or the host name if Pacemaker does not respond."""
    try:
        output = machine.children.run(["crm_node", "--name"], timeout=NODE_NAME_TIMEOUT).stdout
        name = output.decode("utf-8", "replace").strip()
        if name:
            return check_node(name)
    except errors.MailhaError:
        pass
    return check_node(os.uname().nodename)


def short_name(machine: Machine) -> str:
    """Return this node's name without its domain, and without asking Pacemaker.

    The host name may have changed since setup. Then this is the node of the pair that is no peer.
    """
    host = os.uname().nodename.partition(".")[0]
    names = quorum.parse_partial(machine.files.text(COROSYNC)).nodes
    nodes = [name.partition(".")[0] for name in names]
    if len(nodes) != 2 or host.lower() in map(str.lower, nodes):
        return host
    paired = [name.partition(".")[0] for name in machine.files.names(PEERS)]
    unpaired = [name for name in nodes if name not in paired]
    return unpaired[0] if len(unpaired) == 1 else host


def offer(machine: Machine, node: str, release: str) -> PairingOffer:
    """Return this node's offer, and create its key if necessary. Raises errors.Failed."""
    return PairingOffer(node, _own_key(machine), _own_host_keys(machine), release)


def accept(machine: Machine, node: str, peer_offer: PairingOffer, address: str, port: int,
           program: str) -> bool:
    """Accept another node's offer. Return True if that node was already paired.

    node: this node's name.
    address, port: the other node's SSH server.
    program: the path of `mailha` on this node.
    Raises errors.Failed.
    """
    if peer_offer.node == node or peer_offer.key == _public_key(machine):
        raise errors.Failed(f"{address} is this node itself, {node}",
                            remedy="specify the other node's name or fixed address, not a floating "
                                   "address")
    peer = Peer(peer_offer.node, address, port).checked()
    was_paired = peer_offer.node in [paired.node for paired in peers(machine)]
    machine.files.make_directory(DIRECTORY, 0o700)
    set_host_keys(machine, KNOWN_HOSTS, peer.node, peer_offer.host_keys)
    _authorize_peer(machine, peer.node, peer_offer.key, program)
    write(machine, peer)
    return was_paired


def forget(machine: Machine, node: str) -> bool:
    """Undo accept(). Return False if the node was not paired. Raises errors.Failed."""
    check_node(node)
    was_paired = machine.files.remove(_path(node))
    set_host_keys(machine, KNOWN_HOSTS, node, [])
    return _authorize_peer(machine, node, "", "") or was_paired


def fingerprint(key: str) -> str:
    """Return the fingerprint of a key as ssh-keygen -l shows it."""
    digest = hashlib.sha256(base64.b64decode(key.split()[1])).digest()
    return "SHA256:" + base64.b64encode(digest).decode().rstrip("=")


def shows_own_host_key(machine: Machine, output: str) -> bool:
    """Return True if ssh has refused a host key that is this node's own."""
    try:
        return any(fingerprint(key) in output for key in _own_host_keys(machine))
    except (errors.Failed, OSError):
        return False


def _own_key(machine: Machine) -> str:
    """Return this node's public key, and create the key if it does not exist."""
    if not machine.files.exists(KEY):
        machine.files.make_directory(DIRECTORY, 0o700)
        failures = []
        for kind in KEY_TYPES:
            try:
                machine.children.run(["ssh-keygen", "-q", "-N", "", "-C", "mailha-sync",
                                      "-f", KEY, "-t", *kind], timeout=KEYGEN_TIMEOUT)
                break
            except errors.MailhaError as error:
                failures.append(error)
        else:
            raise errors.Failed(f"cannot create a key: {failures[0].reason}",
                                remedy="install the OpenSSH client")
    key = _public_key(machine)
    if not key:
        raise errors.Failed(f"the key {KEY} exists, but its public key {KEY}.pub does not",
                            remedy=f"run 'ssh-keygen -y -f {KEY} > {KEY}.pub', or remove the key "
                                   "and pair again")
    return key


def _public_key(machine: Machine) -> str:
    """Return this node's public key as "type base64", or "" if there is none."""
    try:
        words = machine.files.read(f"{KEY}.pub", LARGEST).decode("ascii", "replace").split()
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise errors.Failed(f"cannot read {KEY}.pub: {error.strerror}", remedy="use sudo") from None
    return checked_key(" ".join(words[:2]))


def _own_host_keys(machine: Machine) -> list[str]:
    """Return the host keys of this node's SSH server."""
    keys = []
    for name in machine.files.names(SSH_DIRECTORY):
        if name.startswith("ssh_host_") and name.endswith("_key.pub"):
            words = machine.files.read(f"{SSH_DIRECTORY}/{name}", LARGEST_FILE).decode(
                "ascii", "replace").split()
            if words and words[0] in ALLOWED_TYPES:
                keys.append(checked_key(" ".join(words[:2])))
    if not keys:
        raise errors.Failed(f"this node has no host key in {SSH_DIRECTORY}",
                            remedy="install and start the OpenSSH server; 'ssh-keygen -A' creates "
                                   "the keys")
    return keys


def _authorize_peer(machine: Machine, node: str, key: str, program: str) -> bool:
    """Replace a node's key in root's authorized_keys, or remove it if `key` is "".

    Returns True if the file has changed. The other lines are not changed.
    """
    comment = f"mailha-sync@{node}"
    lines = [] if not key else [f'restrict,command="{program} sync receive" {key} {comment}']
    return authorize(machine, lambda line: line.split()[-1:] == [comment], lines)


def authorize(machine: Machine, is_ours: Callable[[str], bool], lines: list[str]) -> bool:
    """Replace the matching lines in root's authorized_keys. Return True if it has changed."""
    if lines:
        machine.files.make_directory(os.path.dirname(AUTHORIZED_KEYS), 0o700)
    return editing.replace_lines(machine, AUTHORIZED_KEYS, is_ours, lines, 0o600)


def set_host_keys(machine: Machine, path: str, host: str, keys: Sequence[str]) -> None:
    """Replace the keys of a host in a known_hosts file. Raises errors.Failed."""
    editing.replace_lines(machine, path, lambda line: line.partition(" ")[0] == host,
                          [f"{host} {key}" for key in keys], 0o600)


def checked_key(key: Any) -> str:
    """Validate that a public key is exactly "type base64", and return it. Raises errors.Failed."""
    words = key.split(" ") if isinstance(key, str) else []
    if len(words) == 2 and words[0] in ALLOWED_TYPES and len(words[1]) < LARGEST:
        try:
            blob = base64.b64decode(words[1], validate=True)
        except (binascii.Error, ValueError):
            blob = b""
        name = words[0].encode()
        # RFC 4253, 6.6: the key begins with the name of its type.
        if blob.startswith(len(name).to_bytes(4, "big") + name):
            return " ".join(words)
    raise errors.Failed("the offer contains an invalid SSH public key",
                        remedy="pair again; copy the offer as one whole line")
