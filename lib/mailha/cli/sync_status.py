# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync status``: show the sender, the state of its peers, and unresolved problems.

The sender is the config-sync process on the active node. Its generation is a counter that rises
with each start of a sender. A kept copy is the saved version of a file that was overwritten or
deleted.
"""

from __future__ import annotations

import argparse
import json
import time
from typing import Any, Mapping

import mailha
from mailha.cli import sync_resource
from mailha.cluster import update_labels
from mailha.common import errors
from mailha.console.command_line import Verbs
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.peering import peers
from mailha.sync import needed
from mailha.sync.comparing import FOREIGN, NEWER, WITHHELD
from mailha.sync.kept import (DESCRIPTIONS, NEEDS_REVIEW, REVIEW_COMMAND, format_time,
                              review_advice)
from mailha.sync.outdated import Outdated
from mailha.sync.settings import SyncPlaces
from mailha.sync.status import resource_names, resource_status

FORMAT = 1
"""The version of the JSON document."""

MAX_PATHS_SHOWN = 10
"""The maximum number of paths shown in each list, unless --all is given."""

DESCRIPTION = """\
Show every config-sync resource on this node. The active node shows the state of its peers. A
standby shows which generation it is receiving. The command also lists the files that are not
replicated or that differ, the kept copies that need review, and other tools that copy the same
files."""

WITHHELD_HEADING = "withheld, because it identifies this node; maintain it by hand on each node"


def declare(verbs: Verbs) -> None:
    """Add the verb."""
    parser = verbs.add_parser("status", help="show the state of each peer, and the withheld files",
                              description=DESCRIPTION)
    sync_resource.add_argument(parser)
    parser.add_argument("--all", action="store_true", help="list every path")
    parser.add_argument("--json", action="store_true", help="print a JSON document")
    parser.set_defaults(act=_act)


def _act(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    names = [sync_resource.selected_resource(machine, options).resource] if options.resource \
        else resource_names(machine)
    resources = [resource_status(machine, SyncPlaces(name)) for name in names]
    paired = [peer.node for peer in peers.peers(machine)]
    if options.json:
        terminal.line(json.dumps({"format": FORMAT, "paired": paired, "resources": resources},
                                 indent=2))
        return
    terminal.say(f"Paired with {', '.join(paired)}." if paired else
                 "This node is not paired with any node; run 'mailha sync pair NODE'.")
    if not resources:
        terminal.say("No config-sync resource has run on this node or sent to it yet.")
    for status in resources:
        terminal.say()
        _show(machine, terminal, status, None if options.all else MAX_PATHS_SHOWN)


def _show(machine: Machine, terminal: Terminal, status: dict[str, Any], limit: int | None) -> None:
    """Print the status of a resource."""
    sender, name = status["sender"], status["resource"]
    if status.get("trouble"):
        terminal.warn(status["trouble"])
    if update_labels.PAUSE_REASON in status["paused"]:
        terminal.warn(f"{name}: {status['paused']}; '{update_labels.REMEDY}' ends it")
    elif status["paused"]:
        terminal.warn(f"{name}: {status['paused']}; 'mailha sync resume' ends it" if "administrator"
                      in status["paused"] else f"{name}: {status['paused']}")
    if sender is None:
        _show_receiver(terminal, name, status["received"])
    else:
        _show_sender(terminal, name, sender, limit)
        if status["outdated"]:
            record = Outdated(**status["outdated"])
            terminal.warn(f"{record.describe(sender['node'])}; {record.remedy(sender['node'])}")
    _print_paths(terminal, "kept copies on this node that need review",
                 [(copy["path"], f"{DESCRIPTIONS[copy['why']]}, {format_time(copy['when'])}")
                  for copy in status["open"]], limit)
    if status["open"]:
        terminal.say(review_advice(peers.node_name(machine)), indent=2)
    for tool in status["rivals"]:
        terminal.warn(f"{tool}; two tools that copy the same file overwrite each other's changes: "
                      "remove the path from one of them")


def _show_receiver(terminal: Terminal, name: str, received: dict[str, Any]) -> None:
    if "error" in received:
        terminal.warn(received["error"])
    elif received["node"]:
        terminal.say(f"{name}: this node receives; last seen: generation "
                     f"{received['generation']} of {received['node']}.")
    else:
        terminal.say(f"{name}: no node has sent to this node yet.")


def _show_sender(terminal: Terminal, name: str, sender: dict[str, Any], limit: int | None) -> None:
    since = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(sender["since"]))
    terminal.say(f"{name}: {sender['node']} sends {sender['files']} paths, generation "
                 f"{sender['generation']}, since {since}.")
    if sender.get("release") != mailha.__version__:
        terminal.say(f"The sender was started before the update to mailha {mailha.__version__}. "
                     f"When both nodes have this release, run 'crm_resource --restart -r {name}'.",
                     indent=2)
    if sender["trouble"]:
        terminal.warn(sender["trouble"])
    if sender.get("due"):
        terminal.warn(f"{name}: changes that {sender['node']} received as the standby are not in "
                      f"effect, because these commands failed: {', '.join(sender['due'])}")
    if sender["peers"]:
        rows: list[tuple[str, ...]] = [
            ("peer", "state", "unsent", "oldest", "differing", "conflicts", "set aside", "equal")]
        notes = [""]
        for peer in sender["peers"]:
            rows.append((peer["node"], peer["state"], str(peer["unsent"]),
                         f"{peer['oldest']:.0f} s" if peer["unsent"] else "-",
                         str(len(peer["differing"])), str(peer["conflicts"]),
                         str(peer["set_aside"]), _format_age(peer["verified"])))
            notes.append("; ".join(filter(None, (peer["reason"], peer["remedy"]))))
        terminal.table(rows, notes)
    for peer in sender["peers"]:
        _print_paths(terminal, f"out of sync on {peer['node']}",
                     [(problem["path"], problem["reason"]) for problem in peer["problems"]] +
                     [(difference["path"], describe(difference))
                      for difference in peer["differing"]],
                     limit)
        _print_paths(terminal, f"commands that failed on {peer['node']} after a change",
                     sorted(peer.get("hooks", {}).items()), limit)
        _print_paths(terminal,
                     f"used by the configuration, but not sent and missing on {peer['node']}",
                     [(path, needed.IF_MISSING) for path in peer.get("missing", ())], limit)
        _print_paths(terminal,
                     f"used by the configuration, but not sent and different on {peer['node']}",
                     [(path, needed.REMEDY) for path in peer.get("unequal", ())], limit)
        if peer.get("crowded"):
            terminal.warn(f"{peer['node']}: {peer['crowded']}")
        if peer["conflicts"] or peer["set_aside"]:
            terminal.say(f"{peer['node']} keeps copies that need review: '{REVIEW_COMMAND} --on "
                         f"{peer['node']}' lists them. {review_advice(peer['node'])}", indent=2)
    _print_paths(terminal, WITHHELD_HEADING, sorted(sender["withheld"].items()), limit)


def describe(difference: Mapping[str, str]) -> str:
    """Describe how a path differs on a peer; see mailha.sync.comparing."""
    state = difference.get("known", "")
    if state in (WITHHELD, NEWER):
        return difference.get("reason", difference["why"])
    if state == FOREIGN:
        return f"{difference['why']}, and never replicated: remove it on the peer, or 'exclude' it"
    return difference["why"] + (f", {DESCRIPTIONS[state]}" if state in NEEDS_REVIEW else "")


def _print_paths(terminal: Terminal, heading: str, items: list[tuple[str, str]],
                 limit: int | None) -> None:
    """Print a heading and a list of paths, each with its description."""
    if not items:
        return
    terminal.say(f"{heading}:", indent=2)
    for path, text in items[:limit]:
        terminal.say(f"{errors.printable(path)}: {text}", indent=4)
    if limit is not None and len(items) > limit:
        terminal.say(f"and {len(items) - limit} more; --all shows them", indent=4)


def _format_age(timestamp: float) -> str:
    """Format how long ago the nodes were last verified to be in sync."""
    return "never" if not timestamp else f"{max(0.0, time.time() - timestamp):.0f} s ago"
