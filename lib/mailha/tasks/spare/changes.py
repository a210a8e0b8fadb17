# SPDX-License-Identifier: GPL-2.0-or-later
"""What has changed during a copy, and the rules with which rsync sends only that."""

from __future__ import annotations

import os
import re
from typing import Collection, Iterable, Mapping, NamedTuple, Sequence

from mailha.common import errors
from mailha.node.commands import ChildResult, describe_exit
from mailha.node.mounts import is_within
from mailha.products.dumps.sqlite import SIDE_FILES
from mailha.sync.selection import ancestors

ANY_FILE = "+! */"
"""Before only_below(), this rule saves time. It adds the files in the parents of the paths."""

LISTING = "--out-format=%i %n"

_VANISHED = re.compile(r"(/\S*/)?find: .*: (No such file or directory|Not a directory)")
"""systemd-run starts find by its whole path, which find then uses as its name."""

Places = Mapping[str, Collection[str]]
"""The paths of each inode."""


class Changes(NamedTuple):
    """The result of a search.

    directories: those whose entries or files have changed.
    sizes: the size of each regular file that has changed.
    """

    directories: set[str]
    places: Places
    sizes: Mapping[str, int]

    @property
    def paths(self) -> set[str]:
        """The files and directories that have changed."""
        return set().union(*self.places.values())

    def moved(self, old_places: Places) -> Places:
        """Return the new places of those inodes that have left all of their old ones."""
        new_places = {}
        for inode, old_paths in old_places.items():
            if inode in self.places and set(self.places[inode]).isdisjoint(old_paths):
                new_places[inode] = self.places[inode]
        return new_places


def search(paths: Sequence[str], since: float) -> list[str]:
    """Return the command that lists what has changed. A link or a rename changes the ctime too."""
    is_new = ["-newerct", f"@{since:.3f}"]
    # Most files are there, and a Maildir's messages are never changed in place.
    read_messages = ["-name", "cur", "-links", "2", "-prune"]
    report = ["-printf", r"%y %D:%i %T@ %s %p\0"]
    return ["find", *paths, "-xdev", *is_new, *report, "-o", *read_messages]


def output_of(result: ChildResult) -> bytes:
    """Return what find has printed. Raises errors.Failed if that may be incomplete.

    A file that vanishes makes find fail too. That is no gap, because its parent has changed.
    """
    messages = os.fsdecode(result.stderr).splitlines()
    faults = [message for message in messages if not _VANISHED.fullmatch(message)]
    is_harmless = result.code == 1 and bool(messages) and not faults
    if result.code != 0 and not is_harmless:
        cause = f": {errors.printable(faults[0])}" if faults else ""
        raise errors.Failed(f"the search for changes {describe_exit(result.code)}{cause}")
    return result.stdout


def parse(output: bytes, skipped: Collection[str] = ()) -> Changes:
    """Return the result of search(), without what is at or below the skipped paths."""
    directories = set()
    places: dict[str, list[str]] = {}
    sizes = {}
    for entry in os.fsdecode(output).split("\0")[:-1]:
        kind, inode, modified, size, path = entry.split(" ", 4)
        if is_within(path, skipped):
            continue
        if kind == "f":
            sizes[path] = int(size)
        if kind == "d":
            directories.add(path)
        else:
            directories.add(os.path.dirname(path))
            inode += f" {modified}"  # a new file often gets the inode of one that was just deleted
        places.setdefault(inode, []).append(path)
    return Changes(directories, places, sizes)


def only_below(paths: Iterable[str]) -> list[str]:
    """Return the rules that lead rsync to some paths, and through all below them.

    As arguments, the parents of these paths could be links of a user by now.
    """
    changed = set(paths)
    tops = set()
    for path in changed:
        has_changed_parent = not changed.isdisjoint(ancestors([path]))
        if not has_changed_parent:
            tops.add(_pattern(path))
    rules = [f"+ {path}/" for path in set(ancestors(tops)) if path]
    rules += [f"+ {path}/***" for path in tops]
    return [*sorted(rules), "- *"]


def only_file(path: str) -> str:
    """Return the rule that adds a file to only_below(), without the other files next to it."""
    return f"+ {_pattern(path)}"


def without_contents(directories: Iterable[str]) -> list[str]:
    """Return the rules with which rsync neither sends nor deletes anything in some directories."""
    return [f"- {_pattern(directory)}/*" for directory in directories]


def hiding(paths: Iterable[str]) -> list[str]:
    """Return the rules with which rsync treats some paths as absent, so --delete deletes them."""
    return [f"H {_pattern(path)}" for path in paths]


def deleting_side_files(directories: Iterable[str] = ()) -> list[str]:
    """Return the rules with which --delete deletes only side files: all, or in some directories."""
    prefixes = [f"{_pattern(directory)}/" for directory in directories]
    if not prefixes:
        prefixes = [""]
    rules = ["P */"]
    for prefix in prefixes:
        rules += [f"R {prefix}*{ending}" for ending in SIDE_FILES]
    return [*rules, "P *"]


def without_indexes() -> list[str]:
    """Return the rules that leave out side files and Dovecot's indexes, but no such folder."""
    side_file_patterns = [f"*{ending}" for ending in SIDE_FILES]
    rules = []
    for pattern in ["dovecot*.index*", *side_file_patterns]:
        rules += [f"+ {pattern}/", f"- {pattern}"]
    return rules


def written_directories(output: bytes) -> tuple[set[str], set[str]]:
    """Return the directories that got a file, and the new ones. output: that of LISTING."""
    changed: set[str] = set()
    created: set[str] = set()
    for kind, name in re.findall(rb"(?m)^([<>h]f|cd)\S* +/*(.*)$", output):
        path = re.sub(rb"\\#([0-3][0-7]{2})", lambda code: bytes([int(code[1], 8)]), name)
        directory = os.path.dirname(f"/{os.fsdecode(path)}")  # that of a directory ends with "/"
        if kind == b"cd":
            created.add(directory)
        else:
            changed.add(directory)
    return changed, created


def _pattern(path: str) -> str:
    return re.sub(r"[*[\\]", "?", path)
