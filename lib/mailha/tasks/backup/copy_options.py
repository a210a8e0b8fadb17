# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether the options of rsync or cp make a copy that `mailha restore` can use."""

from __future__ import annotations

import re
import shlex
from typing import Sequence

from mailha.site.backup.programs import PATHS, BackupCommand

_COPY_COMMANDS = {
    "rsync": "rsync -aHAXR --no-inc-recursive --numeric-ids",
    "cp": "cd / && cp -a --parents",
}  # cp 9.1 fails in any other directory

_COPY_OPTIONS = {
    "rsync": {
        "a": "rog",
        "archive": "rog",
        "relative": "R",
        "recursive": "r",
        "owner": "o",
        "group": "g",
    },
    "cp": {
        "a": "rog",
        "archive": "rog",
        "parents": "R",
        "recursive": "r",
        "R": "r",
        "p": "og",
        "preserve": "og",
        "target-directory": "t",
    },
}
"""The options that shape a copy, each with rsync's letters for what it does."""


def fault(call: BackupCommand) -> str:
    """Return why `mailha restore` could not use the copy; "" if it could, or if that is unknown."""
    has_unknown_word = any(word.startswith("$") and word != PATHS for word in call.arguments[:-1])
    if not call.copies_paths or has_unknown_word:
        return ""
    letters = _option_letters(call.program, call.arguments)
    has_target_option = call.program == "cp" and "t" in letters
    if call.arguments[-1] == PATHS and not has_target_option:
        return "would take the last of the site's paths for its target"
    if "R" not in letters:
        return "would drop the leading directories of the paths"
    if not letters.issuperset("rog"):
        return "would not copy all files with their owners"
    return ""


def remedy(call: BackupCommand) -> str:
    """Return the remedy for a bad copy. It repeats no other argument, which may be a secret."""
    operands = [word for word in call.arguments if word != PATHS and not word.startswith("-")]
    names = [*call.targets(), *call.locations(), *operands[-1:]]
    target = names[0] if names and "$" not in names[0] else "DIRECTORY"
    script = f'{_COPY_COMMANDS[call.program]} "{PATHS}" {shlex.quote(target)}'
    stop = "--stop " if call.program == "cp" else ""
    command = f"mailha backup {stop}-- sh -c {shlex.quote(script)} sh"
    return f"use this, with your other options: {command}"


def _option_letters(program: str, arguments: Sequence[str]) -> set[str]:
    """Return what the options of a copy leave turned on; see _COPY_OPTIONS."""
    table = _COPY_OPTIONS[program]
    letters: set[str] = set()
    # A variable of a script may hold several options.
    for word in " ".join(word for word in arguments if word.startswith("-")).split():
        name = word.lstrip("-").partition("=")[0]
        if word.startswith("--no-") and program == "rsync":
            name = name.removeprefix("no-")
            letters.difference_update(table.get(name, [name]))
        elif word.startswith("--") and name:  # cp accepts an abbreviation
            letters.update(*(table[option] for option in table if option.startswith(name)))
        elif word.startswith("-"):  # a value may follow one of these letters
            for letter in re.split(r"[eBfMT]" if program == "rsync" else r"(?<=[St])", name)[0]:
                letters.update(table.get(letter, letter))
    return letters
