# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup's SSH key, and the host keys of the nodes."""

from __future__ import annotations

import fnmatch
import os
import re
from typing import Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import Node
from mailha.pair.paths import DIRECTORY, KEY, KNOWN_HOSTS, MIRRORED, TESTED_DEVICES, WATCH_BEFORE
from mailha.peering.peers import AUTHORIZED_KEYS, KEY_TYPES, authorize

COMMENT = "mailha-setup"
"""The comment on setup's key in authorized_keys. It identifies the key for removal."""

REMOVE_KEYS = """edit "$1" replace "$2"
directory=$3 kept=$4; shift 4; rm -f -- "$@"
[ -d "$directory" ] && [ ! -e "$directory/answers" ] || exit 0
find "$directory" -ignore_readdir_race -mindepth 1 ! -path "$kept" -delete
rmdir --ignore-fail-on-non-empty "$directory"
"""
"""This is one script, because its first line ends the right to log in."""


def create_key(node: Node, path: str, comment: str) -> str:
    """Create an SSH key of the first allowed type, unless it exists. Return the public key."""
    node.make_directory(os.path.dirname(path), 0o700)
    if not node.exists(path):
        command = ["ssh-keygen", "-q", "-N", "", "-C", comment, "-f", path, "-t"]
        preferred, fallback = KEY_TYPES
        if not node.succeeds([*command, *preferred]):
            node.run([*command, *fallback])
    return node.run(["cat", f"{path}.pub"])


def public_key(machine: Machine) -> str:
    """Return setup's public key on this machine. Raises errors.Failed."""
    return create_key(Node(machine, "this machine"), KEY, COMMENT)


def ssh_settings(node: Node, address: str) -> dict[str, str]:
    """Return what root's ssh uses for an address, such as "hostname" and "port"."""
    output = node.run(["ssh", "-G", "-l", "root", "--", address])
    return {name.lower(): value for name, value in re.findall(r"(?m)^(\w+) (.*)", output)}


def known_name(machine: Machine, address: str) -> str:
    """Return the name under which ssh records the host key of an address."""
    settings = ssh_settings(Node(machine, "this machine"), address)
    host, port = settings["hostname"], settings["port"]
    return settings.get("hostkeyalias", host if port == "22" else f"[{host}]:{port}")


def fingerprint(machine: Machine, address: str, file: str = "") -> str:
    """Return the fingerprint of the recorded host key of an address, or "" if there is none."""
    node, file = Node(machine, "this machine"), file or KNOWN_HOSTS
    if not node.exists(file):
        return ""
    name = known_name(machine, address)
    output = node.run(["ssh-keygen", "-l", "-F", name, "-f", file], accept=(0, 1))
    match = re.search(r"SHA256:\S+", output)
    return match[0] if match else ""


def forget_earlier_login(machine: Machine, address: str) -> None:
    """Forget the host key from a login that has ended. It counts as long as setup's key exists."""
    node = Node(machine, "this machine")
    if not node.exists(KEY) and fingerprint(machine, address):
        node.run(["ssh-keygen", "-q", "-R", known_name(machine, address), "-f", KNOWN_HOSTS])


def has_joined(machine: Machine, host: Node) -> bool:
    """Return True if the administrator has run this machine's `setup --join` on another one."""
    return public_key(machine) in (host.read(AUTHORIZED_KEYS) or "")


def authorize_key(machine: Machine, key: str) -> str:
    """Authorize a key for root on this machine, and return the fingerprints of the host keys."""
    key = parse_key(key)
    authorize(machine, lambda line: line == key, [key])
    return host_fingerprints(machine)


def parse_key(key: str) -> str:
    """Return the line for a key. Raises errors.Failed unless it comes from 'mailha setup'."""
    # A terminal may have broken the line.
    match = re.fullmatch(
        rf"(ssh-ed25519|ecdsa-sha2-nistp256)([A-Za-z0-9+/=]+){COMMENT}", "".join(key.split())
    )
    if match is None:
        raise errors.Failed(
            "this is not a key from 'mailha setup'",
            remedy="copy the whole line that 'mailha setup' shows, with its quotes",
        )
    return f"{match[1]} {match[2]} {COMMENT}"


def host_fingerprints(machine: Machine) -> str:
    """Return the fingerprints of this machine's SSH server, one on each line."""
    node, lines = Node(machine, "this machine"), []
    for name in fnmatch.filter(node.names("/etc/ssh"), "ssh_host_*_key.pub"):
        lines.append(node.run(["ssh-keygen", "-lf", f"/etc/ssh/{name}"]))
    return "\n".join(lines)


def authorize_peer(guest: Node, host: Node) -> None:
    """Authorize the setup key of "guest" for root on "host". Raises errors.Failed.

    The administrator's own keys are not enough: they may be in an SSH agent, which a service cannot
    reach.
    """
    host.run(["mailha", "setup", "--join", create_key(guest, KEY, COMMENT)])


def line_pattern(comment: str, key: str = "") -> str:
    """Return the pattern of the lines in authorized_keys with this comment, or of one of them.

    The whole line must match. An earlier release may have joined its key to the administrator's.
    """
    pattern = re.escape(key) or r"[\w-]+ [A-Za-z0-9+/=]+"
    return rf'(expiry-time="\d+" )?{pattern} {comment}'


def revoke(node: Node, comment: str, key: str = "") -> None:
    """Remove root's authorized keys with this comment, or one of them."""
    node.edit(AUTHORIZED_KEYS, "replace", line_pattern(comment, key))


def remove_keys(hosts: Sequence[Node]) -> None:
    """Remove setup's keys from both machines, in reverse order. No login is needed any more."""
    files = [KEY, f"{KEY}.pub", MIRRORED, WATCH_BEFORE]
    for host in reversed(hosts):
        host.run_editor(
            REMOVE_KEYS, AUTHORIZED_KEYS, line_pattern(COMMENT), DIRECTORY, TESTED_DEVICES, *files
        )
