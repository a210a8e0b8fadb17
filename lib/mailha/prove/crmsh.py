# SPDX-License-Identifier: GPL-2.0-or-later
"""What people give to crmsh, as "crm configure load" takes it."""

from __future__ import annotations

import re
import shlex
from typing import Sequence

from mailha.common import errors
from mailha.prove.shell import Command

_WORDS_OF_A_SESSION = ("commit", "end", "exit", "quit", "bye", "up", "verify", "configure", "show")
"""Lines for "crm configure < FILE" that describe nothing."""

_SETS = ("property", "rsc_defaults", "op_defaults")
"""What a file may have once, and a session as often as one likes."""

_DROPPED = ("default-resource-stickiness", "default-resource-failure-stickiness",
            "default-migration-threshold", "default-action-timeout", "is-managed-default",
            "expected-quorum-votes", "notification-agent", "notification-recipient")
"""Options that Pacemaker 2 refuses."""


_ELEMENTS = re.compile(
    r"^\s*(node|primitive|group|clone|ms|master|bundle|rsc_template|(co|col)?location|order|"
    r"rsc_ticket|property|(rsc|op)_defaults|fencing_topology|tag|alert|user|role|acl_\w+|monitor|"
    r"configure)\b", re.MULTILINE)
"""Begins what "crm configure show" prints."""

_COMMENT = re.compile(r"""^[ \t]*#.*|"(?:\\.|[^"\\])*"|'[^']*'|(?P<comment>(?<=[ \t])#(?!\S).*)""",
                      re.MULTILINE)
"""A comment after a command, and what may hold a "#" that begins none. "#uname" is an attribute."""


def is_configuration(text: str) -> bool:
    """Tell whether a text may be a configuration for crmsh."""
    return _ELEMENTS.search(text) is not None


def without_comments(text: str) -> str:
    """Return a file for crmsh without the comments after its commands."""
    return _COMMENT.sub(lambda match: "" if match["comment"] else match[0], text)


def tidied(text: str) -> tuple[str, list[str]]:
    """Return a file for crmsh as "load" takes it, and what is left out of it.

    Raises errors.Failed.
    """
    text = without_comments(text)
    lines: list[str] = []
    sets: dict[str, dict[str, str]] = {}
    dropped = set()
    for line in re.sub(r"\\[ \t]*\n", " ", text).splitlines():
        first, _, rest = line.strip().partition(" ")
        try:
            words = shlex.split(rest, comments=True) if first in _SETS else []
        except ValueError:
            raise errors.Failed(f"a quotation mark has no end in a line with '{first}'") from None
        if words and "rule" not in words:
            found = sets.setdefault(first, {})
            for word in words:
                name = word.partition("=")[0]
                if name.endswith(":") or name == "$id":
                    continue        # the set's own name
                if name in _DROPPED and first == "property":
                    dropped.add(name)
                else:
                    found[name] = word
        elif first not in _WORDS_OF_A_SESSION or rest:
            lines.append(line)
    lines += [f"{name} {shlex.join(words.values())}" for name, words in sets.items() if words]
    return "\n".join(lines) + "\n", [f"{name} is left out, as Pacemaker 2 refuses it"
                                     for name in sorted(dropped)]


def of_script(commands: Sequence[Command]) -> str:
    """Return what the commands of a script give to crmsh. Raises errors.Failed."""
    lines = []
    for command in commands:
        words = [word for word in command.known()[1:] if not word.startswith("-")]
        if command.body:
            lines += [line for line in command.body.splitlines() if line.strip() != "configure"]
        elif words[:1] == ["configure"] and words[1:2] == ["load"]:
            raise errors.Failed(f"line {command.line}: another file is loaded",
                                remedy="name that one")
        elif words[:1] == ["configure"] and words[1:]:
            lines.append(words[1] if len(words) == 2 else shlex.join(words[1:]))
    return "\n".join(lines)
