# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync diff``: show which files differ on a peer, and why a file is not sent.

The first start of a resource sends all differences at once. `--profile` previews that start: it
compares the nodes with the settings that the resource would have.
"""

from __future__ import annotations

import argparse
import difflib
import os
from argparse import _SubParsersAction
from collections import Counter
from typing import Any, Iterator, Mapping

from mailha.agent.values import Paths, Words
from mailha.cli import sync_kept, sync_resource
from mailha.cli.sync_status import WITHHELD_HEADING, describe
from mailha.cluster import cib
from mailha.common import errors
from mailha.common.errors import printable
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.sync import cluster, node_identity, peers, settings
from mailha.sync.cluster import NONE
from mailha.sync.comparing import FOREIGN, ONLY_HERE, ONLY_THERE, WITHHELD
from mailha.sync.link import Order, PeerLink
from mailha.sync.profiles import PROFILES, SITE
from mailha.sync.scanning import DIRECTORY, EVERYTHING, FILE, Scan, Scanner, SyncEntry
from mailha.sync.selection import NOT_SELECTED, select
from mailha.sync.settings import Places, SyncSettings

LARGEST_TEXT = 1 << 20
"""The largest file, in bytes, that is compared line by line."""

DESCRIPTION = """\
On the active node: compare the content of all replicated files with every peer, and show the
differences. With PATH, show how that path differs line by line, or why it is not replicated. With
--profile, preview what the first start of a resource would send."""

QUESTION = 2.0
"""Seconds for the query of the cluster's floating addresses."""

WOULD = {"created": "would be created", "replaced": "would be replaced; a copy is kept",
         "deleted": "would be deleted; a copy is kept",
         "left alone": "exists only on the peer, was never replicated, and stays",
         "withheld": "contains the peer's name or address, and stays; copy the correct version by "
                     "hand"}


