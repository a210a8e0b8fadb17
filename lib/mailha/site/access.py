# SPDX-License-Identifier: GPL-2.0-or-later
"""How a task becomes root on the other node, without a question and without a permanent key.

The task makes an SSH key in /run, and puts its hash into an attribute of the cluster for a moment.
It then offers the key by the pairing key of config-sync. The other node accepts it only if the
hash is there, and only for a day. Only root on a node can set the attribute, so a stolen pairing
key gains nothing. The task deletes its key on both nodes when it ends.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shlex
import time
from typing import Iterator, Sequence

from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.site.node import (AUTHORIZED, DIRECTORY, KNOWN_HOSTS, SiteNode, Unreachable, local,
                              make_key, public_key, task_key)
from mailha.sync import peers, ssh

ATTRIBUTE = "mailha-join"
COMMENT = "mailha-task"

OFFER, LIFETIME = 600, 24 * 3600
"""Seconds for which a hash is valid if the task dies before it deletes it, and an accepted key."""

TIMEOUT = 60.0

REFUSED = "Permission denied"
"""What ssh says if a machine answers, and accepts none of the keys."""


@contextlib.contextmanager
def other_node(machine: Machine, name: str) -> Iterator[SiteNode]:
    """Yield another node of the cluster with a login as root. Raises errors.Failed.

    Without pairing, or with an earlier release there, it needs a key of root or `setup --join`.
    """
    address = name
    with contextlib.suppress(errors.Failed):
        address = peers.find(machine, name).address
    node = SiteNode(machine, name.partition(".")[0], address)
    with granted(machine, address):
        try:
            node.run(":")
        except Unreachable as error:
            if REFUSED not in error.reason:
                raise Unreachable(error.reason, remedy="this command needs both nodes; if "
                                  f"{node.name} is a new machine, call 'mailha replace {name}' "
                                  "first") from None
            raise errors.Failed(f"root cannot log in to {node.name}", remedy=(
                "its sshd needs 'PermitRootLogin prohibit-password'; if it has that, call this "
                f"there and try again: mailha setup --join '{public_key(machine)}'")) from None
        yield node


@contextlib.contextmanager
def granted(machine: Machine, address: str) -> Iterator[None]:
    """Have a key that the paired node accepts, if that is possible. address: of that node."""
    machine.files.make_directory(DIRECTORY, 0o700)
    key, accepted = task_key(), ""
    try:
        with contextlib.suppress(errors.Failed):
            for peer in peers.peers(machine)[:1]:
                trust(machine, address, _host_keys(machine, peer.node))
                public = local(machine).run(
                    f"umask 077; mkdir -p {os.path.dirname(key)}; rm -f {key}\n"
                    f"{make_key(key, COMMENT)}\ncut -d ' ' -f 1,2 {key}.pub")
                _offer(machine, peer.node, public)
                accepted = public
        yield
    finally:
        if accepted:
            with contextlib.suppress(errors.Failed):
                SiteNode(machine, address, address).run(
                    f"sed -i --follow-symlinks '\\|{accepted}|d' {AUTHORIZED}")
        machine.files.remove(key)
        machine.files.remove(f"{key}.pub")


def trust(machine: Machine, address: str, keys: Sequence[str]) -> None:
    """Replace the host keys that are known for an address. keys: each as "type base64"."""
    local(machine).run(
        f"umask 077; mkdir -p {DIRECTORY}; touch {KNOWN_HOSTS}\n"
        f"ssh-keygen -q -R {shlex.quote(address)} -f {KNOWN_HOSTS} >/dev/null 2>&1 || :\n"
        f"rm -f {KNOWN_HOSTS}.old; cat >>{KNOWN_HOSTS}",
        stdin="".join(f"{address} {key}\n" for key in keys))


def scan(machine: Machine, address: str) -> list[str]:
    """Return the host keys that a machine shows, the one that ssh prefers first."""
    lines = local(machine).ask(f"ssh-keyscan -T 20 -- {shlex.quote(address)}").splitlines()
    return sorted((line.partition(" ")[2] for line in lines if not line.startswith("#")),
                  key=lambda key: (not key.startswith("ssh-ed25519"), key))


def _host_keys(machine: Machine, node: str) -> list[str]:
    """Return the host keys that the pairing has recorded."""
    lines = local(machine).run(f"cat {peers.KNOWN_HOSTS}").splitlines()
    return [key for line in lines for name, _, key in [line.partition(" ")] if name == node]


def _offer(machine: Machine, node: str, key: str) -> None:
    pacemaker.set_attribute(machine, ATTRIBUTE,
                            f"{_digest(key)}:{machine.clock.wall() + OFFER:.0f}", TIMEOUT)
    try:
        next(ssh.ask(machine, node, ssh.JOIN, TIMEOUT, key.encode()), None)
    finally:
        pacemaker.set_attribute(machine, ATTRIBUTE, "", TIMEOUT)


def accept(machine: Machine, offered: str) -> None:
    """Let a key log in as root if the cluster has its hash. Raises errors.Failed."""
    key, now = peers.checked_key(offered.strip()), machine.clock.wall()
    offers = [value.partition(":") for value in
              pacemaker.attributes(machine, ATTRIBUTE, TIMEOUT).values()]
    if not any(digest == _digest(key) and end.isdigit() and now < int(end)
               for digest, _, end in offers):
        raise errors.Failed("no node of this cluster has announced this key",
                            remedy="see that the clocks of both nodes are right")

    def stamp(moment: float) -> str:
        return time.strftime('expiry-time="%Y%m%d%H%M"', time.localtime(moment))

    peers.authorize(machine, lambda line: line.endswith(f" {COMMENT}") and line < stamp(now),
                    [f"{stamp(now + LIFETIME)} {key} {COMMENT}"])


def _digest(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest()
