# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync push``, ``pause``, ``resume`` and ``accept-generation``.

The sender is the config-sync process on the active node. The generation is a counter that rises
with each start of a sender. A node refuses files from an older generation than the newest it has
seen.
"""

from __future__ import annotations

import argparse

from mailha.cli import sync_resource
from mailha.common import errors
from mailha.common.errors import printable
from mailha.console.command_line import Verbs
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.services import contents
from mailha.sync import control, hooks, outdated, settings
from mailha.sync.comparing import NEWER
from mailha.sync.control import NoSender
from mailha.sync.generation import StateDamaged, SyncState, accept_generation
from mailha.sync.pause import Pause
from mailha.sync.settings import SyncPlaces

ANSWER_TIMEOUT = 10.0
PATHS_TIMEOUT = 60.0
DEFAULT_PUSH_TIMEOUT = 600.0

MAX_PATHS_SHOWN = 20


def declare(verbs: Verbs) -> None:
    """Add the verbs."""
    push = verbs.add_parser(
        "push", help="compare all files with every peer now, and send the differences",
        description="Compare all files with every peer now, and send the differences. The command "
        "returns when the peers have written them to disk.")
    push.add_argument("--force", action="store_true",
                      help="delete files on the peers even if the deletion limit is exceeded, or a "
                           "directory was emptied on this node; also discard the changes that a "
                           "peer made as the active node and has not sent, and stop deferring mail "
                           "for them, even if that peer is lost")
    push.add_argument("--timeout", type=float, default=DEFAULT_PUSH_TIMEOUT, metavar="SECONDS",
                      help="time limit (default %(default).0f)")
    push.set_defaults(act=_push)
    pause = verbs.add_parser(
        "pause", help="send nothing from this node until 'resume'",
        description="Send nothing from this node until 'mailha sync resume', for example while "
        "software is being updated. The pause survives restarts and reboots. The resource's "
        "monitor and crm_mon report it.")
    pause.add_argument("--reason", metavar="TEXT", default="",
                       help="a note for other administrators")
    pause.set_defaults(act=_pause)
    resume = verbs.add_parser(
        "resume", help="resume sending",
        description="Resume sending from this node, beginning with a full comparison.")
    resume.set_defaults(act=_resume)
    accept = verbs.add_parser(
        "accept-generation", help="accept a sender with an older generation again",
        description="Accept files from the sender with GENERATION, although this node has seen a "
        "newer generation. Use this only after the shared disk was restored from a backup: in any "
        "other case the newer generation may belong to the active node.")
    accept.add_argument("generation", metavar="GENERATION", type=int, nargs="?",
                        help="the sender's generation, from 'mailha sync status' on the sender; "
                             "without it, only show the newest generation that this node has seen")
    accept.set_defaults(act=_accept_generation)
    for parser in (push, pause, resume):
        sync_resource.add_argument(parser)
    sync_resource.add_option(accept)


def _push(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Push, and fail if a file could not be copied."""
    if not options.timeout > 0:
        raise errors.Failed("the timeout must be more than 0 seconds", remedy="increase --timeout")
    places = sync_resource.selected_resource(machine, options)
    if control.query(machine, places.resource, {"do": "status"}, ANSWER_TIMEOUT).get("due"):
        failures = hooks.run_on_sender(machine, settings.read(machine, places.resource),
                                       options.timeout)
        for name, reason in failures.items():
            terminal.say(f"this node: {name}: {reason}")
    if options.force and outdated.read(machine, places):
        outdated.mark_current(machine, places)
        terminal.say("this node: its configuration counts as the newest, so it rejects unknown "
                     "recipients again")
    answer = control.query(machine, places.resource,
                           {"do": "push", "force": options.force, "timeout": options.timeout},
                           options.timeout + ANSWER_TIMEOUT)
    incomplete = []
    for peer in answer["peers"]:
        problems = peer["problems"] + [{"path": difference["path"], "reason": difference["why"]}
                                       for difference in peer["differing"]]
        state = peer["state"] if not problems else f"{len(problems)} paths differ"
        terminal.say(f"{peer['node']}: {state}")
        for problem in problems[:MAX_PATHS_SHOWN]:
            terminal.say(f"{printable(problem['path'])}: {problem['reason']}", indent=4)
        for path in [*peer.get("missing", ()), *peer.get("unequal", ())][:MAX_PATHS_SHOWN]:
            terminal.say(f"{printable(path)}: not sent; see 'mailha sync status'", indent=4)
        # A peer with newer files lacks nothing, and a switchover to it is the remedy.
        is_missing = any(problem.get("code") != NEWER for problem in problems)
        if is_missing or peer["unsent"] or peer["reason"]:
            incomplete.append(peer)
    if incomplete:
        raise errors.Failed("the configuration is not in sync on " + ", ".join(
            f"{peer['node']}{': ' + peer['reason'] if peer['reason'] else ''}"
            for peer in incomplete),
            remedy=incomplete[0]["remedy"] or "'mailha sync status --all' shows the details")
    if machine.files.exists(contents.FILE):     # only then is the whole tool installed
        try:
            machine.children.run(["mailha", "watch", "--send-paths"], timeout=PATHS_TIMEOUT)
        except errors.Failed as error:
            terminal.say(f"warning: the standby may lack new logs and directories: {error}")


def _pause(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    places = sync_resource.selected_resource(machine, options)
    try:
        control.query(machine, places.resource, {"do": "pause", "reason": options.reason},
                      ANSWER_TIMEOUT)
        terminal.say(f"{places.resource} is paused: nothing is sent from this node until 'mailha "
                     "sync resume', which also sends the changes made in the meantime.")
    except NoSender:
        Pause(machine, places).begin(options.reason)
        terminal.say(f"No sender for {places.resource} is running on this node. If one starts "
                     "here, it will send nothing until 'mailha sync resume'. This does not pause "
                     "the node where the sender is currently running.")


def _resume(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    places = sync_resource.selected_resource(machine, options)
    try:
        control.query(machine, places.resource, {"do": "resume"}, ANSWER_TIMEOUT)
        terminal.say(f"{places.resource} is sending from this node again.")
    except NoSender:
        Pause(machine, places).end()
        terminal.say(f"{places.resource} will send when it is started on this node.")


def _accept_generation(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    places = sync_resource.selected_resource(machine, options)
    try:
        state = SyncState(machine, places)
        newest = state.generation
        description = f"generation {newest} of {state.node or 'no node'}"
    except StateDamaged as error:
        newest, description = 0, error.reason
    if options.generation is None:
        terminal.say(f"{places.resource}: this node has seen {description}.")
        return
    if options.generation < 0:
        raise errors.Failed(f"{options.generation} is not a valid generation",
                            remedy="see 'mailha sync status' on the sending node")
    if options.generation > newest > 0:
        raise errors.Failed(
            f"{options.generation} is newer than {description}, so it is already accepted",
            remedy="'mailha sync status' on the sending node shows what blocks the sender")
    _refuse_on_sender(machine, places)
    accept_generation(machine, places, options.generation)
    terminal.say(f"{places.resource}: this node now accepts senders with generation "
                 f"{options.generation} or newer. Previously it had seen {description}.")


def _refuse_on_sender(machine: Machine, places: SyncPlaces) -> None:
    """Raise errors.Failed on the sending node, which accepts no files from any peer."""
    try:
        control.query(machine, places.resource, {"do": "status"}, ANSWER_TIMEOUT)
    except NoSender:
        return
    raise errors.Failed(f"this node is the sender of {places.resource}",
                        remedy="run the command on the node that refuses the sender")
