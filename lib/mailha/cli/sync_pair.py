# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync pair``: make two nodes known to each other, so that either can send to the other.

Each node's offer is carried to the other by hand: what counts is that nobody changes it on the way.
Or one call does the same over a login of the administrator's own.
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
"""Where the tool is on a node, unless it is called from elsewhere."""

NO_COMMAND, NO_LOGIN = 127, 255
"""What a shell ends with that cannot find a program, and ssh that does not get in."""

FROM = "mailha-from"
"""What the line begins with that says where a login came from."""

DESCRIPTION = """\
Pair this node with NODE: exchange the keys that replication uses, the host keys of both SSH
servers, and the permission to start 'mailha sync receive' and nothing else. Without a login: carry
the line that --offer prints on each node to the other one, and let --accept take it there. With
NODE alone it logs in there once as root, with your own means (a password is asked for), and does
all of it. Pair a node again after it was replaced."""


def declare(verbs: _SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the verb."""
    parser = verbs.add_parser("pair", help="make this node and another known to each other",
                              description=DESCRIPTION)
    parser.add_argument("node", metavar="NODE", nargs="?",
                        help="name of the other node in the cluster")
    parser.add_argument("--address", metavar="HOST",
                        help="where its SSH server is, if not at its name; never an address that "
                             "moves with a service")
    parser.add_argument("--port", type=int, default=peers.SSH_PORT, metavar="N",
                        help="port of the SSH servers of both nodes (default %(default)s)")
    parser.add_argument("--own-address", default="", metavar="HOST",
                        help="where the other node reaches this one, if not at its name or where "
                             "the login comes from")
    parser.add_argument("--ssh-option", action="append", default=[], metavar="NAME=VALUE",
                        help="an option of ssh for the login, as in ssh_config(5)")
    way = parser.add_mutually_exclusive_group()
    way.add_argument("--list", action="store_true", help="show with whom this node is paired; with "
                     "NODE, end with 1 if it cannot be reached")
    way.add_argument("--offer", action="store_true",
                     help="only print this node's offer, a line to be carried to the other node")
    way.add_argument("--accept", metavar="FILE",
                     help="take the other node's offer from FILE, '-' for standard input")
    way.add_argument("--remove", action="store_true", help="unpair this node from NODE")
    parser.set_defaults(act=_act, usage=parser)


def _act(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    if options.list:
        _list(machine, terminal, options.node)
        return
    if options.offer:
        terminal.line(_own_offer(machine).to_line())
        return
    if not options.node:
        options.usage.error("name the other NODE, or say --list or --offer")
    peers.check_node(options.node)
    if options.remove:
        _remove(machine, terminal, options.node)
    elif options.accept:
        _accept(machine, terminal, options)
    else:
        _pair(machine, terminal, options)


def _pair(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Carry the offers over a login, and try both ways. Raises errors.Failed."""
    own, program = _own_offer(machine), _program()
    address = options.address or options.node
    terminal.say(f"Logging in to {address} as root, once, to pair {own.node} with it.")
    machine.files.make_directory(RUN_DIRECTORY)
    shared = f"{machine.root}{RUN_DIRECTORY}/.login-{os.getpid()}"
    login = ["ssh", "-T", "-l", "root", "-p", str(options.port), "-oControlMaster=auto",
             f"-oControlPath={shared}", "-oControlPersist=60",
             *(f"-o{option}" for option in options.ssh_option), "--", address]
    try:
        said = _there(login, f"echo {FROM} $SSH_CONNECTION; timeout 5 getent ahosts "
                      f"{own.node}; {program} sync pair --offer").splitlines()
        # Its own files may print something at a login.
        offer = Offer.of("".join(line for line in said if line.startswith('{"mailha-pair"')))
        if offer.node != own.node:      # else accept() says it better
            _same_node(options.node, offer.node)
        again = peers.accept(machine, own.node, offer, address, options.port, program)
        back = options.own_address or _way_back(own.node, said)
        _there(login, f"{program} sync pair {own.node} --accept - --port {options.port} "
               f"--address {shlex.quote(back)}", own.to_line())
        ways = {f"{own.node} to {offer.node}": try_out(machine, offer.node)}
        try:
            _there(login, f"{program} sync pair {own.node} --list")
        except errors.Failed as error:
            ways[f"{offer.node} to {own.node}"] = error
    finally:
        if os.path.lexists(shared):
            subprocess.run([*login[:-2], "-Oexit", "--", address], stderr=subprocess.DEVNULL,
                           check=False)
    terminal.items([(f"{each.node}:", f"key {peers.fingerprint(each.key)}, mailha "
                     f"{each.release or 'of unknown release'}") for each in (own, offer)])
    broken = {way: failure for way, failure in ways.items() if failure is not None}
    if broken:
        raise errors.Failed("the keys are exchanged, but the trial failed, from " + "; from ".join(
            f"{way}: {failure.reason}" for way, failure in broken.items()),
            remedy=next(iter(broken.values())).remedy)
    terminal.say(f"{own.node} and {offer.node} are paired{' again' if again else ''}; either can "
                 "send to the other.")


def _there(login: Sequence[str], script: str, text: str = "") -> str:
    """Run a script on the other node and return what it prints. Raises errors.Failed.

    Not through mailha.node: this has the administrator's terminal, where ssh asks for a password
    and whether the host is to be trusted, and no timeout.
    """
    try:
        done = subprocess.run([*login, script], input=text, stdout=subprocess.PIPE,
                              encoding="utf-8", errors="replace", check=False)
    except OSError as error:
        raise errors.Failed(f"ssh cannot be started: {error.strerror}",
                            remedy="install OpenSSH's client") from None
    address = login[-1]
    if done.returncode == NO_COMMAND:
        raise errors.Failed(f"there is no {_program()} on {address}",
                            remedy="install mailha there, the same release as here")
    if done.returncode == NO_LOGIN:
        raise errors.Failed(f"the login to {address} as root failed; ssh says above why",
                            remedy=f"make 'ssh root@{address}' work, or carry the offers by hand: "
                                   "'mailha sync pair --offer' on each node and 'mailha sync pair "
                                   "NODE --accept FILE' on the other")
    if done.returncode != 0:
        raise errors.Failed(f"{address} says above what is wrong there")
    return done.stdout


def _way_back(node: str, said: Iterable[str]) -> str:
    """Return where the other node reaches this one: by its name, if that leads there.

    A name outlives a new address; but one that leads elsewhere, or nowhere, is of no use. said:
    what _pair() has asked for.
    """
    words = [line.split() for line in said]
    came_from = next((line[1].partition("%")[0] for line in words if line[:1] == [FROM]
                      and len(line) > 1), node)
    return node if [came_from] in [line[:1] for line in words] else came_from


def _same_node(wanted: str, name: str) -> None:
    """Refuse a node that is not the one that was asked for: names lead astray."""
    if wanted.partition(".")[0] != name.partition(".")[0] \
            and not wanted.replace(".", "").isdigit():
        raise errors.Failed(f"{wanted} calls itself {name}",
                            remedy="if that is the right one: 'mailha sync pair "
                                   f"{shlex.join([name, '--address', wanted])}'")


def _accept(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Take an offer that was carried by hand."""
    found = Offer.of(text_files.decode(text_files.load(options.accept)))
    if found.node != options.node:
        raise errors.Failed(f"the offer is that of {found.node} and not of {options.node}",
                            remedy=f"'mailha sync pair {shlex.quote(found.node)} --accept …' if it "
                                   "is right")
    own = peers.node_name(machine)
    peers.accept(machine, own, found, options.address or options.node, options.port, _program())
    terminal.say(f"{own} takes {found.node} for its peer, with the key "
                 f"{peers.fingerprint(found.key)}. When {found.node} has taken the offer of "
                 f"{own}, 'mailha sync pair --list' tries both.")


def _remove(machine: Machine, terminal: Terminal, node: str) -> None:
    if not peers.forget(machine, node):
        raise errors.Failed(f"this node is not paired with {node}",
                            remedy="'mailha sync pair --list' shows with whom it is")
    terminal.say(f"{node} is no peer of this node any more and cannot send to it. On {node} the "
                 "same is to be done: 'mailha sync pair "
                 f"{peers.node_name(machine)} --remove'.")


def _list(machine: Machine, terminal: Terminal, node: str | None) -> None:
    """Show every peer and whether it can be reached. Raises errors.Failed if `node` cannot be."""
    known = peers.peers(machine) if node is None else [peers.find(machine, node)]
    if not known:
        terminal.say("This node is not paired with any other: 'mailha sync pair NODE'.")
        return
    rows, notes = [("node", "address", "port", "state")], [""]
    failure = None
    for peer in known:
        failure = try_out(machine, peer.node)
        rows.append((peer.node, peer.address, str(peer.port), "works" if failure is None else
                     "FAILS"))
        notes.append("" if failure is None else str(failure))
    terminal.table(rows, notes)
    if node is not None and failure is not None:
        raise failure


def try_out(machine: Machine, node: str) -> errors.Failed | None:
    """Connect to a peer as replication does; return why that failed, None for success."""
    try:
        return link.PeerLink(machine, peers.find(machine, node)).greets()
    except errors.MailhaError as error:
        return errors.Failed(f"{node}: {error.reason}", remedy=error.remedy)


def _own_offer(machine: Machine) -> Offer:
    return peers.offer(machine, peers.node_name(machine), mailha.__version__)


def _program() -> str:
    """Return the path of this tool, as the other node is to find it as well."""
    path = os.path.realpath(sys.argv[0])
    return path if os.path.basename(path) == "mailha" and os.access(path, os.X_OK) else INSTALLED