def declare(verbs: _SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the verb."""
    parser = verbs.add_parser("diff", help="show which files differ on a peer, and why a file is "
                              "not sent", description=DESCRIPTION)
    parser.add_argument("path", metavar="PATH", nargs="?", default="",
                        help="a file or directory (default: all replicated files)")
    parser.add_argument("--peer", metavar="NODE", help="compare with this peer only")
    sync_resource.option(parser)
    group = parser.add_argument_group(
        "before the first start", "Show which files a new resource with these parameters would "
        "send, and why it would not send the others. Nothing is changed.")
    group.add_argument("--profile", choices=[*sorted(PROFILES), SITE, NONE], metavar="PROFILE",
                       help="one of %(choices)s")
    group.add_argument("--include", metavar="PATHS", default="",
                       help="the resource's parameter 'include'")
    group.add_argument("--exclude", metavar="PATTERNS", default="",
                       help="the resource's parameter 'exclude'")
    parser.set_defaults(act=_act, usage=parser)


def _act(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Compare the nodes. Raises errors.Failed if they differ, so that a script can test it."""
    preview = options.profile is not None
    if not preview and (options.include or options.exclude):
        options.usage.error("--include and --exclude need --profile; use '--profile none' for "
                            "no product")
    sync_settings = _preview_settings(machine, terminal, options) if preview else settings.read(
        machine, sync_resource.chosen(machine, options).resource)
    selection = select(machine, sync_settings)
    path = os.path.abspath(options.path) if options.path else EVERYTHING
    identity = None if selection.site else node_identity.gather(machine, sync_settings.floating)
    scan = Scanner(machine, selection, identity).scan([path])
    nodes = [name for name in sync_settings.peers or [peer.node for peer in peers.peers(machine)]
             if name != sync_settings.node and options.peer in (None, name)]
    if not nodes and (options.peer or not preview):
        raise errors.Failed(f"{sync_settings.resource} is not sent to {options.peer or 'any node'}",
                            remedy="'mailha sync pair NODE' pairs this node with another")
    if not nodes:
        terminal.warn("this node is not paired with any node, so nothing is compared; run "
                      "'mailha sync pair NODE'")
    request = Order(sync_settings.resource, sync_settings.node, selection, whole=frozenset([path]))
    request.take(scan)
    by_node = {name: PeerLink(machine, peers.find(machine, name)).compare(
        request, sync_kept.ANSWER)["differing"] for name in nodes}
    if options.path:
        _show_path(machine, terminal, path, request, scan, by_node)
    else:
        _show_all(terminal, scan, by_node, preview=preview)
    differing = [node for node, differences in by_node.items() if differences]
    if differing:
        raise errors.Failed(f"the configuration differs on {', '.join(differing)}", remedy=(
            "the first start sends the files above; use 'exclude' for those that it must not send"
            if preview else "run 'mailha sync push'; repair by hand the files that are withheld or "
            "exist only on the peer"))


def _preview_settings(machine: Machine, terminal: Terminal,
                      options: argparse.Namespace) -> SyncSettings:
    """Return the settings that a resource would have. Raises Invalid for an invalid list."""
    floating: tuple[str, ...] = ()
    try:
        floating = cluster.addresses(cib.read(machine, QUESTION))
    except errors.MailhaError as error:
        terminal.warn(f"{error.reason}; floating addresses are treated as fixed addresses of this "
                      "node, so the preview may withhold too many files")
    # A comparison stores nothing on the peer, so any resource name will do.
    return SyncSettings(
        options.resource or "preview", peers.node_name(machine), 0,
        profile="" if options.profile == NONE else options.profile,
        include=Paths(slash=True).parse(options.include) if options.include else (),
        exclude=Words(unique=False).parse(options.exclude) if options.exclude else (),
        floating=floating)


def _show_all(terminal: Terminal, scan: Scan, by_node: Mapping[str, list[dict[str, str]]], *,
              preview: bool) -> None:
    """Print the differences on each peer, and the files that are not sent."""
    if preview:
        terminal.say(f"{len(scan.entries)} paths would be replicated from this node.")
    for node, differences in by_node.items():
        if not differences:
            terminal.say(f"{node}: {len(scan.entries)} paths are the same.")
            continue
        counts = Counter(map(_planned_action, differences))
        summary = ", ".join(f"{counts[action]} {action}" for action in WOULD if counts[action])
        terminal.say(f"{node}: a start on this node would make these changes: {summary}."
                     if preview else f"{node}: {len(differences)} paths differ:")
        for difference in differences:
            why = WOULD[_planned_action(difference)] if preview else describe(difference)
            terminal.say(f"{printable(difference['path'])}: {why}", indent=4)
    for heading, paths in ((WITHHELD_HEADING, scan.withheld),
                           ("not sent", scan.left_out), ("could not be read", scan.unstable)):
        if paths:
            terminal.say(f"{heading}:")
            for path, reason in sorted(paths.items()):
                terminal.say(f"{printable(path)}: {reason}", indent=4)


def _planned_action(difference: Mapping[str, str]) -> str:
    """Return what a start would do with a path on a peer, as a key of WOULD."""
    if difference["known"] == WITHHELD:
        return "withheld"
    if difference["why"] != ONLY_THERE:
        return "created" if difference["why"] == ONLY_HERE else "replaced"
    return "left alone" if difference["known"] == FOREIGN else "deleted"


def _show_path(machine: Machine, terminal: Terminal, path: str, request: Order, scan: Scan,
               by_node: Mapping[str, list[dict[str, str]]]) -> None:
    """Print how one path differs, or why it is not sent."""
    reason = request.selection.why_not(path, link=os.path.islink(machine.root + path)) \
        or {**scan.withheld, **scan.left_out, **scan.unstable}.get(path, "")
    if reason:
        terminal.say(f"{printable(path)} is not sent: {reason}.")
        if reason != NOT_SELECTED:
            terminal.say("To send it anyway, add it to the parameter 'include'. A few files "
                         "cannot be included.")
        return
    for node, differences in by_node.items():
        if not differences:
            terminal.say(f"{node}: {printable(path)} is the same." if path in scan.entries else
                         f"{node}: the path exists on neither node.")
        for difference in differences:
            local = scan.entries.get(difference["path"])
            if difference["path"] != path or local is None or local.kind == DIRECTORY \
                    or difference["why"] != "differs":
                terminal.say(f"{node}: {printable(difference['path'])}: {describe(difference)}")
                continue
            with sync_kept.fetched(machine, Places(request.resource), path, node) as top:
                remote = Scanner(machine, request.selection, below=top).scan([path]).entries[path]
                for line in _diff_lines(local, machine.root + path, remote, top + path,
                                        request.node, node):
                    terminal.line(line)


def _diff_lines(local: SyncEntry, local_file: str, remote: SyncEntry, remote_file: str,
                local_node: str, node: str) -> Iterator[str]:
    """Yield how a path differs: first its metadata, then its text.

    local_file, remote_file: where the two versions can be read on this node.
    """
    formats: Any = {"attributes": lambda value: ", ".join(sorted(value)), "mode": "{:04o}".format}
    for name in ("kind", "mode", "owner", "group", "target", "attributes"):
        local_value, remote_value = (formats.get(name, str)(getattr(entry, name))
                                     for entry in (local, remote))
        if local_value != remote_value:
            yield (f"{remote.path}: {name} {printable(remote_value)!r} on {node}, "
                   f"{printable(local_value)!r} here")
    if local.digest == remote.digest or not local.kind == remote.kind == FILE:
        return
    texts = []
    for path in (remote_file, local_file):
        with open(path, "rb") as file:
            texts.append(file.read(LARGEST_TEXT + 1))
    if max(map(len, texts)) > LARGEST_TEXT or b"\0" in b"".join(texts):
        yield (f"{remote.path}: {remote.size} bytes on {node}, {local.size} bytes here; "
               "binary, or too large for a diff")
        return
    old_lines, new_lines = (text.decode("utf-8", "surrogateescape").splitlines() for text in texts)
    yield from (printable(line) for line in difflib.unified_diff(
        old_lines, new_lines, f"{remote.path} on {node}", f"{remote.path} on {local_node}",
        lineterm=""))
