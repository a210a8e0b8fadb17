# SPDX-License-Identifier: GPL-2.0-or-later
"""Convert input for crmsh to the form that "crm configure load" accepts."""

from __future__ import annotations

import re
import shlex
from typing import Sequence

from mailha.common import errors
from mailha.prove.shell import Command, invisible_character

_SESSION_COMMANDS = ("commit", "end", "exit", "quit", "bye", "up", "verify", "configure", "show")
"""Commands in the input of "crm configure < FILE" that configure nothing."""

_SET_STATEMENTS = {"property": "cib-bootstrap-options", "rsc_defaults": "rsc-options",
                   "op_defaults": "op-options"}
"""The statements that fill a set of values, each with the default id of that set.

"load" accepts each id only once, but a session any number of times; so those are merged.
"""

_CHANGE = re.compile(r"(resource|rsc) (stop|ban|move|migrate|(meta|param|utilization) \S+ "
                     r"(set|delete))\b|node (attribute|utilization) \S+ (set|delete)\b")
"""Matches the commands outside "configure" that change the configuration for good."""

_OTHER_LEVELS = ("resource", "rsc", "node", "status", "cluster", "corosync", "cib", "cibstatus",
                 "ra", "options", "history", "maintenance", "report", "sbd", "site", "verify",
                 "help")
"""The first words of the commands of crm, other than "configure"."""

_VALUE_OPTIONS = ("-c", "--cib", "-D", "--display", "-H", "--history", "-o", "--opt")

_OBSOLETE_PROPERTIES = ("default-resource-stickiness", "default-resource-failure-stickiness",
                        "default-migration-threshold", "default-action-timeout",
                        "is-managed-default", "expected-quorum-votes", "notification-agent",
                        "notification-recipient")
"""Options that Pacemaker 2 rejects."""


_STATEMENT_START = re.compile(
    r"^\s*(node|primitive|group|clone|ms|master|bundle|rsc_template|(co|col)?location|order|"
    r"rsc_ticket|property|(rsc|op)_defaults|fencing_topology|tag|alert|user|role|acl_\w+|monitor|"
    r"configure)\b", re.MULTILINE)
"""Matches the beginning of a statement that "crm configure show" prints."""

_COMMENT = re.compile(r"""^[ \t]*#.*|"(?:\\.|[^"\\])*"|'[^']*'|(?P<comment>(?<=[ \t])#(?!\S).*)""",
                      re.MULTILINE)
"""Matches a comment after a command (the group "comment").

Comment lines and quoted text match too, so that a "#" inside them is skipped. "#uname" is an
attribute, not a comment.
"""


def is_configuration(text: str) -> bool:
    """Return True if the text looks like a crmsh configuration."""
    return _STATEMENT_START.search(text) is not None


def require_visible(text: str) -> None:
    """Raise errors.Failed for an invisible character outside of comments and quotes."""
    unquoted = _COMMENT.sub(lambda match: "\n" * match[0].count("\n"), text)
    for number, line in enumerate(unquoted.split("\n"), 1):
        for character in line:
            if not character.isprintable() and character not in "\t\r":
                raise invisible_character(number, character)


def without_comments(text: str) -> str:
    """Return the text of a crmsh file without the comments that follow its commands."""
    return _COMMENT.sub(lambda match: "" if match["comment"] else match[0], text)


def normalize(text: str) -> tuple[str, list[str]]:
    """Return the text in the form that "load" accepts, and notes on the omitted options.

    Raises errors.Failed.
    """
    text = without_comments(text)
    lines: list[str] = []
    sets: dict[str, dict[str, str]] = {}
    dropped = set()
    for line in re.sub(r"\\[ \t]*\n", " ", text).splitlines():
        first, _, rest = line.strip().partition(" ")
        try:
            words = shlex.split(rest, comments=True) if first in _SET_STATEMENTS else []
        except ValueError:
            raise errors.Failed(f"unterminated quote in a '{first}' line") from None
        if words and "rule" not in words:
            settings = sets.setdefault(_heading(first, words), {})
            for word in words:
                name = word.partition("=")[0]
                if name.endswith(":") or name == "$id":
                    continue        # the id of the set
                if name in _OBSOLETE_PROPERTIES and first == "property":
                    dropped.add(name)
                else:
                    settings[name] = word
        elif first not in _SESSION_COMMANDS or rest:
            lines.append(line)
    lines += [f"{name} {shlex.join(words.values())}" for name, words in sets.items() if words]
    return "\n".join(lines) + "\n", [f"{name} is omitted, because Pacemaker 2 rejects it"
                                     for name in sorted(dropped)]


def _heading(statement: str, words: Sequence[str]) -> str:
    """Return a statement with the id of its set. Pacemaker's choice of a value depends on it."""
    name = _SET_STATEMENTS[statement]
    if words[0].startswith("$id=") or words[0].endswith(":") and "=" not in words[0]:
        name = words[0].removeprefix("$id=").removesuffix(":")
    return statement if name == _SET_STATEMENTS[statement] else f"{statement} {name}:"


def _arguments(command: Command) -> list[str]:
    """Return the words after the options of crm itself. A later "-inf:" is a score."""
    words = command.resolved_words()[1:]
    while words and words[0].startswith("-"):
        option = words.pop(0)
        if option.partition("=")[0] in ("-f", "--file") and not command.body:
            raise _other_file(command)
        if option in _VALUE_OPTIONS:
            words = words[1:]
    return [word for word in words if word not in ("--force", "-F")]


def _other_file(command: Command) -> errors.Failed:
    return errors.Failed(f"line {command.line}: the script loads another file",
                         remedy="specify that file instead")


def from_script(commands: Sequence[Command]) -> str:
    """Return the input that the commands of a script pass to crmsh. Raises errors.Failed."""
    lines = []
    for command in commands:
        if command.words[1:] in (["--version"], ["--help"], ["-h"]):
            continue
        words = _arguments(command)
        if words and "configure".startswith(words[0]) and words[0].startswith("con"):
            words[0] = "configure"      # crm accepts an abbreviation
        if command.body:
            lines += [line for line in command.body.splitlines() if line.strip() != "configure"]
        elif words in ([], ["configure"]) or words[:2] == ["configure", "load"]:
            raise _other_file(command)
        elif words[0] == "configure":
            lines.append(words[1] if len(words) == 2 else shlex.join(words[1:]))
        elif words[0] not in _OTHER_LEVELS or _CHANGE.match(" ".join(words)):
            start = " ".join(words[:2])
            raise errors.Failed(f"line {command.line}: cannot interpret 'crm {start}'",
                                remedy="write it as 'crm configure ...' in a copy of the script")
    return "\n".join(lines)
