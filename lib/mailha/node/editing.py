# SPDX-License-Identifier: GPL-2.0-or-later
"""Use mailha.node.editor from Python, and from a shell script."""

from __future__ import annotations

import shlex
import sys
from typing import Callable, Sequence

from mailha.node import editor
from mailha.node.files import failure
from mailha.node.machine import Machine


def edit(machine: Machine, path: str, change: Callable[[str], str], mode: int = 0o644) -> bool:
    """Change a file; see editor.edit(). Raises errors.Failed."""
    try:
        return editor.edit(machine.files.root, path, change, mode)
    except OSError as error:
        raise failure("write", path, error) from None


def rewrite(machine: Machine, path: str, text: str) -> None:
    """Give a file a new text. Raises errors.Failed."""
    edit(machine, path, lambda old: text.removeprefix(editor.BYTE_ORDER_MARK))


def replace_lines(machine: Machine, path: str, is_replaced: Callable[[str], object],
                  lines: Sequence[str], mode: int = 0o644) -> bool:
    """Remove the lines that match, and append new ones. Return True if the file has changed."""
    return edit(machine, path, lambda text: editor.with_lines(text, is_replaced, lines), mode)


def shell_function() -> str:
    """Return the definition of the shell function `edit`, which runs editor.main() on any node."""
    with open(editor.__file__, encoding="utf-8") as source:
        return f'edit() {{ {shlex.join([sys.executable, "-ISc", source.read()])} "$@"; }}\n'
