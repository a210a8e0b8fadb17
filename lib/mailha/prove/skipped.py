# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the lines of a script that look like cluster commands, but that are not read as such."""

from __future__ import annotations

import os
import re

from mailha.common import errors
from mailha.prove.shell import Command

_CHANGE = (
    r"(resource|stonith) (create|update|meta|group|clone|promotable|master|defaults|op|level|"
    r"delete|remove|disable|enable|move|ban|bundle|utilization)|property (set|unset)|"
    r"constraint (location|colocation|order|ticket|delete|remove)|cluster (setup|node)|"
    r"node (attribute|utilization)|"
    r"configure (primitive|group|clone|ms|(co)?location|order|property|(rsc|op)_defaults|"
    r"fencing_topology|delete|load)"
)
"""Matches the words with which pcs and crm change a configuration."""

_ARGUMENTS = re.compile(rf"(?<!\S)({_CHANGE}) +\S")
_CALL = re.compile(rf"(?<![\w-])(pcs|crm)( +-\S+( +[^-\s]\S*)?)* +({_CHANGE}) +\S")
_COMMENTED = re.compile(rf"(?m)^# ?(sudo )?(?={_CALL.pattern})")
_SUBSTITUTED = re.compile(rf"(?m)^[^#\n]*(\$\(|`) *(sudo )?{_CALL.pattern}")
_SOURCED = re.compile(r"(?m)^[ \t]*(?:source|\.) +(\S+)")

_PRINTERS = ("echo", "printf", "logger", "cat", "man", "grep")
_RUNNERS = ("ssh", "sh", "bash", "su", "eval", "runuser")

_CONTINUATION = re.compile(r"op|meta|params|(--|[\u2010-\u2015\u2212])\w.*")
"""Matches a word that can only continue a command."""

_OTHER_TOOLS = {
    "cibadmin": "-C -M -R -D -P --create --modify --replace --delete --delete-all --patch",
    "crm_attribute": "-v -D --update --delete --attr-value",
    "crm_resource": "-p -d -B -M --set-parameter --delete-parameter --ban --move",
    "stonith_admin": "-R -D -r -d --register --deregister --register-level --deregister-level",
}
"""Pacemaker's own tools, with the options that change the configuration."""


def require_harmless(command: Command) -> None:
    """Raise errors.Failed if a command other than pcs and crm may be meant to configure."""
    program, text = os.path.basename(command.words[0]), " ".join(command.words)
    if _CONTINUATION.fullmatch(command.words[0]):
        raise errors.Failed(
            f"line {command.line}: '{command.words[0][:40]}' is not a command",
            remedy="end the previous line with a backslash",
        )
    options = {word.partition("=")[0] for word in command.words}
    is_transient = bool({"reboot", "--lifetime=reboot", "status"}.intersection(command.words))
    if options.intersection(_OTHER_TOOLS.get(program, "").split()) and not is_transient:
        raise errors.Failed(
            f"line {command.line}: cannot interpret the change that {program} makes",
            remedy="use pcs or crm in a copy of the script, or specify the resulting CIB",
        )
    if program in _PRINTERS:
        return
    # A quoted text counts only if it names the program, since it may be a message.
    bare_words = " ".join(word for word in command.words if " " not in word)
    runs_call = program in _RUNNERS and _CALL.search(f"{text} {command.body}")
    feeds_crm = command.body and "crm" in command.words
    if _ARGUMENTS.search(bare_words) or runs_call or feeds_crm:
        start = errors.printable(" ".join(command.resolved_words()[:3])[:40])
        raise errors.Failed(
            f"line {command.line}: '{start} ...' looks like a cluster command, but does not begin "
            "with pcs or crm",
            remedy="remove a prompt or another command in front of it, or correct the name",
        )


def require_no_substitution(text: str) -> None:
    """Raise errors.Failed for a change in $(...), which the reader of scripts does not enter."""
    if match := _SUBSTITUTED.search(text):
        raise errors.Failed(
            f"line {_line_of(match)}: a cluster command is inside a command substitution",
            remedy="put it on a line of its own in a copy of the script",
        )


def _line_of(match: re.Match[str]) -> int:
    return match.string.count("\n", 0, match.start()) + 1


def notes(text: str) -> list[str]:
    """Return notes about other files, and about comments that may be commands after a prompt."""
    result = [f"{name} configures nothing" for name in _SOURCED.findall(text)]
    if lines := [str(_line_of(match)) for match in _COMMENTED.finditer(text)]:
        result.append(f"the commands after '#' are comments (line {', '.join(lines)})")
    return result
