# SPDX-License-Identifier: GPL-2.0-or-later
"""Convert input for crmsh to the form that "crm configure load" accepts."""

from __future__ import annotations

import re
import shlex
from typing import Sequence

from mailha.common import errors
from mailha.prove.shell import Command

_SESSION_COMMANDS = ("commit", "end", "exit", "quit", "bye", "up", "verify", "configure", "show")
"""Commands in the input of "crm configure < FILE" that configure nothing."""

_SET_STATEMENTS = ("property", "rsc_defaults", "op_defaults")
"""Statements that "load" accepts only once, but a session any number of times; they are merged."""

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
            settings = sets.setdefault(first, {})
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


def from_script(commands: Sequence[Command]) -> str:
    """Return the input that the commands of a script pass to crmsh. Raises errors.Failed."""
    lines = []
    for command in commands:
        words = [word for word in command.resolved_words()[1:] if not word.startswith("-")]
        if command.body:
            lines += [line for line in command.body.splitlines() if line.strip() != "configure"]
        elif words[:1] == ["configure"] and words[1:2] == ["load"]:
            raise errors.Failed(f"line {command.line}: the script loads another file",
                                remedy="specify that file instead")
        elif words[:1] == ["configure"] and words[1:]:
            lines.append(words[1] if len(words) == 2 else shlex.join(words[1:]))
    return "\n".join(lines)
