# SPDX-License-Identifier: GPL-2.0-or-later
"""The parser of a command line. Tab completion uses this, so it imports nothing of mailha."""

from __future__ import annotations

import argparse
from typing import Any, Callable, Mapping, NamedTuple, NoReturn, Sequence


class UsageError(Exception):
    """The command line is invalid."""


class Group(NamedTuple):
    """Arguments that exclude each other, or that have a section of their own in the help.

    settings: those of add_mutually_exclusive_group(), or of add_argument_group().
    """

    declare: Callable[..., argparse.Action]
    is_exclusive: bool
    settings: dict[str, Any]
    parser: Parser
    arguments: list[argparse.Action]

    def add_argument(self, *names: str, **settings: Any) -> argparse.Action:
        """Add an argument, and record it."""
        action = self.declare(*names, **settings)
        self.arguments.append(action)
        self.parser.arguments.append(action)
        return action


class Verbs:
    """The subcommands of mailha, or the verbs of a subcommand.

    purposes: the line in the help for each name; None for an internal verb.
    """

    def __init__(self, action: Any) -> None:
        self.action = action
        self.purposes: dict[str, str | None] = {}

    def add_parser(self, name: str, **settings: Any) -> Parser:
        """Add a verb, record it, and return its parser."""
        self.purposes[name] = settings.get("help")
        parser: Parser = self.action.add_parser(name, **settings)
        return parser


class Parser(argparse.ArgumentParser):
    """A parser that reports an error in one line, and accepts no abbreviated options.

    It records what is declared, because argparse has no public way to list that.
    """

    def __init__(self, **settings: Any) -> None:
        self.arguments: list[argparse.Action] = []
        self.groups: list[Group] = []
        self.verbs: Verbs | None = None
        super().__init__(allow_abbrev=False, **settings)
        self.color = False  # on since Python 3.14; Terminal would print the codes as text

    @property
    def subparsers_by_name(self) -> Mapping[str, Parser]:
        """The parsers of the subcommands, or of the verbs of a subcommand, by name."""
        parsers: Mapping[str, Parser] = self.verbs.action.choices if self.verbs else {}
        return parsers

    def add_argument(self, *names: Any, **settings: Any) -> argparse.Action:
        """Add an argument, and record it."""
        action = super().add_argument(*names, **settings)
        self.arguments.append(action)
        return action

    def add_mutually_exclusive_group(self, **settings: Any) -> Any:
        """Return a Group of arguments that exclude each other."""
        group = super().add_mutually_exclusive_group(**settings)
        self.groups.append(Group(group.add_argument, True, settings, self, []))
        return self.groups[-1]

    def add_section(self, title: str, description: str) -> Group:
        """Return a Group with its own section in the help. add_argument_group() records nothing."""
        group = self.add_argument_group(title, description)
        settings = {"title": title, "description": description}
        self.groups.append(Group(group.add_argument, False, settings, self, []))
        return self.groups[-1]

    def add_subparsers(self, **settings: Any) -> Any:
        """Return the Verbs, to which the caller adds parsers."""
        self.verbs = Verbs(super().add_subparsers(**settings))
        self.arguments.append(self.verbs.action)
        return self.verbs

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Parse the arguments, and report unknown ones at once.

        argparse would leave that to the top-level parser, so the error would refer to 'mailha
        --help' and not to the help of the subcommand.
        """
        options, unknown = super().parse_known_args(args, namespace)
        if unknown:
            self.error(f"unrecognized arguments: {' '.join(unknown)}")
        if getattr(options, "dry_run", False):
            for action in self.arguments:  # an internal option has no dry run
                if action.help == argparse.SUPPRESS and getattr(options, action.dest, None) is True:
                    self.error(f"--dry-run and {action.option_strings[0]} cannot be combined")
        return options, unknown

    def error(self, message: str) -> NoReturn:
        """Raise UsageError."""
        raise UsageError(f"{' '.join(message.split())}; see '{self.prog} --help'")


def remainder(words: Sequence[str]) -> list[str]:
    """Return the value of an argument with nargs=REMAINDER, without the "--" before it."""
    return list(words[1:] if words and words[0] == "--" else words)
