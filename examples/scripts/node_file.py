# SPDX-License-Identifier: GPL-2.0-or-later
"""One file of a node, as the cluster needs it."""

from __future__ import annotations

import os
import shutil
import stat
from dataclasses import dataclass
from pathlib import Path

from common import EXAMPLES, read

ORIGINAL_SUFFIX = ".before-mailha"
"""config-sync does not copy such a file, and no program takes it for its configuration."""


@dataclass
class NodeFile:
    """A file and its new text.

    mode, group: for a file with a secret. Any other file keeps its owner and mode.
    is_shown: the changed lines may appear on the screen.
    then: the command that makes the file take effect.
    """

    path: Path
    text: str
    mode: int | None = None
    group: str = "root"
    is_shown: bool = True
    then: tuple[str, ...] = ()

    def is_applied(self) -> bool:
        """Return True if the node has this text."""
        return self.path.exists() and read(self.path) == self.text

    def write(self) -> None:
        """Replace the file in one step. Its first version stays next to it."""
        path = self.path.resolve()
        path.parent.mkdir(parents=True, exist_ok=True)
        new = path.with_name(f".{path.name}.new")
        new.unlink(missing_ok=True)
        with open(new, "xb", opener=_open_private) as file:
            file.write(self.text.encode("utf-8", "surrogateescape"))
            file.flush()
            os.fsync(file.fileno())
        if self.mode is not None:
            shutil.chown(new, "root", self.group)
            new.chmod(self.mode)
        elif path.exists():
            old = path.stat()
            os.chown(new, old.st_uid, old.st_gid)
            new.chmod(stat.S_IMODE(old.st_mode))
        else:
            new.chmod(0o644)
        original = path.with_name(path.name + ORIGINAL_SUFFIX)
        if path.exists() and not original.exists():
            os.link(path, original)
        new.replace(path)


def example(name: str) -> str:
    """Return the text of a file of the examples."""
    return (EXAMPLES / name).read_text("utf-8", "surrogateescape")


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)
