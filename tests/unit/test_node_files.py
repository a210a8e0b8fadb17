# SPDX-License-Identifier: GPL-2.0-or-later
"""Small files: writes are atomic and leave no temporary file."""

from __future__ import annotations

import errno
import os
import stat
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from synced_disk import SyncedDisk

from mailha.common import errors
from mailha.node.files import Files


def test_mode_is_independent_of_pacemakers_umask(tmp_path: Path) -> None:
    before = os.umask(0o026)
    try:
        Files().write_atomic(str(tmp_path / "x"), b"data", 0o644)
        Files().make_directory(str(tmp_path / "a/b"), 0o755)
    finally:
        os.umask(before)
    assert stat.S_IMODE(os.stat(tmp_path / "x").st_mode) == 0o644
    assert stat.S_IMODE(os.stat(tmp_path / "a/b").st_mode) == 0o755
    assert (tmp_path / "x").read_bytes() == b"data"


@pytest.mark.parametrize("call", ["open", "fsync", "rename", "fchmod"])
@pytest.mark.parametrize("number, remedy", [(errno.ENOSPC, "free space"),
                                            (errno.EROFS, "remount it")])
def test_failed_write_leaves_only_the_old_file(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str, number: int,
        remedy: str) -> None:
    path = tmp_path / "x"
    path.write_bytes(b"old")

    def fail(*_: Any, **__: Any) -> Any:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, call, fail)
    with pytest.raises(errors.Failed) as caught:
        Files().write_atomic(str(path), b"new")
    monkeypatch.undo()
    assert str(path) in str(caught.value) and remedy in str(caught.value)
    assert os.listdir(tmp_path) == ["x"]
    assert path.read_bytes() == b"old"


def test_missing_directory_is_named(tmp_path: Path) -> None:
    with pytest.raises(errors.Failed, match="create its directory"):
        Files().write_atomic(str(tmp_path / "no/x"), b"")


def test_read_reports_missing_unreadable_and_huge_files(tmp_path: Path) -> None:
    files = Files(str(tmp_path))
    (tmp_path / "x").write_bytes(b"12345")
    assert files.read("/x") == b"12345"
    assert files.read("/x", limit=5) == b"12345"
    with pytest.raises(errors.Failed, match="larger than 4 bytes"):
        files.read("/x", limit=4)
    with pytest.raises(FileNotFoundError):
        files.read("/none")
    with pytest.raises(IsADirectoryError):
        files.read("/")
    assert Files().read("/proc/self/mountinfo").count(b"\n") > 0


def test_fifo_in_the_place_of_a_file_does_not_hang(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "x")
    with pytest.raises(OSError, match="FIFO"):
        Files().read(str(tmp_path / "x"))


def test_is_device_distinguishes_devices_from_files(tmp_path: Path) -> None:
    (tmp_path / "x").write_bytes(b"")
    os.symlink("/dev/null", tmp_path / "link")
    results = [Files().is_device(path) for path in (
        "/dev/null", str(tmp_path / "link"), str(tmp_path / "x"), str(tmp_path), "/none")]
    assert results == [True, True, False, False, False]


def test_remove_exists_names_modified(tmp_path: Path) -> None:
    files = Files(str(tmp_path))
    assert files.remove("/x") is False
    assert files.modified("/x") is None
    files.write_atomic("/x", b"")
    os.symlink("nowhere", tmp_path / "link")
    assert files.exists("/x") and files.exists("/link") and not files.exists("/x/below")
    assert (files.modified("/x") or 0) > 0
    assert files.names("/") == ["link", "x"] and files.names("/none") == []
    assert files.remove("/x") is True and files.remove("/link") is True
    with pytest.raises(errors.Failed, match="cannot remove /"):
        files.remove("/")


def test_directory_is_not_made_over_a_file(tmp_path: Path) -> None:
    (tmp_path / "x").write_bytes(b"")
    with pytest.raises(errors.Failed):
        Files(str(tmp_path)).make_directory("/x/y")
    with pytest.raises(errors.Failed, match="a file with that name exists"):
        Files(str(tmp_path)).make_directory("/x")


def test_link_returns_the_target_or_an_empty_string(tmp_path: Path) -> None:
    (tmp_path / "x").write_bytes(b"")
    os.symlink("../somewhere else", tmp_path / "link")
    files = Files(str(tmp_path))
    assert files.link("/link") == "../somewhere else"
    assert [files.link(path) for path in ("/x", "/", "/none", "/x/below")] == [""] * 4
    with pytest.raises(errors.Failed, match="cannot read the link"):
        files.link("/" + "x" * 300)


def test_only_a_block_device_has_a_device_number(tmp_path: Path) -> None:
    (tmp_path / "x").write_bytes(b"")
    assert [Files().block_device(path) for path in (
        "/dev/null", str(tmp_path / "x"), str(tmp_path), "/none")] == [""] * 4
    for name in os.listdir("/dev"):
        info = os.stat(f"/dev/{name}") if os.path.exists(f"/dev/{name}") else None
        if info is not None and stat.S_ISBLK(info.st_mode):
            expected = f"{os.major(info.st_rdev)}:{os.minor(info.st_rdev)}"
            assert Files().block_device(f"/dev/{name}") == expected


HOLD = "import fcntl, sys; file = open(sys.argv[1], 'w'); fcntl.lockf(file, 2); print(); input()"


def test_a_lock_is_seen_while_another_process_holds_it(tmp_path: Path) -> None:
    files, path = Files(str(tmp_path)), tmp_path / "lock"
    assert not files.is_locked("/lock")
    path.touch()
    with subprocess.Popen([sys.executable, "-ISc", HOLD, str(path)], stdin=subprocess.PIPE,
                          stdout=subprocess.PIPE) as other:
        assert other.stdout is not None and other.stdout.read(1) == b"\n"
        assert files.is_locked("/lock")
        other.communicate(b"\n")
    assert not files.is_locked("/lock")


TRY = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'w'), fcntl.LOCK_EX | fcntl.LOCK_NB)"


def test_holder_sees_its_own_lock_and_keeps_it(tmp_path):
    files = Files(str(tmp_path))
    with files.lock("/lock"):
        assert files.is_locked("/lock")
        other = [sys.executable, "-ISc", TRY, tmp_path / "lock"]
        assert b"BlockingIOError" in subprocess.run(other, capture_output=True).stderr
    assert not files.is_locked("/lock")


def test_written_file_survives_a_power_cut(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    disk = SyncedDisk(monkeypatch, tmp_path)
    for data in (b"first", b"second"):
        Files().write_atomic(str(tmp_path / "x"), data)
        assert (tmp_path / "x").read_bytes() == data and disk.is_durable(tmp_path / "x")


def test_write_keeps_the_label_and_replaces_a_leftover(tmp_path: Path,
                                                       monkeypatch: pytest.MonkeyPatch) -> None:
    labelled = []
    monkeypatch.setattr("mailha.node.labels.copy", lambda source, target: labelled.append(source))
    (tmp_path / f".x.{os.getpid()}.new").write_text("from before a power cut")
    Files().write_atomic(str(tmp_path / "x"), b"data")
    assert os.listdir(tmp_path) == ["x"] and labelled == [str(tmp_path / "x")]
