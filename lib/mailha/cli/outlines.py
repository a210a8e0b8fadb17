# SPDX-License-Identifier: GPL-2.0-or-later
"""The outline of each subcommand's parser, for `mailha help` and for Tab completion.

Importing a subcommand takes up to eight times as long as the rest of these two commands. So they
read FILE, which `make metadata` writes from the real parsers. A parser that is made from an outline
has the same help and the same words, but no command line is ever run through it.
"""

from __future__ import annotations

import argparse
import json
import os
from typing import Any, Collection, Dict

from mailha.console.command_line import Group, Parser, Verbs

FILE = os.path.join(os.path.dirname(os.path.dirname(__file__)), "metadata", "commands.json")

Outline = Dict[str, Any]


def read(module: str) -> Outline:
    """Return the outline of the subcommand that a module implements."""
    with open(FILE, encoding="utf-8") as file:
        outline: Outline = json.load(file)[module]
    return outline


def describe(parser: Parser) -> Outline:
    """Return the outline of a parser."""
    arguments = []
    for action in parser.arguments:
        if parser.verbs and action is parser.verbs.action:
            arguments.append(_describe_verbs(parser.verbs))
        elif action.dest != "help":
            arguments.append(_describe_argument(parser, action))
    return {
        "usage": parser.usage,
        "description": parser.description,
        "epilog": parser.epilog,
        "keeps_lines": parser.formatter_class is argparse.RawDescriptionHelpFormatter,
        "groups": [[group.is_exclusive, group.settings] for group in parser.groups],
        "arguments": arguments,
    }


def _describe_verbs(verbs: Verbs) -> Outline:
    by_name = {}
    for name, parser in verbs.action.choices.items():
        by_name[name] = {"purpose": verbs.purposes[name], **describe(parser)}
    return {"metavar": verbs.action.metavar, "verbs": by_name}


def _describe_argument(parser: Parser, action: argparse.Action) -> Outline:
    settings: dict[str, object] = {
        "nargs": action.nargs,
        "metavar": action.metavar,
        "choices": list(action.choices) if action.choices else None,
        "help": action.help,
    }
    if action.nargs == 0:
        settings = {"action": "store_true", "help": action.help}
    if action.option_strings:
        settings["dest"] = action.dest
        settings["required"] = action.required or None
    if "%(default)" in (action.help or ""):
        settings["default"] = action.default
    argument: Outline = {
        "names": action.option_strings or [action.dest],
        "settings": {name: value for name, value in settings.items() if value is not None},
    }
    for number, group in enumerate(parser.groups):
        if action in group.arguments:
            argument["group"] = number
    return argument


def declare(parser: Parser, outline: Outline, words: Collection[str]) -> None:
    """Give a parser the texts and the arguments of an outline.

    words: the command line. An internal verb, which has no purpose, is added only if it is there.
    """
    parser.usage = outline["usage"]
    parser.description = outline["description"]
    parser.epilog = outline["epilog"]
    if outline["keeps_lines"]:
        parser.formatter_class = argparse.RawDescriptionHelpFormatter
    groups: list[Group] = []
    for is_exclusive, settings in outline["groups"]:
        if is_exclusive:
            groups.append(parser.add_mutually_exclusive_group(**settings))
        else:
            groups.append(parser.add_section(**settings))
    for argument in outline["arguments"]:
        if "verbs" in argument:
            _declare_verbs(parser, argument, words)
            continue
        container = groups[argument["group"]] if "group" in argument else parser
        action = container.add_argument(*argument["names"], **argument["settings"])
        if action.help == argparse.SUPPRESS:
            action.help = argparse.SUPPRESS  # argparse tests for this very object


def _declare_verbs(parser: Parser, argument: Outline, words: Collection[str]) -> None:
    verbs = parser.add_subparsers(metavar=argument["metavar"], required=True)
    for name, verb in argument["verbs"].items():
        if verb["purpose"]:
            declare(verbs.add_parser(name, help=verb["purpose"]), verb, words)
        elif name in words:
            declare(verbs.add_parser(name), verb, words)
