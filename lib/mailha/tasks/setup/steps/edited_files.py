# SPDX-License-Identifier: GPL-2.0-or-later
"""Back up and restore the files that the scripts of mailha.products.programs edit.

A service's user may own the directory, as with /etc/redis, so a copy never goes through its link.
"""

from __future__ import annotations

import filecmp
import glob
import os
import shutil
import stat
from contextlib import contextmanager, suppress
from typing import Iterator, Sequence

from mailha.node import editing, editor, labels
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import TIMEOUT, Node
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.steps.state import REPLACED
from mailha.sync import safe_paths

LIST = f"{REPLACED}/list"
"""The paths, one on each line. One without a copy in REPLACED did not exist."""

FileState = tuple[str, str, int, int, int, str]
"""A path, the target if it is a link, and its uid, gid, mode and SELinux label."""


@remote
def save(machine: Machine, patterns: Sequence[str]) -> None:
    """Copy the files to REPLACED, for a rollback."""
    shutil.rmtree(REPLACED, ignore_errors=True)
    machine.files.make_directory(REPLACED, 0o700)
    paths = _with_targets(patterns)
    for path in filter(os.path.lexists, paths):
        machine.files.make_directory(os.path.dirname(REPLACED + path), 0o700)
        _copy(path, REPLACED + path)
    # The list comes last, so that restore() never uses an incomplete backup.
    machine.files.write_atomic(LIST, os.fsencode(editor.join(paths)))


@remote
def restore(machine: Machine) -> None:
    """Bring back the files as save() has found them."""
    for path in _saved(machine):
        if os.path.lexists(REPLACED + path):
            _copy(REPLACED + path, path)
        else:
            machine.files.remove(path)
    _forget(machine)


@remote
def keep(machine: Machine) -> None:
    """Put the saved copy of each changed file next to it."""
    for path in _saved(machine):
        copy = REPLACED + path
        if _may_have_backup(copy) \
                and not (os.path.exists(path) and filecmp.cmp(copy, path, shallow=False)):
            _copy(copy, path + BACKUP_SUFFIX)
    _forget(machine)


@remote
def back_up(machine: Machine, patterns: Sequence[str]) -> None:
    """Put a copy next to each file that has none."""
    for path in _with_targets(patterns):
        if _may_have_backup(path) and not os.path.lexists(path + BACKUP_SUFFIX):
            _copy(path, path + BACKUP_SUFFIX)


@contextmanager
def preserved(node: Node, patterns: Sequence[str]) -> Iterator[None]:
    """Make `postconf -e` as careful as the editor.

    It joins a new setting to a last line without a newline, and replaces a link with a file.
    """
    states = node.call(_prepare, patterns=patterns)
    try:
        yield
    finally:
        node.call(_restore_states, states=states)


@remote
def _prepare(machine: Machine, patterns: Sequence[str]) -> list[FileState]:
    states = []
    for path in filter(os.path.exists, _with_targets(patterns)):
        if path.endswith(".cf") and not machine.files.read(path).endswith(b"\n"):
            editing.edit(machine, path, lambda text: f"{text}\n")
        status = os.lstat(path)
        states.append((path, machine.files.link(path), status.st_uid, status.st_gid,
                       stat.S_IMODE(status.st_mode), labels.read(path)))
    return states


@remote
def _restore_states(machine: Machine, states: Sequence[FileState]) -> None:
    for path, link, uid, gid, mode, label in states:
        with _parent(path) as (directory, name):
            status = os.lstat(name, dir_fd=directory)
            if not stat.S_ISREG(status.st_mode) or status.st_uid != 0:
                continue
            with open(os.open(name, os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory), "rb") as file:
                if link:
                    editing.rewrite(machine, os.path.join(os.path.dirname(path), link),
                                    os.fsdecode(file.read()))
                    temporary = safe_paths.temporary_name()
                    os.symlink(link, temporary, dir_fd=directory)
                    labels.write(f"/proc/self/fd/{directory}/{temporary}", label)
                    os.rename(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)
                elif (status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode),
                      labels.read(file.fileno())) != (uid, gid, mode, label):
                    labels.write(file.fileno(), label)
                    os.fchown(file.fileno(), uid, gid)
                    os.fchmod(file.fileno(), mode)


def _with_targets(patterns: Sequence[str]) -> list[str]:
    """Return the files that match or may be created, and the targets of the links among them."""
    paths = []
    for pattern in patterns:
        paths += sorted(glob.glob(pattern)) or [pattern]
    for path in [path for path in paths if os.path.islink(path)]:
        # The editor reports a link that it must not follow.
        with suppress(OSError), editor.locate("", path, links_of_root=True) as (directory, name):
            paths.append(os.path.join(os.readlink(f"/proc/self/fd/{directory}"), name))
    return [path for path in dict.fromkeys(paths) if "\n" not in path]


def _may_have_backup(path: str) -> bool:
    """Return True for a file outside *.d directories, where a program would read the copy."""
    return ".d/" not in path and os.path.isfile(path) and not os.path.islink(path)


def _saved(machine: Machine) -> list[str]:
    return editor.split(os.fsdecode(machine.files.read(LIST))) if machine.files.exists(LIST) else []


def _forget(machine: Machine) -> None:
    # The list goes first: with a part of the copies, restore() would delete the other files.
    if machine.files.remove(LIST):
        machine.children.run(["sync"], timeout=TIMEOUT)
    shutil.rmtree(REPLACED, ignore_errors=True)


def _copy(source: str, target: str) -> None:
    """Replace a path with a copy of a file or a link, and flush it to the disk."""
    with _parent(source) as (origin, original), _parent(target) as (directory, name):
        safe_paths.replace(f"/proc/self/fd/{origin}/{original}", directory, name)


@contextmanager
def _parent(path: str) -> Iterator[tuple[int, str]]:
    parent, name = os.path.split(path)
    try:
        with editor.locate("", f"{parent}/", links_of_root=True) as (directory, _):
            yield directory, name
    except OSError as error:
        raise failure("copy", path, error) from None
