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

FILE = os.path.join(os.path.dirname(os.path.dirname(__file__)), "metadata", "commands.json")

Outline = Dict[str, Any]


def read(module: str) -> Outline:
    """Return the outline of the subcommand that a module implements."""
    with open(FILE, encoding="utf-8") as file:
        outline: Outline = json.load(file)[module]
    return outline


def describe(parser: argparse.ArgumentParser) -> Outline:
    """Return the outline of a parser."""
    arguments = []
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            arguments.append(_describe_verbs(action))
        elif action.dest != "help":
            arguments.append(_describe_argument(parser, action))
    return {
        "usage": parser.usage,
        "description": parser.description,
        "epilog": parser.epilog,
        "keeps_lines": parser.formatter_class is argparse.RawDescriptionHelpFormatter,
        "arguments": arguments,
    }


def _describe_verbs(action: argparse._SubParsersAction[Any]) -> Outline:
    purposes = {choice.dest: choice.help for choice in action._choices_actions}
    verbs = {}
    for name, parser in action.choices.items():
        verbs[name] = {"purpose": purposes.get(name), **describe(parser)}
    return {"metavar": action.metavar, "verbs": verbs}


def _describe_argument(parser: argparse.ArgumentParser, action: argparse.Action) -> Outline:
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
    for number, alternatives in enumerate(parser._mutually_exclusive_groups):
        if action in alternatives._group_actions:
            argument["alternatives"] = [number, alternatives.required]
    for section in parser._action_groups[2:]:  # the first two are argparse's own
        if action in section._group_actions:
            argument["section"] = [section.title, section.description]
    return argument


def declare(parser: argparse.ArgumentParser, outline: Outline, words: Collection[str]) -> None:
    """Give a parser the texts and the arguments of an outline.

    words: the command line. An internal verb, which has no purpose, is added only if it is there.
    """
    parser.usage = outline["usage"]
    parser.description = outline["description"]
    parser.epilog = outline["epilog"]
    if outline["keeps_lines"]:
        parser.formatter_class = argparse.RawDescriptionHelpFormatter
    groups: dict[object, argparse._ArgumentGroup] = {}
    for argument in outline["arguments"]:
        container: argparse._ActionsContainer = parser
        if "verbs" in argument:
            _declare_verbs(parser, argument, words)
            continue
        if "alternatives" in argument:
            number, is_required = argument["alternatives"]
            if number not in groups:
                groups[number] = parser.add_mutually_exclusive_group(required=is_required)
            container = groups[number]
        elif "section" in argument:
            title, description = argument["section"]
            if title not in groups:
                groups[title] = parser.add_argument_group(title, description)
            container = groups[title]
        action = container.add_argument(*argument["names"], **argument["settings"])
        if action.help == argparse.SUPPRESS:
            action.help = argparse.SUPPRESS  # argparse tests for this very object


def _declare_verbs(
    parser: argparse.ArgumentParser, argument: Outline, words: Collection[str]
) -> None:
    verbs = parser.add_subparsers(metavar=argument["metavar"], required=True)
    for name, verb in argument["verbs"].items():
        if verb["purpose"]:
            declare(verbs.add_parser(name, help=verb["purpose"]), verb, words)
        elif name in words:
            declare(verbs.add_parser(name), verb, words)
