# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync pair``: exchange the keys of two nodes, so that each can send to the other."""

from __future__ import annotations

import argparse

from mailha.common import errors, text_files
from mailha.console.command_line import Verbs
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.peering import peers
from mailha.sync import pairing

DESCRIPTION = """\
Pair this node with NODE: exchange the replication keys and the host keys of both SSH servers. Each
key may copy the configuration and run a fixed list of mailha's commands; one of them grants tasks a
temporary root login. If you specify only NODE, the command logs in to NODE once as root, with your
key or password, and configures both nodes. If you cannot log in, run --offer on each node and pass
the printed line to --accept on the other node. After you replace a node, pair it again."""


def declare(verbs: Verbs) -> None:
    """Add the verb."""
    parser = verbs.add_parser("pair", help="exchange the replication keys with another node",
                              description=DESCRIPTION)
    parser.add_argument("node", metavar="NODE", nargs="?",
                        help="name of the other node in the cluster")
    parser.add_argument("--address", metavar="HOST",
                        help="address of the other node's SSH server (default: NODE); never a "
                             "floating address")
    parser.add_argument("--port", type=int, default=peers.SSH_PORT, metavar="N",
                        help="SSH port on both nodes (default %(default)s)")
    parser.add_argument("--own-port", type=int, default=0, metavar="N",
                        help="SSH port of this node, if it differs")
    parser.add_argument("--login", default="", metavar="HOST",
                        help="name of the other node in ssh_config(5) (default: its address)")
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
        terminal.line(pairing.own_offer(machine).to_line())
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
    """Pair the nodes over an SSH login. Raises errors.Failed."""
    own_offer, address = pairing.own_offer(machine), options.address or options.node
    terminal.say(f"Logging in to {address} as root, once, to pair {own_offer.node} with it.")
    offer, was_paired, failures = pairing.pair_by_login(
        machine, own_offer, options.node, address, options.port, own_address=options.own_address,
        own_port=options.own_port, alias=options.login, ssh_options=options.ssh_option)
    terminal.items([(f"{side.node}:", f"key {peers.fingerprint(side.key)}, mailha "
                     f"{side.release or '(unknown release)'}") for side in (own_offer, offer)])
    if failures:
        raise errors.Failed(
            "the keys are exchanged, but the connection test failed from " + "; from ".join(
                f"{direction}: {failure.reason}" for direction, failure in failures.items()),
            remedy=next(iter(failures.values())).remedy)
    terminal.say(f"{own_offer.node} and {offer.node} are paired{' again' if was_paired else ''}; "
                 "each can send to the other.")


def _accept(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Accept the other node's offer: the line with its keys, which was copied by hand."""
    offer = pairing.accept_offer(machine, text_files.decode(text_files.load(options.accept)),
                                 options.node, options.address or options.node, options.port)
    own_name = peers.node_name(machine)
    terminal.say(f"{own_name} has accepted {offer.node} as its peer, with the key "
                 f"{peers.fingerprint(offer.key)}. Once {offer.node} has accepted the offer from "
                 f"{own_name}, test the connection with 'mailha sync pair --list'.")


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
        failure = pairing.probe(machine, peer.node)
        rows.append((peer.node, peer.address, str(peer.port),
                     "works" if failure is None else "FAILS"))
        notes.append("" if failure is None else str(failure))
    terminal.table(rows, notes)
    if node is not None and failure is not None:
        raise failure
