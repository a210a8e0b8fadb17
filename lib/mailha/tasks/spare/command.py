# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha spare``: keep a recent copy of the site on a third machine, and serve from it."""

from __future__ import annotations

import argparse
import ipaddress
from typing import Callable, NamedTuple

from mailha.agent.values import Invalid
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.site.records.spare import DEFAULT_INTERVAL
from mailha.tasks import arguments
from mailha.tasks.spare import on_pair, on_spare, state
from mailha.tasks.spare.on_spare import ONLY_COPY
from mailha.tasks.spare.state import State

DESCRIPTION = """\
Make HOST the spare of this pair: a machine at a second location, which is
reached only by SSH. The active node sends it a copy of the whole site every 15
minutes. Once a day, the spare runs a restore test: it restores the newest copy
in isolation, and tests the services, a delivery and the folders. The spare
never takes over by itself. Without arguments, the command shows the last copy
and the last restore test."""

EPILOG = """\
examples, on the active node:
  mailha spare spare.example.net
  mailha spare --interval 30
  mailha spare --undo

on the spare:
  mailha spare                    list the copies
  mailha spare --pair-is-gone     serve from the newest copy
  mailha spare --pair-is-gone --ignore UNIT
                                  do without a service that does not start
  mailha spare --undo             delete the copies, unless they may hold the
                                  only mail"""

MAX_INTERVAL = 24 * 60


class Refusal(NamedTuple):
    """Why an option does not work in a state."""

    cause: str
    remedy: str


_NO_SPARE = Refusal("this machine is no spare", "run the command on the spare")
_IS_SPARE = Refusal("this machine is the spare", "run the command on the active node")
_IS_SERVER = Refusal(
    "this spare has taken over, and is a single server", "'mailha setup' makes it a pair again"
)
_IS_NODE = Refusal(
    "this former spare is now a node of a pair", "'mailha spare HOST' gives that pair a spare"
)
_UNFINISHED = Refusal(
    "the takeover of this spare is unfinished, and needs its copies",
    "finish it with 'mailha spare --pair-is-gone'",
)

_WAITING = State.RECEIVING | State.RELEASED
_IN_PAIR = State.NO_SPARE | State.NODE

Action = Callable[[Machine, Terminal, argparse.Namespace], None]

TABLE: list[tuple[str, State, Action | Refusal]] = [
    ("host", _IN_PAIR, on_pair.add),
    ("copy interval", _IN_PAIR, on_pair.change),
    ("in_unit", _IN_PAIR, on_pair.send),
    ("host copy interval in_unit", _WAITING, _IS_SPARE),
    ("host copy interval in_unit prove store undo", State.TAKING_OVER, _UNFINISHED),
    ("host copy interval in_unit prove store", State.SERVING, _IS_SERVER),
    ("prove", _WAITING, on_spare.prove),
    ("store", _WAITING, on_spare.store),
    ("pair_is_gone", _WAITING | State.TAKING_OVER, on_spare.take_over),
    ("pair_is_gone", State.SERVING, on_spare.show_takeover),
    ("prove store pair_is_gone", State.NO_SPARE, _NO_SPARE),
    ("prove store pair_is_gone", State.NODE, _IS_NODE),
    ("undo", State.NO_SPARE, on_pair.undo),
    ("undo", State.RECEIVING, on_spare.delete_unreleased),
    ("undo", State.RELEASED | State.SERVING | State.NODE, on_spare.delete),
    ("show", State.NO_SPARE, on_pair.show),
    ("show", ~State.NO_SPARE, on_spare.show),
]
"""What the options do in the states. An option is given by its name in argparse."""

_OPTIONS = "store in_unit host copy undo prove pair_is_gone interval".split()
"""The first of these that is given selects the row. Without any, the option is "show"."""

_VERBS = {word: f" --{word}" for word in ("copy", "undo", "prove", "pair-is-gone", "help")}
_VERBS.update(dict.fromkeys(("status", "show", "list"), ""))
"""The option that is meant by a word in the place of HOST."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    action = parser.add_mutually_exclusive_group()
    action.add_argument("host", nargs="?", metavar="HOST", help="a freshly installed machine")
    for option, text in (
        ("--copy", "on the active node: send a copy now"),
        ("--undo", "on the active node: end the copies; on the spare: delete them"),
        ("--prove", "on the spare: run the restore test now"),
        ("--pair-is-gone", "on the spare: confirm that neither node serves, and take over"),
        ("--receive", argparse.SUPPRESS),
        ("--store", argparse.SUPPRESS),
    ):
        action.add_argument(option, action="store_true", help=text)
    parser.add_argument(
        "--interval",
        metavar="MINUTES",
        type=int,
        help=f"the time between two copies (default: {DEFAULT_INTERVAL})",
    )
    parser.add_argument(
        "--from", dest="name", metavar="COPY", help="with --pair-is-gone: use this older copy"
    )
    parser.add_argument(
        "--address",
        metavar="ADDRESS",
        type=ipaddress.IPv4Address,
        help="with --pair-is-gone: serve at this address in place of the spare's own",
    )
    arguments.add_ignore_option(parser)
    arguments.add_task_options(parser)


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Do what the options ask for, on a node or on the spare. Raises errors.Failed."""
    _require_valid(options)
    try:
        if options.receive:
            # The old pair must get its reply also from a former spare whose cluster is down.
            on_spare.receive(machine, terminal, options)
            return
        action = look_up(_main_option(options), state.read(machine))
        if isinstance(action, Refusal):
            raise errors.Failed(action.cause, remedy=action.remedy)
        action(machine, terminal, options)
    except OSError as error:
        raise failure("use", str(error.filename), error) from None


def _main_option(options: argparse.Namespace) -> str:
    for name in _OPTIONS:
        if getattr(options, name):
            return name
    return "show"


def look_up(option: str, present: State) -> Action | Refusal:
    """Return the one entry of TABLE for an option and a state."""
    entries = []
    for option_names, states, action in TABLE:
        if option in option_names.split() and present in states:
            entries.append(action)
    [entry] = entries
    return entry


def _require_valid(options: argparse.Namespace) -> None:
    if "" in (options.host, options.name):
        raise Invalid("HOST and COPY cannot be empty")
    host = options.host or ""
    if host in _VERBS or host.isdigit():
        meant = _VERBS.get(host, f" --interval {host}")
        raise Invalid(f"'{host}' is not accepted as HOST; did you mean 'mailha spare{meant}'?")
    if options.interval is not None:
        if not 1 <= options.interval <= MAX_INTERVAL:
            raise Invalid(f"--interval must be between 1 and {MAX_INTERVAL} minutes")
        if options.copy or options.undo or options.prove or options.pair_is_gone:
            raise Invalid("--interval stands alone, or with HOST")
    has_takeover_option = options.name or options.address
    if has_takeover_option and not options.pair_is_gone:
        raise Invalid("--from and --address need --pair-is-gone")
    allowed = {ONLY_COPY} if options.undo else set()
    names_for_restore = set(options.ignore) - allowed
    runs_restore = options.prove or options.pair_is_gone
    if names_for_restore and not runs_restore:
        raise Invalid(f"--ignore needs --prove or --pair-is-gone; --undo takes only {ONLY_COPY}")
