# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha complete``: shell completion, derived from the argument parsers."""

from __future__ import annotations

import argparse
from typing import Sequence

from mailha.cli import main
from mailha.cluster import quorum
from mailha.cluster.stonith import COROSYNC
from mailha.common import errors
from mailha.console.command_line import remainder
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine

DESCRIPTION = """\
List the commands, verbs, options or nodes that complete the last word of a command line. bash runs
this command when you press Tab."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    parser.usage = "%(prog)s [-h] -- WORD ..."
    parser.add_argument("words", nargs=argparse.REMAINDER, metavar="WORD",
                        help="the words after 'mailha'; the last one may be empty")


def needs_root(options: argparse.Namespace) -> bool:
    """Any user may run this command."""
    return False


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Print the completions, one per line."""
    *before, prefix = remainder(options.words) or [""]
    # bash splits "--option=value" into three words.
    for word in _candidates(machine, [word for word in before if word != "="], prefix):
        if word.startswith(prefix):
            terminal.line(word)


def _candidates(machine: Machine, previous_words: Sequence[str], prefix: str) -> list[str]:
    """Return all words that may follow `previous_words`.

    prefix: the part of the current word that has been typed so far.
    """
    if "--" in previous_words:
        return []
    parser, _ = main.parser(previous_words, is_outline=True)
    is_help = previous_words[:1] == ["help"]
    option_awaiting_value, position = None, 0
    for word in previous_words[is_help:]:
        if option_awaiting_value is not None:
            option_awaiting_value = None
        elif word in parser.subparsers_by_name:
            parser = parser.subparsers_by_name[word]
        elif word.startswith("-"):
            option_awaiting_value = next((action for action in parser.arguments
                                          if word in action.option_strings and action.nargs != 0),
                                         None)
        else:
            position += 1
    if is_help:
        return list(parser.subparsers_by_name)
    if option_awaiting_value is not None:
        return _values(machine, option_awaiting_value)
    visible = [action for action in parser.arguments if action.help != argparse.SUPPRESS]
    options = [name for action in visible
               for name in action.option_strings if name.startswith("--")]
    positionals = [action for action in parser.arguments if not action.option_strings]
    if prefix.startswith("-") or not positionals:
        return options
    return _values(machine, positionals[position]) if position < len(positionals) else []


def _values(machine: Machine, action: argparse.Action) -> list[str]:
    """Return the valid values of an argument, or [] if it accepts any value."""
    if action.metavar != "NODE":
        return list(action.choices or ())
    try:
        _, nodes, _ = quorum.settings(machine.files.read(COROSYNC).decode("utf-8", "replace"))
    except (OSError, errors.Failed):
        return []
    return list(filter(None, (node.get("name") or node.get("ring0_addr") for node in nodes)))
