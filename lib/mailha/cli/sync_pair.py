# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync pair``: exchange the keys of two nodes, so that each can send to the other.

The administrator copies each node's offer to the other node, and must make sure that it is not
altered on the way. Alternatively, one call exchanges both offers over the administrator's SSH
login.
"""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import sys
from argparse import _SubParsersAction
from typing import Iterable, Sequence

import mailha
from mailha.common import errors, text_files
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.sync import link, peers
from mailha.sync.peers import Offer
from mailha.sync.settings import RUN_DIRECTORY

INSTALLED = "/usr/sbin/mailha"
"""The path of the tool, unless it was started from another path."""

NO_COMMAND, NO_LOGIN = 127, 255
"""The exit codes of a shell that cannot find a program, and of ssh when the login fails."""

FROM = "mailha-from"
"""The prefix of the line that contains the client address of the login."""

DESCRIPTION = """\
Pair this node with NODE: exchange the replication keys and the host keys of both SSH servers. Each
key may only run 'mailha sync receive'. With NODE alone, the command logs in to NODE once as root,
with your key or password, and configures both nodes. Without a login, run --offer on each node and
pass the printed line to --accept on the other node. Pair a node again after it was replaced."""


def declare(verbs: _SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the verb."""
    parser = verbs.add_parser("pair", help="exchange the replication keys with another node",
                              description=DESCRIPTION)
    parser.add_argument("node", metavar="NODE", nargs="?",
                        help="name of the other node in the cluster")
    parser.add_argument("--address", metavar="HOST",
                        help="address of the other node's SSH server (default: NODE); never a "
                             "floating address")
    parser.add_argument("--port", type=int, default=peers.SSH_PORT, metavar="N",
                        help="port of the SSH servers of both nodes (default %(default)s)")
    parser.add_argument("--own-address", default="", metavar="HOST",
                        help="address at which the other node reaches this node (default: this "
                             "node's name, or the source address of the login)")
    parser.add_argument("--ssh-option", action="append", default=[], metavar="NAME=VALUE",
                        help="an ssh option for the login, as in ssh_config(5)")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--list", action="store_true", help="list and test the paired nodes; with "
                      "NODE, exit with 1 if that node is unreachable")
    mode.add_argument("--offer", action="store_true",
                      help="only print this node's offer, a line to copy to the other node")
    mode.add_argument("--accept", metavar="FILE",
                      help="read the other node's offer from FILE, '-' for standard input")
    mode.add_argument("--remove", action="store_true", help="unpair this node from NODE")
    parser.set_defaults(act=_act, usage=parser)


