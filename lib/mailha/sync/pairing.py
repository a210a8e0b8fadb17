# SPDX-License-Identifier: GPL-2.0-or-later
"""Pair two nodes, so that each can send to the other.

Each node gives the other an offer: one line with its name, its public key for config-sync, and its
SSH host keys. A single command can exchange both offers over the administrator's SSH login. Without
a login, the administrator copies each node's offer to the other node, and must make sure that it is
not altered on the way. mailha.peering.peers stores the result.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from typing import Iterable, NamedTuple, Sequence

import mailha
from mailha.common import errors
from mailha.node import login_text
from mailha.node.machine import Machine
from mailha.peering import peers
from mailha.peering.peers import PairingOffer
from mailha.peering.ssh import KEEPALIVES, client
from mailha.sync import link
from mailha.sync.settings import RUN_DIRECTORY

DEFAULT_PROGRAM = "/usr/sbin/mailha"
"""The default path of the tool, used unless it was started from a different path."""

EXIT_COMMAND_NOT_FOUND = 127
"""The shell's exit code for a missing program."""

EXIT_LOGIN_FAILED = 255
"""ssh's exit code for a failed login."""

CLIENT_ADDRESS_PREFIX = "mailha-from"
"""The prefix of the output line that shows which client address the SSH login came from."""


class PairingResult(NamedTuple):
    """The result of pair_by_login().

    offer: the other node's offer.
    was_paired: True if the nodes were already paired.
    failures: the errors from the connection test, by direction ("alice to bob").
    """

    offer: PairingOffer
    was_paired: bool
    failures: dict[str, errors.Failed]


def pair_by_login(machine: Machine, own: PairingOffer, node: str, address: str, port: int, *,
                  own_address: str = "", own_port: int = 0, alias: str = "",
                  ssh_options: Sequence[str] = ()) -> PairingResult:
    """Exchange the offers over an SSH login, and test both directions.

    own: this node's offer.
    own_address: the address at which the other node reaches this node, or "" to detect it.
    own_port: this node's SSH port, if it is not `port`.
    alias: the host for the login, if it is not `address`.
    Raises errors.Failed.
    """
    program = _program()
    machine.files.make_directory(RUN_DIRECTORY)
    control_path = f"{machine.root}{RUN_DIRECTORY}/.login-{os.getpid()}"
    login = [*client(*ssh_options, port=port, keepalives=KEEPALIVES, shared=control_path,
                     may_prompt=True), "--", alias or address]
    try:
        output = _run_remote(login, f"echo {CLIENT_ADDRESS_PREFIX} $SSH_CONNECTION; "
                             f"timeout 5 getent ahosts {own.node}; "
                             f"{program} sync pair --offer").splitlines()
        offer = PairingOffer.from_line("".join(line for line in output
                                               if line.startswith('{"mailha-pair"')))
        if offer.node != own.node:      # accept() gives a better message if it is this node
            _require_same_node(node, offer.node)
        was_paired = peers.accept(machine, own.node, offer, address, port, program)
        own_address = own_address or _return_address(own.node, output)
        _run_remote(login, f"{program} sync pair {own.node} --accept - --port {own_port or port} "
                    f"--address {shlex.quote(own_address)}", own.to_line())
        failures = {}
        if (failure := probe(machine, offer.node)) is not None:
            failures[f"{own.node} to {offer.node}"] = failure
        try:
            _run_remote(login, f"{program} sync pair {own.node} --list")
        except errors.Failed as error:
            failures[f"{offer.node} to {own.node}"] = error
    finally:
        if os.path.lexists(control_path):
            subprocess.run([*login[:-2], "-Oexit", *login[-2:]], stderr=subprocess.DEVNULL,
                           check=False)
    return PairingResult(offer, was_paired, failures)


def accept_offer(machine: Machine, line: str, node: str, address: str, port: int) -> PairingOffer:
    """Accept an offer that the administrator has copied from `node`. Raises errors.Failed."""
    offer = PairingOffer.from_line(line)
    if offer.node != node:
        raise errors.Failed(f"the offer is from {offer.node}, not from {node}",
                            remedy="if that is the correct node, run 'mailha sync pair "
                                   f"{shlex.quote(offer.node)} --accept …'")
    peers.accept(machine, peers.node_name(machine), offer, address, port, _program())
    return offer


def probe(machine: Machine, node: str) -> errors.Failed | None:
    """Connect to a peer as the sender does. Return the error, or None on success."""
    try:
        return link.PeerLink(machine, peers.find(machine, node)).probe()
    except errors.MailhaError as error:
        return errors.Failed(f"{node}: {error.reason}", remedy=error.remedy)


def own_offer(machine: Machine) -> PairingOffer:
    """Return this node's offer. Raises errors.Failed."""
    return peers.offer(machine, peers.node_name(machine), mailha.__version__)


def _program() -> str:
    """Return the path of this tool. It must be installed at the same path on the other node."""
    path = os.path.realpath(sys.argv[0])
    return path if os.path.basename(path) == "mailha" and os.access(path, os.X_OK) \
        else DEFAULT_PROGRAM


def _run_remote(login: Sequence[str], script: str, text: str = "") -> str:
    """Run a script on the other node and return its output. Raises errors.Failed.

    This bypasses mailha.node and has no timeout, because ssh uses the administrator's terminal to
    ask for a password and to confirm the host key.
    """
    command = login_text.frame(["sh", "-c", script], marks_stderr=False)
    try:
        result = subprocess.run([*login, command], input=text.encode(), stdout=subprocess.PIPE,
                                check=False)
    except OSError as error:
        raise errors.Failed(f"cannot run ssh: {error.strerror}",
                            remedy="install the OpenSSH client") from None
    address = login[-1]
    if result.returncode == EXIT_COMMAND_NOT_FOUND:
        raise errors.Failed(f"{_program()} does not exist on {address}",
                            remedy=f"install the same release of mailha on {address}")
    if result.returncode == EXIT_LOGIN_FAILED:
        raise errors.Failed(f"cannot log in to {address} as root (see the ssh error above)",
                            remedy=f"make 'ssh root@{address}' work, or copy the offers by hand: "
                                   "'mailha sync pair --offer' on each node and 'mailha sync pair "
                                   "NODE --accept FILE' on the other")
    if result.returncode != 0:
        raise errors.Failed(f"the command failed on {address} (see its error above)")
    if login_text.BEGIN not in result.stdout:
        raise login_text.no_reply(address, result.stdout)
    return login_text.unframe(result.stdout).decode("utf-8", "replace")


def _return_address(node: str, output: Iterable[str]) -> str:
    """Return the address at which the other node reaches this node.

    The node name is preferred because it stays valid when the address changes. It is used only if
    the other node resolves it to the address that the SSH login came from.

    output: the lines printed during the login.
    """
    words = [line.split() for line in output]
    client_address = next((line[1].partition("%")[0]
                           for line in words if line[:1] == [CLIENT_ADDRESS_PREFIX]
                           and len(line) > 1), node)
    return node if [client_address] in [line[:1] for line in words] else client_address


def _require_same_node(expected: str, name: str) -> None:
    """Raise errors.Failed if the host is not the expected node; DNS may be wrong."""
    if expected.partition(".")[0] != name.partition(".")[0] \
            and not expected.replace(".", "").isdigit():
        raise errors.Failed(f"the host {expected} has the node name {name}",
                            remedy="if it is the correct host, run 'mailha sync pair "
                                   f"{shlex.join([name, '--address', expected])}'")
