# SPDX-License-Identifier: GPL-2.0-or-later
"""What has changed during a copy, and the rules with which rsync sends only that."""

from __future__ import annotations

import os
import re
from typing import Collection, Iterable, Mapping, NamedTuple, Sequence

from mailha.sync.selection import ancestors

SIDE_FILES = ("-wal", "-shm", "-journal")
"""The endings of SQLite's temporary files. One from another moment corrupts its database."""

Places = Mapping[str, Collection[str]]
"""The paths of each inode."""


class Changes(NamedTuple):
    """The result of a search.

    directories: those whose entries or files have changed.
    """

    directories: set[str]
    places: Places

    @property
    def paths(self) -> set[str]:
        """The files and directories that have changed."""
        return set().union(*self.places.values())

    def moved(self, earlier: Places) -> Places:
        """Return the new places of those inodes that have left all of their earlier ones."""
        present = {inode: self.places[inode] for inode in earlier if inode in self.places}
        return {
            inode: paths
            for inode, paths in present.items()
            if set(paths).isdisjoint(earlier[inode])
        }


def search(paths: Sequence[str], since: float) -> list[str]:
    """Return the command that lists what has changed. A link or a rename changes the ctime too."""
    is_new = ["-newerct", f"@{since:.3f}"]
    # Most files are there, and a Maildir's messages are never changed in place.
    read_messages = ["-name", "cur", "-links", "2", "-prune"]
    return ["find", *paths, "-xdev", *is_new, "-printf", r"%y %D:%i %T@ %p\0", "-o", *read_messages]


def parse(output: bytes) -> Changes:
    """Return the result of search()."""
    directories = set()
    places: dict[str, list[str]] = {}
    for entry in os.fsdecode(output).split("\0")[:-1]:
        kind, inode, modified, path = entry.split(" ", 3)
        if kind == "d":
            directories.add(path)
        else:
            directories.add(os.path.dirname(path))
            inode += f" {modified}"  # a new file often gets the inode of one that was just deleted
        places.setdefault(inode, []).append(path)
    return Changes(directories, places)


def only_below(paths: Iterable[str]) -> list[str]:
    """Return the rules that lead rsync to some paths, and through all below them.

    As arguments, the parents of these paths could be links of a user by now.
    """
    changed = set(paths)
    tops = {_pattern(path) for path in changed if changed.isdisjoint(ancestors([path]))}
    rules = [f"+ {path}/" for path in set(ancestors(tops)) if path]
    rules += [f"+ {path}/***" for path in tops]
    # Files match the first rule, which saves time.
    return ["+! */", *sorted(rules), "- *"]


def deleting_side_files(directories: Iterable[str] = ()) -> list[str]:
    """Return the rules with which --delete deletes only side files: all, or in some directories."""
    rules = ["P */"]
    for prefix in [f"{_pattern(directory)}/" for directory in directories] or [""]:
        rules += [f"R {prefix}*{ending}" for ending in SIDE_FILES]
    return [*rules, "P *"]


def without_side_files() -> list[str]:
    """Return the rules that leave out the side files, but no folder with such a name."""
    rules = []
    for ending in SIDE_FILES:
        rules += [f"+ *{ending}/", f"- *{ending}"]
    return rules


def sent_directories(output: bytes) -> set[str]:
    """Return the directories to which rsync has written. output: that of --out-format=/%n."""
    directories = set()
    for line in output.split(b"\n"):
        if line.startswith(b"/"):
            name = b"/" + line.lstrip(b"/")
            path = re.sub(rb"\\#([0-3][0-7]{2})", lambda code: bytes([int(code[1], 8)]), name)
            directories.add(os.path.dirname(os.fsdecode(path)))  # a directory ends with a slash
    return directories


def _pattern(path: str) -> str:
    return re.sub(r"[*[\\]", "?", path)
