# SPDX-License-Identifier: GPL-2.0-or-later
"""Record what a power cut would leave of real files, by the rules of fsync(2) and syncfs(2)."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from mailha.sync import safe_paths


class SyncedDisk:
    """The synced state of the files below a directory. Those that exist already count as synced.

    The fsync of a file saves its content, mode and owner; only that of its directory saves its
    name. The test fails at once if a file is renamed before it is synced, because a power cut would
    then leave an empty file in place of the old one.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch, root: Path) -> None:
        self._root = root
        self._files: dict[int, tuple] = {}
        self._directories: dict[Path, dict[str, int]] = {}
        self._real_rename = os.rename
        self._syncfs()
        monkeypatch.setattr(os, "fsync", lambda file: self._save(_path_of(file)))
        monkeypatch.setattr(os, "rename", self._rename)
        monkeypatch.setattr(safe_paths, "_LIBC", SimpleNamespace(syncfs=self._syncfs))

    def is_durable(self, path: Path) -> bool:
        """Return True if a power cut would leave the file as it is now, or as absent."""
        inode = self._directories.get(path.parent.resolve(), {}).get(path.name)
        if not path.exists():
            return inode is None
        return inode == path.stat().st_ino and self._is_synced(path)

    def _is_synced(self, path: Path) -> bool:
        return self._files.get(path.stat().st_ino) == _state(path)

    def _save(self, path: Path) -> None:
        if path.is_dir():
            inodes = {entry.name: entry.lstat().st_ino for entry in path.iterdir()}
            self._directories[path.resolve()] = inodes
        elif path.is_file():
            self._files[path.stat().st_ino] = _state(path)

    def _syncfs(self, descriptor: int = -1) -> int:
        for path in (self._root, *self._root.rglob("*")):
            self._save(path)
        return 0

    def _rename(self, old, new, *, src_dir_fd=None, dst_dir_fd=None) -> None:
        path = Path(old) if src_dir_fd is None else _path_of(src_dir_fd) / old
        if path.is_file() and not self._is_synced(path):
            pytest.fail(f"{new} gets its name before it is on the disk")
        self._real_rename(old, new, src_dir_fd=src_dir_fd, dst_dir_fd=dst_dir_fd)


def _path_of(descriptor: int) -> Path:
    return Path(f"/proc/self/fd/{descriptor}")


def _state(path: Path) -> tuple:
    status = path.stat()
    return path.read_bytes(), status.st_mode, status.st_uid, status.st_gid