def _act(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    if options.list:
        _list(machine, terminal, options.node)
        return
    if options.offer:
        terminal.line(_own_offer(machine).to_line())
        return
    if not options.node:
        options.usage.error("specify NODE, --list or --offer")
    peers.check_node(options.node)
    if options.remove:
        _remove(machine, terminal, options.node)
    elif options.accept:
        _accept(machine, terminal, options)
    else:
        _pair(machine, terminal, options)


def _pair(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Exchange the offers over an SSH login, and test both directions. Raises errors.Failed."""
    own, program = _own_offer(machine), _program()
    address = options.address or options.node
    terminal.say(f"Logging in to {address} as root, once, to pair {own.node} with it.")
    machine.files.make_directory(RUN_DIRECTORY)
    control_path = f"{machine.root}{RUN_DIRECTORY}/.login-{os.getpid()}"
    login = ["ssh", "-T", "-l", "root", "-p", str(options.port), "-oControlMaster=auto",
             f"-oControlPath={control_path}", "-oControlPersist=60",
             *(f"-o{option}" for option in options.ssh_option), "--", address]
    try:
        output = _run_remote(login, f"echo {FROM} $SSH_CONNECTION; timeout 5 getent ahosts "
                             f"{own.node}; {program} sync pair --offer").splitlines()
        # The shell's startup files on the other node may print other lines.
        offer = Offer.of("".join(line for line in output if line.startswith('{"mailha-pair"')))
        if offer.node != own.node:      # accept() has a better message for this node itself
            _require_same_node(options.node, offer.node)
        was_paired = peers.accept(machine, own.node, offer, address, options.port, program)
        own_address = options.own_address or _return_address(own.node, output)
        _run_remote(login, f"{program} sync pair {own.node} --accept - --port {options.port} "
                    f"--address {shlex.quote(own_address)}", own.to_line())
        failures = {f"{own.node} to {offer.node}": try_out(machine, offer.node)}
        try:
            _run_remote(login, f"{program} sync pair {own.node} --list")
        except errors.Failed as error:
            failures[f"{offer.node} to {own.node}"] = error
    finally:
        if os.path.lexists(control_path):
            subprocess.run([*login[:-2], "-Oexit", "--", address], stderr=subprocess.DEVNULL,
                           check=False)
    terminal.items([(f"{side.node}:", f"key {peers.fingerprint(side.key)}, mailha "
                     f"{side.release or '(unknown release)'}") for side in (own, offer)])
    broken = {direction: failure for direction, failure in failures.items() if failure is not None}
    if broken:
        raise errors.Failed(
            "the keys are exchanged, but the connection test failed from " + "; from ".join(
                f"{direction}: {failure.reason}" for direction, failure in broken.items()),
            remedy=next(iter(broken.values())).remedy)
    terminal.say(f"{own.node} and {offer.node} are paired{' again' if was_paired else ''}; each "
                 "can send to the other.")


def _run_remote(login: Sequence[str], script: str, text: str = "") -> str:
    """Run a script on the other node and return its output. Raises errors.Failed.

    This bypasses mailha.node and has no timeout, because ssh uses the administrator's terminal to
    ask for a password and to confirm the host key.
    """
    try:
        result = subprocess.run([*login, script], input=text, stdout=subprocess.PIPE,
                                encoding="utf-8", errors="replace", check=False)
    except OSError as error:
        raise errors.Failed(f"cannot run ssh: {error.strerror}",
                            remedy="install the OpenSSH client") from None
    address = login[-1]
    if result.returncode == NO_COMMAND:
        raise errors.Failed(f"{_program()} does not exist on {address}",
                            remedy=f"install the same release of mailha on {address}")
    if result.returncode == NO_LOGIN:
        raise errors.Failed(f"cannot log in to {address} as root (see the error of ssh above)",
                            remedy=f"make 'ssh root@{address}' work, or copy the offers by hand: "
                                   "'mailha sync pair --offer' on each node and 'mailha sync pair "
                                   "NODE --accept FILE' on the other")
    if result.returncode != 0:
        raise errors.Failed(f"the command failed on {address} (see its error above)")
    return result.stdout


def _return_address(node: str, output: Iterable[str]) -> str:
    """Return the address at which the other node reaches this node.

    The node name is preferred because it survives a change of address. It is used only if the other
    node resolves it to the client address of the login. output: the lines that the login printed.
    """
    words = [line.split() for line in output]
    client_address = next((line[1].partition("%")[0] for line in words if line[:1] == [FROM]
                           and len(line) > 1), node)
    return node if [client_address] in [line[:1] for line in words] else client_address


def _require_same_node(expected: str, name: str) -> None:
    """Raise errors.Failed if the host has another name than expected, as with a wrong DNS entry."""
    if expected.partition(".")[0] != name.partition(".")[0] \
            and not expected.replace(".", "").isdigit():
        raise errors.Failed(f"the host {expected} has the node name {name}",
                            remedy="if it is the correct host, run 'mailha sync pair "
                                   f"{shlex.join([name, '--address', expected])}'")


def _accept(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Accept an offer that the administrator has copied by hand."""
    offer = Offer.of(text_files.decode(text_files.load(options.accept)))
    if offer.node != options.node:
        raise errors.Failed(f"the offer is from {offer.node}, not from {options.node}",
                            remedy="if that is the correct node, run 'mailha sync pair "
                                   f"{shlex.quote(offer.node)} --accept …'")
    own = peers.node_name(machine)
    peers.accept(machine, own, offer, options.address or options.node, options.port, _program())
    terminal.say(f"{own} has accepted {offer.node} as its peer, with the key "
                 f"{peers.fingerprint(offer.key)}. When {offer.node} has accepted the offer of "
                 f"{own}, test the connection with 'mailha sync pair --list'.")


def _remove(machine: Machine, terminal: Terminal, node: str) -> None:
    if not peers.forget(machine, node):
        raise errors.Failed(f"this node is not paired with {node}",
                            remedy="'mailha sync pair --list' shows the paired nodes")
    terminal.say(f"{node} is no longer a peer of this node and cannot send to it. Also run "
                 f"'mailha sync pair {peers.node_name(machine)} --remove' on {node}.")


def _list(machine: Machine, terminal: Terminal, node: str | None) -> None:
    """List and test the peers. Raises errors.Failed if `node` is given and unreachable."""
    paired = peers.peers(machine) if node is None else [peers.find(machine, node)]
    if not paired:
        terminal.say("This node is not paired with any node; run 'mailha sync pair NODE'.")
        return
    rows, notes = [("node", "address", "port", "state")], [""]
    failure = None
    for peer in paired:
        failure = try_out(machine, peer.node)
        rows.append((peer.node, peer.address, str(peer.port), "works" if failure is None else
                     "FAILS"))
        notes.append("" if failure is None else str(failure))
    terminal.table(rows, notes)
    if node is not None and failure is not None:
        raise failure


def try_out(machine: Machine, node: str) -> errors.Failed | None:
    """Connect to a peer as the sender does. Return the error, or None on success."""
    try:
        return link.PeerLink(machine, peers.find(machine, node)).greets()
    except errors.MailhaError as error:
        return errors.Failed(f"{node}: {error.reason}", remedy=error.remedy)


def _own_offer(machine: Machine) -> Offer:
    return peers.offer(machine, peers.node_name(machine), mailha.__version__)


def _program() -> str:
    """Return the path of this tool. The other node must have it at the same path."""
    path = os.path.realpath(sys.argv[0])
    return path if os.path.basename(path) == "mailha" and os.access(path, os.X_OK) else INSTALLED
