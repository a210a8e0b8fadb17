# SPDX-License-Identifier: GPL-2.0-or-later
"""The probe file detects disk faults and leaves nothing behind."""

from __future__ import annotations

import errno
import os
import signal

import pytest

from mailha.common import errors
from mailha.node import paths
from mailha.node.machine import Machine
from mailha.services import data


def probe_write(directory, mount_point="/", timeout=60):
    return data.probe_write(Machine(), str(directory), mount_point=str(mount_point),
                            timeout=timeout)


def fail_fsync(monkeypatch, number):
    def fail(_):
        raise OSError(number, os.strerror(number))
    monkeypatch.setattr(os, "fsync", fail)


def test_good_disk_passes_and_is_unchanged(tmp_path):
    (tmp_path / "mailboxes.db").write_text("mail")
    (tmp_path / f"{data.PROBE_PREFIX}{os.uname().nodename}").symlink_to("mailboxes.db")
    # A file is probed in its directory, and a missing directory in its nearest parent.
    for path in (tmp_path, tmp_path / "mailboxes.db", tmp_path / "data" / "p1"):
        assert probe_write(path, tmp_path) == ""
    assert os.listdir(tmp_path) == ["mailboxes.db"]
    assert (tmp_path / "mailboxes.db").read_text() == "mail"


def test_disk_with_errors_is_refused_but_a_full_one_is_not(tmp_path, monkeypatch):
    fail_fsync(monkeypatch, errno.EIO)
    with pytest.raises(data.DiskFailed, match=f"'{tmp_path}': Input/output error"):
        probe_write(tmp_path)
    fail_fsync(monkeypatch, errno.ENOSPC)
    assert "is full" in probe_write(tmp_path)


def test_lack_of_file_descriptors_is_not_a_disk_fault(tmp_path, monkeypatch):
    """A disk fault at the start would ban the node."""
    fail_fsync(monkeypatch, errno.EMFILE)
    with pytest.raises(errors.Failed, match="Too many open files") as caught:
        probe_write(tmp_path)
    assert not isinstance(caught.value, data.DiskFailed)


def test_hanging_disk_times_out(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: signal.pause())
    with pytest.raises(paths.DiskTimedOut, match=str(tmp_path)):
        probe_write(tmp_path, timeout=0.1)


def test_file_system_without_o_tmpfile_is_probed_with_a_named_file(tmp_path, monkeypatch):
    real_open = os.open

    def open_as_gfs2(path, flags, *arguments, **options):
        if flags & os.O_TMPFILE == os.O_TMPFILE:
            raise OSError(errno.EOPNOTSUPP, "Operation not supported")
        return real_open(path, flags, *arguments, **options)

    monkeypatch.setattr(os, "open", open_as_gfs2)
    assert probe_write(tmp_path) == "" and os.listdir(tmp_path) == []
    fail_fsync(monkeypatch, errno.EROFS)
    with pytest.raises(data.DiskFailed, match="Read-only file system"):
        probe_write(tmp_path)
    assert os.listdir(tmp_path) == []
