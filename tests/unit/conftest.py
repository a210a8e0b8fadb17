# SPDX-License-Identifier: GPL-2.0-or-later
"""Fixtures that several modules of tests share."""

from __future__ import annotations

import itertools
import os
import shutil
import signal
import tempfile
from pathlib import Path
from typing import Any, Callable, Iterator

import bluemind_node
import pytest
import this_host
from hypothesis import Phase, settings
from kopano_node import Node, prepare

# Every run draws different examples, so a few per run are enough. After a change to a parser, run
# more: MAILHA_EXAMPLES=2000 tests/run unit.
# The target phase is omitted: no test has a target, and the phase takes half of the time.
settings.register_profile("quick", max_examples=int(os.environ.get("MAILHA_EXAMPLES", "10")),
                          deadline=None, database=None,
                          phases=(Phase.explicit, Phase.generate, Phase.shrink))
settings.load_profile("quick")

# A shell's background job ignores SIGINT, and nohup ignores SIGHUP. A child that a test interrupts
# would inherit that, and never end. A handler is not inherited.
for _signal in (signal.SIGINT, signal.SIGHUP):
    if signal.getsignal(_signal) == signal.SIG_IGN:
        signal.signal(_signal, lambda number, frame: None)

_numbers = itertools.count()


@pytest.fixture(autouse=True)
def without_journal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the output of the tasks out of this host's journal."""
    monkeypatch.setattr("mailha.console.journal._send", lambda *_, **__: None)


@pytest.fixture(scope="session")
def tmp_root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the parent of all tmp_path directories."""
    return tmp_path_factory.mktemp("t")


@pytest.fixture
def tmp_path(tmp_root: Path) -> Path:
    """Return a new directory.

    This replaces pytest's fixture, which scans all existing directories for a free name, and
    returns paths that are too long for a socket address.
    """
    path = tmp_root / str(next(_numbers))
    path.mkdir()
    return path


@pytest.fixture(scope="session")
def disk(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return one directory for all Kopano nodes; one per test would cost a second."""
    return tmp_path_factory.mktemp("kopano")


@pytest.fixture
def make_node(disk: Path, monkeypatch: pytest.MonkeyPatch,
              capfd: pytest.CaptureFixture[str]) -> Callable[..., Node]:
    """Return a function that makes a node with Kopano (see kopano_node.Node), one after another."""
    def make(**more: Any) -> Node:
        shutil.rmtree(disk)
        data = disk / "lib" / "kopano"
        data.mkdir(parents=True)
        node = Node(data, capfd, **more)
        prepare(monkeypatch, node)
        return node
    return make


@pytest.fixture
def node(make_node: Callable[..., Node]) -> Node:
    """Return a node with Kopano 8.7 on which nothing runs but the database."""
    return make_node()


@pytest.fixture
def make_bluemind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
                  capfd: pytest.CaptureFixture[str]) -> Callable[..., bluemind_node.Node]:
    """Return a function that makes a node with BlueMind (see bluemind_node.Node)."""
    def make(release: str = "4.9", **more: Any) -> bluemind_node.Node:
        record = tmp_path / "bm-docs"
        shutil.rmtree(record, ignore_errors=True)
        record.mkdir()
        node = bluemind_node.Node(record, capfd, release, **more)
        bluemind_node.prepare(monkeypatch, node)
        return node
    return make


@pytest.fixture
def mailnode(make_bluemind: Callable[..., bluemind_node.Node]) -> bluemind_node.Node:
    """Return a node with BlueMind 4.9 on which nothing runs."""
    return make_bluemind()


@pytest.fixture
def as_root(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the mailha command behave as if root ran it."""
    monkeypatch.setattr("os.geteuid", lambda: 0)


@pytest.fixture
def memory(tmp_path: Path) -> Iterator[Path]:
    """Return a directory on tmpfs, so that tests with many fsync calls do not wait for a disk.

    Its data survives a killed process. Before Linux 6.6, tmpfs has no user extended attributes.
    """
    with tempfile.TemporaryDirectory(dir=this_host.memory_directory() or tmp_path) as directory:
        yield Path(directory)
