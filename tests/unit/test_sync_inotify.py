# SPDX-License-Identifier: GPL-2.0-or-later
"""Watching for changes, with the kernel's real inotify on a directory of its own.

An event is in the queue when the system call that made it returns, so nothing here has to wait.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from mailha.sync.inotify import DirectoryWatcher
from mailha.sync.scanning import EVERYTHING


class Scene:
    """A small machine in a directory, of which /etc is watched, and a single file elsewhere."""

    def __init__(self, root: Path) -> None:
        self.root = root
        for path in ("/etc/aliases", "/etc/postfix/main.cf", "/etc/secret/key", "/usr/share/s.yml"):
            self.write(path)
        self.watching = DirectoryWatcher(str(root))
        self.watch()

    def path(self, path: str) -> Path:
        return Path(f"{self.root}{path}")

    def write(self, path: str, text: str = "x") -> None:
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        self.path(path).write_text(text)

    def watch(self) -> None:
        self.watching.watch(["/etc", "/usr/share/s.yml"], lambda path: path == "/usr/share/s.yml" or
                            path.startswith("/etc") and not path.startswith("/etc/secret"))


@pytest.fixture
def scene(tmp_path: Path):
    made = Scene(tmp_path)
    yield made
    made.watching.close()


@pytest.mark.parametrize("change, told", [
    (lambda at: at("/etc/aliases").write_text("2"), {"/etc/aliases"}),
    (lambda at: at("/usr/share/s.yml").write_text("2"), {"/usr/share/s.yml"}),
    (lambda at: os.rename(at("/etc/aliases"), at("/etc/postfix/a")),
     {"/etc/aliases", "/etc/postfix/a"}),
    (lambda at: os.unlink(at("/etc/aliases")), {"/etc/aliases"}),
    (lambda at: os.chmod(at("/etc/aliases"), 0o600), {"/etc/aliases"}),
    (lambda at: os.symlink("aliases", at("/etc/link")), {"/etc/link"}),
    (lambda at: os.link(at("/etc/aliases"), at("/etc/other")), {"/etc/other"}),
    (lambda at: os.chmod(at("/etc/postfix"), 0o700), {EVERYTHING}),
    (lambda at: os.mkdir(at("/etc/new")), {EVERYTHING}),
    (lambda at: os.rename(at("/etc/postfix"), at("/away")), {EVERYTHING}),
    (lambda at: at("/etc/secret/key").write_text("2"), set()),
    (lambda at: at("/usr/share/other").write_text("2"), set()),
])
def test_a_changed_file_is_named_and_of_a_directory_everything(scene, change, told) -> None:
    change(scene.path)
    assert scene.watching.read() == told
    assert scene.watching.read() == set()


def test_a_new_directory_is_watched_from_the_next_comparison_on(scene: Scene) -> None:
    scene.write("/etc/new/deep/file")
    assert scene.watching.read() == {EVERYTHING}
    scene.watch()
    scene.write("/etc/new/deep/file", "2")
    assert scene.watching.read() == {"/etc/new/deep/file"}
    # One that has another name is known by that, and one that has left is not watched any more.
    os.rename(scene.path("/etc/new"), scene.path("/etc/renamed"))
    os.rename(scene.path("/etc/postfix"), scene.path("/away"))
    scene.watch()
    scene.watching.read()
    scene.write("/etc/renamed/deep/file", "3")
    scene.write("/away/main.cf", "3")
    assert scene.watching.read() == {"/etc/renamed/deep/file"}


def test_an_overflow_means_everything(scene: Scene) -> None:
    limit = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())
    names = [scene.path(f"/etc/postfix/{number}") for number in range(2)]
    for number in range(limit + 10):
        # Two names in turn, since equal events behind each other are one.
        os.close(os.open(names[number % 2], os.O_WRONLY | os.O_CREAT))
    assert EVERYTHING in scene.watching.read()
