# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync diff``: show which files differ on a peer, and why a file is not sent."""

from __future__ import annotations

import argparse
import os
from collections import Counter
from typing import Mapping

from mailha.cli import sync_resource
from mailha.cli.sync_status import WITHHELD_HEADING, describe
from mailha.common import errors
from mailha.common.errors import printable
from mailha.console.command_line import Verbs
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.sync import diff, settings
from mailha.sync.cluster import NONE
from mailha.sync.diff import SyncDiff
from mailha.sync.profiles import PROFILES, SITE
from mailha.sync.scanning import EVERYTHING, Scan
from mailha.sync.selection import NOT_SELECTED
from mailha.sync.settings import SyncSettings

DESCRIPTION = """\
On the active node: compare the content of all replicated files with every peer, and show the
differences. With PATH, show how that path differs line by line, or why it is not replicated. With
--profile, preview what the first start of a resource would send."""

ACTION_DESCRIPTIONS = {
    "created": "would be created",
    "replaced": "would be replaced; a copy is kept",
    "deleted": "would be deleted; a copy is kept",
    "left alone": "exists only on the peer, was never replicated, and stays",
    "newer": "was changed later on the peer, and stays as it is there",
    "withheld": "contains the peer's name or address, and stays; copy the correct version by hand"}


def declare(verbs: Verbs) -> None:
    """Add the verb."""
    parser = verbs.add_parser("diff", help="show which files differ on a peer, and why a file is "
                              "not sent", description=DESCRIPTION)
    parser.add_argument("path", metavar="PATH", nargs="?", default="",
                        help="a file or directory (default: all replicated files)")
    parser.add_argument("--peer", metavar="NODE", help="compare with this peer only")
    sync_resource.add_option(parser)
    group = parser.add_section(
        "before the first start", "Show which files a new resource with these parameters would "
        "send, and why it would not send the others. Nothing is changed.")
    group.add_argument("--profile", choices=[*sorted(PROFILES), SITE, NONE], metavar="PROFILE",
                       help="one of %(choices)s")
    group.add_argument("--include", metavar="PATHS", default="",
                       help="the resource's 'include' parameter")
    group.add_argument("--exclude", metavar="PATTERNS", default="",
                       help="the resource's 'exclude' parameter")
    parser.set_defaults(act=_act, usage=parser)


def _act(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Compare the nodes. Raises errors.Failed if they differ, so that scripts can detect that."""
    is_preview = options.profile is not None
    if not is_preview and (options.include or options.exclude):
        options.usage.error("--include and --exclude need --profile; use '--profile none' for "
                            "no product")
    sync_settings = _preview_settings(machine, terminal, options) if is_preview else settings.read(
        machine, sync_resource.selected_resource(machine, options).resource)
    path = os.path.abspath(options.path) if options.path else EVERYTHING
    comparison = SyncDiff(machine, sync_settings, path)
    nodes = [name for name in comparison.peer_names() if options.peer in (None, name)]
    if not nodes and (options.peer or not is_preview):
        raise errors.Failed(f"{sync_settings.resource} is not sent to {options.peer or 'any node'}",
                            remedy="'mailha sync pair NODE' pairs this node with another")
    if not nodes:
        terminal.warn("this node is not paired with any node, so nothing is compared; run "
                      "'mailha sync pair NODE'")
    differences_by_node = {node: comparison.differences(node) for node in nodes}
    if options.path:
        _show_path(terminal, comparison, differences_by_node)
    else:
        _show_all(terminal, comparison.scan, differences_by_node, preview=is_preview)
    differing_nodes = [node for node, differences in differences_by_node.items() if differences]
    if differing_nodes:
        raise errors.Failed(f"the configuration differs on {', '.join(differing_nodes)}", remedy=(
            "the first start sends the files above; use 'exclude' for those that it must not send"
            if is_preview
            else "run 'mailha sync push'; files that are withheld or exist only on the "
            "peer must be fixed by hand"))


def _preview_settings(machine: Machine, terminal: Terminal,
                      options: argparse.Namespace) -> SyncSettings:
    """Return the settings for --profile, and warn if the cluster cannot be queried."""
    floating: tuple[str, ...] = ()
    try:
        floating = diff.floating_addresses(machine)
    except errors.MailhaError as error:
        terminal.warn(f"{error.reason}; floating addresses are treated as fixed addresses of this "
                      "node, so the preview may withhold too many files")
    return diff.preview_settings(machine, options.resource, options.profile, options.include,
                                 options.exclude, floating)


def _show_all(terminal: Terminal, scan: Scan, by_node: Mapping[str, list[dict[str, str]]], *,
              preview: bool) -> None:
    """Print the differences on each peer, and the files that are not sent."""
    if preview:
        terminal.say(f"{len(scan.entries)} paths would be replicated from this node.")
    for node, differences in by_node.items():
        if not differences:
            terminal.say(f"{node}: {len(scan.entries)} paths are the same.")
            continue
        counts = Counter(map(diff.planned_action, differences))
        summary = ", ".join(f"{counts[action]} {action}"
                            for action in ACTION_DESCRIPTIONS if counts[action])
        terminal.say(f"{node}: a start on this node would make these changes: {summary}."
                     if preview else f"{node}: {len(differences)} paths differ:")
        for difference in differences:
            why = ACTION_DESCRIPTIONS[diff.planned_action(difference)] if preview \
                else describe(difference)
            terminal.say(f"{printable(difference['path'])}: {why}", indent=4)
    for heading, paths in ((WITHHELD_HEADING, scan.withheld),
                           ("not sent", scan.left_out), ("could not be read", scan.unstable)):
        if paths:
            terminal.say(f"{heading}:")
            for path, reason in sorted(paths.items()):
                terminal.say(f"{printable(path)}: {reason}", indent=4)


def _show_path(terminal: Terminal, comparison: SyncDiff,
               by_node: Mapping[str, list[dict[str, str]]]) -> None:
    """Print how one path differs, or why it is not sent."""
    path, scan, reason = comparison.path, comparison.scan, comparison.why_not_sent()
    if reason:
        terminal.say(f"{printable(path)} is not sent: {reason}.")
        if reason != NOT_SELECTED:
            terminal.say("To send it anyway, add it to the 'include' parameter. A few files "
                         "cannot be included.")
        return
    for node, differences in by_node.items():
        if not differences:
            terminal.say(f"{node}: {printable(path)} is the same." if path in scan.entries else
                         f"{node}: the path exists on neither node.")
        for difference in differences:
            if comparison.has_details(difference):
                for line in comparison.details(node):
                    terminal.line(line)
            else:
                terminal.say(f"{node}: {printable(difference['path'])}: {describe(difference)}")
