# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup's SSH key, and the host keys of the nodes."""

from __future__ import annotations

import os
import re
import shlex
from typing import Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import Node
from mailha.pair.paths import DIRECTORY, KEY, KNOWN_HOSTS, MIRRORED, TESTED_DEVICES, WATCH_BEFORE
from mailha.sync.peers import AUTHORIZED_KEYS, KEY_TYPES, authorize

COMMENT = "mailha-setup"
"""The comment on setup's key in authorized_keys. It identifies the key for removal."""


def create_key(node: Node, path: str, comment: str) -> str:
    """Create an SSH key of the first allowed type, unless it exists. Return the public key."""
    node.make_directory(os.path.dirname(path), 0o700)
    if not node.exists(path):
        command = ["ssh-keygen", "-q", "-N", "", "-C", comment, "-f", path, "-t"]
        preferred, fallback = KEY_TYPES
        if not node.succeeds([*command, *preferred]):
            node.run([*command, *fallback])
    return node.run(["cat", f"{path}.pub"])


def make_key(path: str, comment: str) -> str:
    """Return a script that creates an SSH key of the first allowed type, unless it exists."""
    return " || ".join(
        [
            f"[ -e {path} ]",
            *(
                f"ssh-keygen -q -t {' '.join(kind)} -N '' -C {comment} -f {path}"
                for kind in KEY_TYPES
            ),
        ]
    )


def _setup_public_key(host: Node) -> str:
    """Return setup's public key on a machine. The key is created if it is missing."""
    return host.run(f"umask 077; mkdir -p {DIRECTORY}\n{make_key(KEY, COMMENT)}\ncat {KEY}.pub")


def public_key(machine: Machine) -> str:
    """Return setup's public key on this machine. Raises errors.Failed."""
    return _setup_public_key(Node(machine, "this machine"))


def fingerprint(machine: Machine, address: str) -> str:
    """Return the fingerprint of the recorded host key of an address, or "" if there is none."""
    output = Node(machine, "this machine").query(
        f"ssh-keygen -l -F {shlex.quote(address.lower())} -f {KNOWN_HOSTS}"
    )
    match = re.search(r"SHA256:\S+", output)
    return match[0] if match else ""


def authorize_key(machine: Machine, key: str) -> str:
    """Authorize a key for root on this machine, and return the fingerprints of the host keys.

    Raises errors.Failed unless the key comes from 'mailha setup' on another machine.
    """
    # A terminal may have broken the line.
    match = re.fullmatch(
        rf"(ssh-ed25519|ecdsa-sha2-nistp256)([A-Za-z0-9+/=]+){COMMENT}", "".join(key.split())
    )
    if match is None:
        raise errors.Failed(
            "this is not a key from 'mailha setup'",
            remedy="copy the whole line that 'mailha setup' shows, with its quotes",
        )
    key = f"{match[1]} {match[2]} {COMMENT}"
    authorize(machine, lambda line: line == key, [key])
    return host_fingerprints(machine)


def host_fingerprints(machine: Machine) -> str:
    """Return the fingerprints of this machine's SSH server, one on each line."""
    return Node(machine, "this machine").run(
        "for key in /etc/ssh/ssh_host_*_key.pub; do ssh-keygen -lf $key; done"
    )


def authorize_peer(guest: Node, host: Node) -> None:
    """Authorize the setup key of "guest" for root on "host". Raises errors.Failed.

    The administrator's own keys are not enough: they may be in an SSH agent, which a service cannot
    reach.
    """
    host.run(f"mailha setup --join {shlex.quote(_setup_public_key(guest))}")


def revocation(comment: str, key: str = "") -> str:
    """Return the `edit` command that removes root's keys with this comment, or one of them.

    The whole line must match. An earlier release may have joined its key to the administrator's.
    """
    pattern = re.escape(key) or r"[\w-]+ [A-Za-z0-9+/=]+"
    return shlex.join(
        ["edit", AUTHORIZED_KEYS, "replace", rf'(expiry-time="\d+" )?{pattern} {comment}']
    )


def remove_keys(hosts: Sequence[Node]) -> None:
    """Remove setup's keys from both machines, in reverse order. No login is needed any more."""
    for host in hosts[::-1]:
        host.run_editor(
            f"{revocation(COMMENT)}\n"
            f"rm -f {KEY} {KEY}.pub {MIRRORED} {WATCH_BEFORE}\n"
            f"[ -d {DIRECTORY} ] && [ ! -e {DIRECTORY}/answers ] || exit 0\n"
            f"find {DIRECTORY} -ignore_readdir_race -mindepth 1 "
            f"! -path {TESTED_DEVICES} -delete\n"
            f"rmdir --ignore-fail-on-non-empty {DIRECTORY}"
        )
