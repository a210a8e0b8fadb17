# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync kept`` and ``restore``: list and restore overwritten or deleted files."""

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
"""Seconds to wait for the reply of a peer."""


def declare(verbs: _SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the verbs."""
    kept_parser = verbs.add_parser(
        "kept", help="list the kept copies of overwritten or deleted files",
        description="List the copies that this node keeps of overwritten or deleted files.")
    kept_parser.add_argument("path", metavar="PATH", nargs="?", default="",
                             help="list only the copies of this file")
    kept_parser.add_argument("--on", metavar="NODE", help="list the copies on another node")
    kept_parser.add_argument("--open", action="store_true",
                             help="list only the copies that need review")
    seen = kept_parser.add_mutually_exclusive_group()
    seen.add_argument("--seen", action="store_true",
                      help="mark the copies of PATH as reviewed: they stay, but the monitor no "
                           "longer reports them")
    seen.add_argument("--all-seen", action="store_true", help="mark all copies as reviewed")
    kept_parser.set_defaults(act=_list, usage=kept_parser)
    restore = verbs.add_parser(
        "restore", help="restore a kept copy",
        description="Restore the newest kept copy of PATH on this node, and keep a copy of the "
        "current file. On the active node, the restored file is replicated like any other change.")
    restore.add_argument("path", metavar="PATH", help="the file to restore")
    restore.add_argument("--on", metavar="NODE", help="fetch the copy from another node")
    restore.add_argument("--copy", metavar="COPY", help="restore an older copy: give its time or "
                         "its location, as 'mailha sync kept' shows them")
    restore.add_argument("--to", metavar="FILE",
                         help="write the copy to FILE, and change nothing else")
    restore.set_defaults(act=_restore)
    for parser in (kept_parser, restore):
        sync_resource.option(parser)


def _list(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    places = sync_resource.chosen(machine, options)
    path = _absolute(options.path) if options.path else ""
    if options.seen or options.all_seen:
        if options.on or (options.seen and not path):
            options.usage.error("--seen needs a PATH, and must run on the node that keeps the copy")
        _mark_seen(machine, terminal, places, "" if options.all_seen else path)
        return
    copies = [copy for copy in listing(machine, places, path, options.on)
              if copy.why in OPEN or not options.open]
    if not copies:
        terminal.say(f"No copy is kept{' of ' + printable(path) if path else ''}.")
        return
    terminal.table([("time (UTC)", "bytes", "why", "path"), *(
        (moment(copy.when), str(copy.size), kept.WORDS.get(copy.why, copy.why),
         printable(copy.path))
        for copy in copies)], ["", *(printable(copy.place) if path else "" for copy in copies)])
    if not path:
        terminal.say(f"{len(copies)} copies, {sum(copy.size for copy in copies)} bytes in total. "
                     + kept.RULE)


def _mark_seen(machine: Machine, terminal: Terminal, places: Places, path: str) -> None:
    copies = Kept(machine, places)
    waiting = [copy for copy in copies.listing(path) if copy.why in OPEN]
    if not waiting:
        raise errors.Failed(f"no copy{' of ' + path if path else ''} needs review on this node",
                            remedy="'mailha sync kept --open' lists the copies that do")
    with locked(machine, places):
        copies.seen(waiting)
    terminal.say(f"{len(waiting)} copies are marked as reviewed. They now expire like other "
                 "copies.")


def _restore(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    places = sync_resource.chosen(machine, options)
    path = _absolute(options.path)
    if options.to is None:
        _refuse_on_standby(machine, places)
    copy = _choose(listing(machine, places, path, options.on), options.copy, path,
                   options.on)
    with fetched(machine, places, copy.place, options.on) as top:
        if options.to is not None:
            write_to(os.path.abspath(options.to), top + copy.place)
            terminal.say(f"The copy of {printable(path)} from {moment(copy.when)} was written to "
                         f"{options.to}.")
            return
        previous = bring_back(machine, places, top + copy.place, path)
    terminal.say(f"{printable(path)} is restored to its state before {moment(copy.when)}."
                 + (f" The replaced file is kept as {printable(previous)}." if previous else ""))


def _refuse_on_standby(machine: Machine, places: Places) -> None:
    """Raise errors.Failed on the standby, where the sender would overwrite a restored file."""
    if control.holder(machine, places.resource):
        return
    state = SyncState(machine, places)
    if state.node and not state.was_sender:
        raise errors.Failed(
            f"this node receives from {state.node}, which would overwrite the restored file",
            remedy=f"run 'mailha sync restore PATH --on {peers.node_name(machine)}' on "
                   f"{state.node}; or use '--to FILE' to only read the copy")


def _choose(copies: list[Copy], selector: str | None, path: str, node: str | None) -> Copy:
    """Return the copy with a given time or location, or the newest. Raises errors.Failed."""
    where = f"on {node}" if node else "on this node"
    deletions = [copy for copy in copies if copy.why == UNDELETED]
    copies = [copy for copy in copies if copy.why != UNDELETED]
    if not copies and deletions:
        raise errors.Failed(f"{path} was deleted {where}, so there is no copy to restore",
                            remedy=f"to repeat the deletion, run rm '{path}' on the active node")
    if not copies:
        raise errors.Failed(f"no copy of {path} is kept {where}",
                            remedy="the other node may have one: use '--on NODE'")
    if selector is None:
        return copies[0]
    matches = [copy for copy in copies
               if selector in (copy.place, copy.when, moment(copy.when), moment(copy.when)[:-4])]
    if len(matches) != 1:
        raise errors.Failed(f"{len(matches)} copies of {path} {where} match '{selector}'",
                            remedy="give the location that 'mailha sync kept PATH' shows")
    return matches[0]


def _absolute(path: str) -> str:
    """Return the normalized path. Raises errors.Failed if it is relative."""
    if not path.startswith("/"):
        raise errors.Failed(f"{path!r} is not an absolute path", remedy="begin it with /")
    return os.path.normpath(path)


def listing(machine: Machine, places: Places, path: str, node: str | None) -> list[Copy]:
    """Return the copies of a path, or all copies for "", newest first.

    node: the peer that keeps them, None for this node. Raises errors.Failed.
    """
    if node is None:
        return Kept(machine, places).listing(path)
    answer = PeerLink(machine, peers.find(machine, node)).ask(
        "kept", places.resource, {"path": path}, protocol.COPIES, ANSWER)
    return [Copy(**protocol.known_members(Copy._fields, copy)) for copy in answer["copies"]]


@contextmanager
def fetched(machine: Machine, places: Places, path: str, node: str | None) -> Iterator[str]:
    """Fetch a peer's file with its attributes, and yield the directory that has it as DIR/path.

    node: None for a local file, which is not copied; the machine's root is yielded. Raises
    errors.Failed.
    """
    if node is None:
        yield machine.root
        return
    places.make(machine)
    # The receiver uses the same name, and removes the directories that killed processes leave.
    top = f"{machine.root}{places.state_directory}/incoming-{os.getpid()}"
    try:
        os.makedirs(top + os.path.dirname(path), 0o700)
        PeerLink(machine, peers.find(machine, node)).fetch(places, path, top + path, ANSWER)
        yield top
    finally:
        shutil.rmtree(top, ignore_errors=True)


def bring_back(machine: Machine, places: Places, source: str, path: str) -> str:
    """Restore a file or link from a copy, sync it to disk, and keep the current file.

    source: the path of the copy on this machine. Returns the location where the current file is
    kept, "" if there was none. Raises errors.Failed.
    """
    previous = ""
    with locked(machine, places):
        try:
            with parent(machine.root, path) as (directory, name):
                if os.path.lexists(machine.root + path):
                    previous = Kept(machine, places).keep(path, REPLACED)
                temporary = temporary_name()
                clone(source, directory, temporary)
                write_out(machine.root, [f"{os.path.dirname(path)}/{temporary}"])
                os.rename(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)
            write_out(machine.root, [path])
        except OSError as error:
            raise failure("restore", path, error) from None
    return previous


def write_to(path: str, source: str) -> None:
    """Write the content of a copy to a new file with mode 0600. Raises errors.Failed."""
    try:
        with open(source, "rb") as copy, open(os.open(
                path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
            shutil.copyfileobj(copy, file)
    except OSError as error:
        raise failure("write", path, error) from None
