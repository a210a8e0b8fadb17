# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync kept`` and ``restore``: what was overwritten or deleted, and how to get it back."""

from __future__ import annotations

import argparse
import os
import shutil
from argparse import _SubParsersAction
from contextlib import contextmanager
from typing import Iterator

from mailha.cli import sync_resource
from mailha.cli.sync_status import moment
from mailha.common import errors
from mailha.common.errors import printable
from mailha.console.terminal import Terminal
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.sync import control, kept, peers, protocol
from mailha.sync.generation import SyncState, locked
from mailha.sync.kept import OPEN, REPLACED, UNDELETED, Copy, Kept
from mailha.sync.link import PeerLink
from mailha.sync.safe_paths import clone, parent, temporary_name, write_out
from mailha.sync.settings import Places

ANSWER = 180.0
"""Seconds in which a peer has to answer."""


def declare(verbs: _SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the verbs."""
    listing = verbs.add_parser(
        "kept", help="list what was overwritten or deleted, and kept",
        description="List the copies that are kept of what was overwritten or deleted on this "
        "node: of PATH, or of everything.")
    listing.add_argument("path", metavar="PATH", nargs="?", default="",
                         help="whose copies; without it, all")
    listing.add_argument("--on", metavar="NODE", help="those on another node")
    listing.add_argument("--open", action="store_true",
                         help="only those that wait for somebody to look at them")
    seen = listing.add_mutually_exclusive_group()
    seen.add_argument("--seen", action="store_true",
                      help="somebody has looked at the copies of PATH: they stay, and the monitor "
                           "tells of them no more")
    seen.add_argument("--all-seen", action="store_true", help="the same for all")
    listing.set_defaults(act=_kept, usage=listing)
    restore = verbs.add_parser(
        "restore", help="bring a kept copy back",
        description="Put the newest kept copy of PATH back into its place on this node. What is "
        "there now is kept in turn. On the active node the peers get it as any other change.")
    restore.add_argument("path", metavar="PATH", help="what to put back")
    restore.add_argument("--on", metavar="NODE",
                         help="bring the copy from another node, to this one")
    restore.add_argument("--copy", metavar="COPY", help="another than the newest: the moment or "
                         "the place, as 'mailha sync kept' shows it")
    restore.add_argument("--to", metavar="FILE", help="write it there, and change nothing else")
    restore.set_defaults(act=_restore)
    for parser in (listing, restore):
        sync_resource.option(parser)


def _kept(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    places = sync_resource.chosen(machine, options)
    path = _absolute(options.path) if options.path else ""
    if options.seen or options.all_seen:
        if options.on or (options.seen and not path):
            options.usage.error("--seen needs a PATH, and is said on the node that keeps the copy")
        _seen(machine, terminal, places, "" if options.all_seen else path)
        return
    found = [copy for copy in listing(machine, places, path, options.on)
             if copy.why in OPEN or not options.open]
    if not found:
        terminal.say(f"No copy is kept{' of ' + printable(path) if path else ''}.")
        return
    terminal.table([("moment (UTC)", "bytes", "why", "path"), *(
        (moment(copy.when), str(copy.size), kept.WORDS.get(copy.why, copy.why),
         printable(copy.path))
        for copy in found)], ["", *(printable(copy.place) if path else "" for copy in found)])
    if not path:
        terminal.say(f"{len(found)} copies of {sum(copy.size for copy in found)} bytes. "
                     + kept.RULE)


def _seen(machine: Machine, terminal: Terminal, places: Places, path: str) -> None:
    copies = Kept(machine, places)
    waiting = [copy for copy in copies.listing(path) if copy.why in OPEN]
    if not waiting:
        raise errors.Failed(f"no copy{' of ' + path if path else ''} waits for somebody to look "
                            "at it on this node", remedy="'mailha sync kept --open' lists them")
    with locked(machine, places):
        copies.seen(waiting)
    terminal.say(f"{len(waiting)} copies are seen. They stay where they are, as long as others do.")


def _restore(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    places = sync_resource.chosen(machine, options)
    path = _absolute(options.path)
    if options.to is None:
        _refuse_receiver(machine, places)
    copy = _choose(listing(machine, places, path, options.on), options.copy, path,
                   options.on)
    with fetched(machine, places, copy.place, options.on) as top:
        if options.to is not None:
            write_to(os.path.abspath(options.to), top + copy.place)
            terminal.say(f"The copy of {printable(path)} of {moment(copy.when)} is in "
                         f"{options.to}.")
            return
        now = bring_back(machine, places, top + copy.place, path)
    terminal.say(f"{printable(path)} is as it was before {moment(copy.when)}."
                 + (f" What was there is kept as {printable(now)}." if now else ""))


def _refuse_receiver(machine: Machine, places: Places) -> None:
    """Refuse where what is restored would be replaced again by the node that sends."""
    if control.holder(machine, places.resource):
        return
    state = SyncState(machine, places)
    if state.node and not state.was_sender:
        raise errors.Failed(
            f"this node follows {state.node}, which would replace what is restored here",
            remedy=f"on {state.node}: 'mailha sync restore PATH --on "
                   f"{peers.node_name(machine)}'; or '--to FILE' to only look at it")


def _choose(found: list[Copy], wanted: str | None, path: str, node: str | None) -> Copy:
    """Return the copy that is meant. Raises errors.Failed."""
    where = f"on {node}" if node else "on this node"
    noted = [copy for copy in found if copy.why == UNDELETED]
    found = [copy for copy in found if copy.why != UNDELETED]
    if not found and noted:
        raise errors.Failed(f"{path} was deleted {where}, and there is no copy of that",
                            remedy=f"if it is to go: rm '{path}' on the node that is active")
    if not found:
        raise errors.Failed(f"no copy of {path} is kept {where}",
                            remedy="the other node may have one: '--on NODE'")
    if wanted is None:
        return found[0]
    chosen = [copy for copy in found
              if wanted in (copy.place, copy.when, moment(copy.when), moment(copy.when)[:-4])]
    if len(chosen) != 1:
        raise errors.Failed(f"{len(chosen)} copies of {path} {where} are of '{wanted}'",
                            remedy="give the place as 'mailha sync kept PATH' shows it")
    return chosen[0]


def _absolute(path: str) -> str:
    """Return the path as the copies know it. Raises errors.Failed."""
    if not path.startswith("/"):
        raise errors.Failed(f"{path!r} is no absolute path", remedy="give it from / on")
    return os.path.normpath(path)


def listing(machine: Machine, places: Places, path: str, node: str | None) -> list[Copy]:
    """Return the copies of a path, of everything without one, the newest first.

    node: the peer that keeps them, None for this node. Raises errors.Failed.
    """
    if node is None:
        return Kept(machine, places).listing(path)
    answer = PeerLink(machine, peers.find(machine, node)).ask(
        "kept", places.resource, {"path": path}, protocol.COPIES, ANSWER)
    return [Copy(**protocol.known_members(Copy._fields, copy)) for copy in answer["copies"]]


@contextmanager
def fetched(machine: Machine, places: Places, path: str, node: str | None) -> Iterator[str]:
    """Give a directory below which a file of a peer lies at its path, with all of its attributes.

    node: None for a file of this node, which is copied nowhere: the directory is the machine's root
    then. Raises errors.Failed.
    """
    if node is None:
        yield machine.root
        return
    places.make(machine)
    # As the receiver calls it, which removes what somebody left that was killed.
    top = f"{machine.root}{places.state_directory}/incoming-{os.getpid()}"
    try:
        os.makedirs(top + os.path.dirname(path), 0o700)
        PeerLink(machine, peers.find(machine, node)).fetch(places, path, top + path, ANSWER)
        yield top
    finally:
        shutil.rmtree(top, ignore_errors=True)


def bring_back(machine: Machine, places: Places, source: str, path: str) -> str:
    """Put a copy of a file or link into its place, durably; keep what is there now.

    source: its path on this machine. Returns the place of the copy of what was there, "" if nothing
    was. Raises errors.Failed.
    """
    kept = ""
    with locked(machine, places):
        try:
            with parent(machine.root, path) as (directory, name):
                if os.path.lexists(machine.root + path):
                    kept = Kept(machine, places).keep(path, REPLACED)
                temporary = temporary_name()
                clone(source, directory, temporary)
                write_out(machine.root, [f"{os.path.dirname(path)}/{temporary}"])
                os.rename(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)
            write_out(machine.root, [path])
        except OSError as error:
            raise failure("restore", path, error) from None
    return kept


def write_to(path: str, source: str) -> None:
    """Write the content of a copy somewhere else, for root alone. Raises errors.Failed."""
    try:
        with open(source, "rb") as copy, open(os.open(
                path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
            shutil.copyfileobj(copy, file)
    except OSError as error:
        raise failure("write", path, error) from None
