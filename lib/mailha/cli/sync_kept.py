# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync kept`` and ``restore``: list and restore overwritten or deleted files.

Before config-sync overwrites or deletes a file, it saves a copy: the "kept copy". A copy is "open"
if the administrator still has to review it, for example after a conflict.
"""

from __future__ import annotations

import argparse
import os
import shlex

from mailha.cli import sync_resource
from mailha.common import errors
from mailha.common.errors import printable
from mailha.console.command_line import Verbs
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.peering import peers
from mailha.sync import hooks, kept, restoring
from mailha.sync.kept import NEEDS_REVIEW, format_time


def declare(verbs: Verbs) -> None:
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
                      help="mark the copies of PATH as reviewed: they are kept, but the monitor no "
                           "longer reports them")
    seen.add_argument("--all-seen", action="store_true", help="mark all copies as reviewed")
    kept_parser.set_defaults(act=_list, usage=kept_parser)
    restore = verbs.add_parser(
        "restore", help="restore a kept copy",
        description="Restore the newest kept copy of PATH on this node, and keep a copy of the "
        "current file. On the active node, the restored file is replicated like any other change.")
    restore.add_argument("path", metavar="PATH", help="the file to restore")
    restore.add_argument("--on", metavar="NODE", help="fetch the copy from another node")
    restore.add_argument("--copy", metavar="COPY",
                         help="restore an older copy; specify its time or its location, as shown "
                              "by 'mailha sync kept'")
    restore.add_argument("--to", metavar="FILE",
                         help="write the copy to FILE, and change nothing else")
    restore.set_defaults(act=_restore)
    for parser in (kept_parser, restore):
        sync_resource.add_option(parser)


def _list(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    places = sync_resource.selected_resource(machine, options)
    path = _require_absolute(options.path) if options.path else ""
    if options.seen or options.all_seen:
        if options.on or (options.seen and not path):
            options.usage.error("--seen needs a PATH, and must run on the node that keeps the copy")
        count = restoring.mark_seen(machine, places, "" if options.all_seen else path)
        terminal.say(f"{count} copies are marked as reviewed. They now expire like other copies.")
        return
    copies = [copy for copy in restoring.list_copies(machine, places, path, options.on)
              if copy.why in NEEDS_REVIEW or not options.open]
    if not copies:
        terminal.say(f"No copy{' of ' + printable(path) if path else ''} is kept.")
        return
    terminal.table([("time (UTC)", "bytes", "why", "path"), *(
        (format_time(copy.when), str(copy.size), kept.DESCRIPTIONS.get(copy.why, copy.why),
         printable(copy.path))
        for copy in copies)], ["", *(printable(copy.place) if path else "" for copy in copies)])
    if not path:
        terminal.say(f"{len(copies)} copies, {sum(copy.size for copy in copies)} bytes in total. "
                     + kept.RETENTION_TEXT)
    unreviewed = sum(copy.why in NEEDS_REVIEW for copy in copies)
    if unreviewed:
        if unreviewed < len(copies):
            terminal.say(f"Copies that need review: {unreviewed}; '--open' lists only these.")
        terminal.say(kept.review_advice(options.on or peers.node_name(machine)))


def _restore(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    places = sync_resource.selected_resource(machine, options)
    path = _require_absolute(options.path)
    if options.on and options.on not in machine.files.names(peers.PEERS) \
            and options.on == peers.node_name(machine):
        options.on = None       # the node that keeps the copy has become the active node
    if options.to is None:
        restoring.refuse_on_standby(machine, places)
    copy = restoring.choose_copy(restoring.list_copies(machine, places, path, options.on),
                                 options.copy, path, options.on)
    when = format_time(copy.when)
    with restoring.fetched(machine, places, copy.place, options.on) as root:
        if options.to is not None:
            restoring.write_copy(os.path.abspath(options.to), root + copy.place)
            terminal.say(f"The copy of {printable(path)} from {when} was written to {options.to}.")
            return
        previous = restoring.restore(machine, places, root + copy.place, path)
    terminal.say(f"{printable(path)} is restored to its state before {when}."
                 + (f" The replaced file is kept as {printable(previous)}." if previous else ""))
    commands = " && ".join(map(shlex.join, hooks.activation_commands(machine, path)))
    if commands:
        terminal.say("To put it into effect, run:")
        terminal.line(f"    {commands}")
    else:
        terminal.say("To put it into effect, reload the service that reads it.")
    if copy.why in NEEDS_REVIEW:
        terminal.say("When you have restored all that you need, end the warning: run 'mailha sync "
                     f"kept --all-seen' on {options.on or 'this node'}.")


def _require_absolute(path: str) -> str:
    """Return the normalized path. Raises errors.Failed if it is relative."""
    if not path.startswith("/"):
        raise errors.Failed(f"{path!r} is not an absolute path", remedy="begin it with /")
    return os.path.normpath(path)
