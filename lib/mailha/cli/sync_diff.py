# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync diff``: what is not the same on a peer, and what is not sent, with the reason.

The first start of a resource sends at once what differs. So `--profile` has a look at it before:
the settings are those that the resource would have, and the peer is asked as for any difference.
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
"""Bytes of a file that is compared line by line."""

DESCRIPTION = """\
On the active node: compare all that is replicated with every peer, by its content, and show what
differs. With PATH, show whether that path is replicated, why not if it is not, and how it differs,
line by line. With --profile, show before the first start what it would send."""

QUESTION = 2.0
"""Seconds in which the cluster has to say which addresses it moves."""

WOULD = {"made": "would be made", "replaced": "would be replaced; what is there is kept",
         "deleted": "would be deleted, and kept",
         "left alone": "is only there, was never replicated, and stays",
         "withheld": "has that node's own name or address, and stays; copy the correct version by "
                     "hand"}


def declare(verbs: _SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the verb."""
    parser = verbs.add_parser("diff", help="show what differs from a peer, and why something is "
                              "not sent", description=DESCRIPTION)
    parser.add_argument("path", metavar="PATH", nargs="?", default="",
                        help="a file or directory; without it, all that is replicated")
    parser.add_argument("--peer", metavar="NODE", help="only from this one")
    sync_resource.option(parser)
    before = parser.add_argument_group(
        "before the first start", "Show what a resource with these parameters would send and "
        "what not, and why, although there is none yet. Nothing is changed.")
    before.add_argument("--profile", choices=[*sorted(PROFILES), SITE, NONE], metavar="PROFILE",
                        help="one of %(choices)s")
    before.add_argument("--include", metavar="PATHS", default="", help="as the parameter")
    before.add_argument("--exclude", metavar="PATTERNS", default="", help="as the parameter")
    parser.set_defaults(act=_act, usage=parser)


def _act(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Compare. Raises errors.Failed if something differs, so that a script can ask."""
    preview = options.profile is not None
    if not preview and (options.include or options.exclude):
        options.usage.error("--include and --exclude go with --profile; 'none' names nothing")
    orders = _planned(machine, terminal, options) if preview else settings.read(
        machine, sync_resource.chosen(machine, options).resource)
    selection = select(machine, orders)
    path = os.path.abspath(options.path) if options.path else EVERYTHING
    identity = None if selection.site else node_identity.gather(machine, orders.floating)
    scan = Scanner(machine, selection, identity).scan([path])
    chosen = [name for name in orders.peers or [peer.node for peer in peers.peers(machine)]
              if name != orders.node and options.peer in (None, name)]
    if not chosen and (options.peer or not preview):
        raise errors.Failed(f"{orders.resource} is not sent to {options.peer or 'anybody'}",
                            remedy="'mailha sync pair NODE' pairs this node with another")
    if not chosen:
        terminal.warn("this node is paired with no other, so it is not known what differs there; "
                      "'mailha sync pair NODE'")
    order = Order(orders.resource, orders.node, selection, whole=frozenset([path]))
    order.take(scan)
    found = {name: PeerLink(machine, peers.find(machine, name)).compare(
        order, sync_kept.ANSWER)["differing"] for name in chosen}
    if options.path:
        _one(machine, terminal, path, order, scan, found)
    else:
        _all(terminal, scan, found, preview=preview)
    differing = [node for node, differences in found.items() if differences]
    if differing:
        raise errors.Failed(f"{', '.join(differing)} is not as this node", remedy=(
            "the first start sends what is named above; 'exclude' what it must not" if preview else
            "'mailha sync push' sends what can be sent; repair by hand what is withheld or only "
            "there"))


def _planned(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> SyncSettings:
    """Return the settings that a resource would have. Raises Invalid for a wrong list."""
    floating: tuple[str, ...] = ()
    try:
        floating = cluster.addresses(cib.read(machine, QUESTION))
    except errors.MailhaError as error:
        terminal.warn(f"{error.reason}; so the addresses that the cluster moves count as this "
                      "node's own, and more may be withheld than is later")
    # Nothing is kept on a peer under the name of the resource.
    return SyncSettings(
        options.resource or "preview", peers.node_name(machine), 0,
        profile="" if options.profile == NONE else options.profile,
        include=Paths(slash=True).parse(options.include) if options.include else (),
        exclude=Words(unique=False).parse(options.exclude) if options.exclude else (),
        floating=floating)


def _all(terminal: Terminal, scan: Scan, found: Mapping[str, list[dict[str, str]]], *,
         preview: bool) -> None:
    """Show all differences, by peer, and what is not sent."""
    if preview:
        terminal.say(f"{len(scan.entries)} paths would be replicated from here.")
    for node, differences in found.items():
        if not differences:
            terminal.say(f"{node}: {len(scan.entries)} paths are the same.")
            continue
        deeds = Counter(map(_deed, differences))
        terminal.say(f"{node}: a start here would change this there: "
                     + ", ".join(f"{deeds[deed]} {deed}" for deed in WOULD if deeds[deed]) + "."
                     if preview else f"{node}: {len(differences)} paths differ:")
        for each in differences:
            why = WOULD[_deed(each)] if preview else describe(each)
            terminal.say(f"{printable(each['path'])}: {why}", indent=4)
    for heading, paths in ((WITHHELD_HEADING, scan.withheld),
                           ("not sent", scan.left_out), ("could not be read", scan.unstable)):
        if paths:
            terminal.say(f"{heading}:")
            for path, reason in sorted(paths.items()):
                terminal.say(f"{printable(path)}: {reason}", indent=4)


def _deed(difference: Mapping[str, str]) -> str:
    """Return what a start would do with a path on a peer, a key of WOULD."""
    if difference["known"] == WITHHELD:
        return "withheld"
    if difference["why"] != ONLY_THERE:
        return "made" if difference["why"] == ONLY_HERE else "replaced"
    return "left alone" if difference["known"] == FOREIGN else "deleted"


def _one(machine: Machine, terminal: Terminal, path: str, order: Order, scan: Scan,
         found: Mapping[str, list[dict[str, str]]]) -> None:
    """Show all that is to be said of one path."""
    reason = order.selection.why_not(path, link=os.path.islink(machine.root + path)) \
        or {**scan.withheld, **scan.left_out, **scan.unstable}.get(path, "")
    if reason:
        terminal.say(f"{printable(path)} is not sent: {reason}.")
        if reason != NOT_SELECTED:
            terminal.say("Name it in the parameter 'include' to have it sent all the same, if it "
                         "may be.")
        return
    for node, differences in found.items():
        if not differences:
            terminal.say(f"{node}: {printable(path)} is the same." if path in scan.entries else
                         f"{node}: it is on neither node.")
        for each in differences:
            here = scan.entries.get(each["path"])
            if each["path"] != path or here is None or here.kind == DIRECTORY \
                    or each["why"] != "differs":
                terminal.say(f"{node}: {printable(each['path'])}: {describe(each)}")
                continue
            with sync_kept.fetched(machine, Places(order.resource), path, node) as top:
                there = Scanner(machine, order.selection, below=top).scan([path]).entries[path]
                for line in _lines(here, machine.root + path, there, top + path, order.node, node):
                    terminal.line(line)


def _lines(here: SyncEntry, ours: str, there: SyncEntry, theirs: str, own: str, node: str
           ) -> Iterator[str]:
    """Yield how a path differs: first what it is, then its text. ours, theirs: where to read it."""
    facts: Any = {"attributes": lambda value: ", ".join(sorted(value)), "mode": "{:04o}".format}
    for name in ("kind", "mode", "owner", "group", "target", "attributes"):
        mine, his = (facts.get(name, str)(getattr(entry, name)) for entry in (here, there))
        if mine != his:
            yield f"{there.path}: {name} {printable(his)!r} on {node}, {printable(mine)!r} here"
    if here.digest == there.digest or not here.kind == there.kind == FILE:
        return
    texts = []
    for path in (theirs, ours):
        with open(path, "rb") as file:
            texts.append(file.read(LARGEST_TEXT + 1))
    if max(map(len, texts)) > LARGEST_TEXT or b"\0" in b"".join(texts):
        yield f"{there.path}: {there.size} bytes on {node}, {here.size} bytes here; no text"
        return
    other, one = (text.decode("utf-8", "surrogateescape").splitlines() for text in texts)
    yield from (printable(line) for line in difflib.unified_diff(
        other, one, f"{there.path} on {node}", f"{there.path} on {own}", lineterm=""))
