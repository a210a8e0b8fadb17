# SPDX-License-Identifier: GPL-2.0-or-later
"""Watching for changes, with the kernel's inotify on a temporary directory.

The kernel queues an event before the system call returns, so no test needs to wait.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from mailha.sync.inotify import ANY_DIRECTORY, DirectoryWatcher
from mailha.sync.scanning import EVERYTHING


class WatchedTree:
    """A small file tree in which /etc and one file outside it are watched."""

    def __init__(self, root: Path) -> None:
        self.root = root
        for path in ("/etc/aliases", "/etc/postfix/main.cf", "/etc/secret/key", "/usr/share/s.yml"):
            self.write(path)
        self.watcher = DirectoryWatcher(str(root))
        self.watch()

    def path(self, path: str) -> Path:
        return Path(f"{self.root}{path}")

    def write(self, path: str, text: str = "x") -> None:
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        self.path(path).write_text(text)

    def watch(self) -> None:
        self.watcher.watch(["/etc", "/usr/share/s.yml"], lambda path: path == "/usr/share/s.yml" or
                           path.startswith("/etc") and not path.startswith("/etc/secret"))


@pytest.fixture
def tree(tmp_path: Path):
    created = WatchedTree(tmp_path)
    yield created
    created.watcher.close()


@pytest.mark.parametrize("change, reported", [
    (lambda at: at("/etc/aliases").write_text("2"), {"/etc/aliases"}),
    (lambda at: at("/usr/share/s.yml").write_text("2"), {"/usr/share/s.yml"}),
    (lambda at: os.rename(at("/etc/aliases"), at("/etc/postfix/a")),
     {"/etc/aliases", "/etc/postfix/a"}),
    (lambda at: os.unlink(at("/etc/aliases")), {"/etc/aliases"}),
    (lambda at: os.chmod(at("/etc/aliases"), 0o600), {"/etc/aliases"}),
    (lambda at: os.symlink("aliases", at("/etc/link")), {"/etc/link"}),
    (lambda at: os.link(at("/etc/aliases"), at("/etc/other")), {"/etc/other"}),
    (lambda at: os.chmod(at("/etc/postfix"), 0o700), {"/etc/postfix/", EVERYTHING}),
    (lambda at: os.mkdir(at("/etc/new")), {"/etc/new/", EVERYTHING}),
    (lambda at: os.rename(at("/etc/postfix"), at("/away")), {"/etc/postfix/", EVERYTHING}),
    (lambda at: at("/etc/secret/key").write_text("2"), set()),
    (lambda at: at("/usr/share/other").write_text("2"), set()),
])
def test_file_change_reports_its_path_and_directory_change_all(tree, change, reported) -> None:
    change(tree.path)
    assert tree.watcher.read() == reported
    assert tree.watcher.read() == set()


def test_new_directory_is_watched_after_the_next_comparison(tree: WatchedTree) -> None:
    tree.write("/etc/new/deep/file")
    assert tree.watcher.read() == {"/etc/new/", EVERYTHING}
    tree.watch()
    tree.write("/etc/new/deep/file", "2")
    assert tree.watcher.read() == {"/etc/new/deep/file"}
    # A renamed directory is reported by its new name. One that was moved out is no longer watched.
    os.rename(tree.path("/etc/new"), tree.path("/etc/renamed"))
    os.rename(tree.path("/etc/postfix"), tree.path("/away"))
    tree.watch()
    tree.watcher.read()
    tree.write("/etc/renamed/deep/file", "3")
    tree.write("/away/main.cf", "3")
    assert tree.watcher.read() == {"/etc/renamed/deep/file"}


def test_queue_overflow_reports_everything(tree: WatchedTree) -> None:
    limit = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())
    names = [tree.path(f"/etc/postfix/{number}") for number in range(2)]
    for number in range(limit + 10):
        # Alternate between two names, because the kernel merges equal consecutive events.
        os.close(os.open(names[number % 2], os.O_WRONLY | os.O_CREAT))
    assert {ANY_DIRECTORY, EVERYTHING} <= tree.watcher.read()
