# SPDX-License-Identifier: GPL-2.0-or-later
"""The probe file: what it finds, and that it leaves nothing."""

from __future__ import annotations

import errno
import os
import signal

import pytest

from mailha.common import errors
from mailha.node import paths
from mailha.node.machine import Machine
from mailha.services import data


def try_out(directory, mount_point="/", timeout=60):
    return data.probe_write(Machine(), str(directory), mount_point=str(mount_point),
                            timeout=timeout)


def fail_fsync(monkeypatch, number):
    def fail(_):
        raise OSError(number, os.strerror(number))
    monkeypatch.setattr(os, "fsync", fail)


def test_a_good_disk_passes_and_stays_as_it_was(tmp_path):
    (tmp_path / "mailboxes.db").write_text("mail")
    (tmp_path / f"{data.PROBE_PREFIX}{os.uname().nodename}").symlink_to("mailboxes.db")
    # A database is tried in its directory, one that Cyrus has yet to make above it.
    for path in (tmp_path, tmp_path / "mailboxes.db", tmp_path / "data" / "p1"):
        assert try_out(path, tmp_path) == ""
    assert os.listdir(tmp_path) == ["mailboxes.db"]
    assert (tmp_path / "mailboxes.db").read_text() == "mail"


def test_a_disk_with_errors_is_refused_and_a_full_one_is_not(tmp_path, monkeypatch):
    fail_fsync(monkeypatch, errno.EIO)
    with pytest.raises(data.DiskFailed, match=f"'{tmp_path}': Input/output error"):
        try_out(tmp_path)
    fail_fsync(monkeypatch, errno.ENOSPC)
    assert "is full" in try_out(tmp_path)


def test_what_the_machine_lacks_is_no_fault_of_the_disk(tmp_path, monkeypatch):
    """A start would ban the node for it."""
    fail_fsync(monkeypatch, errno.EMFILE)
    with pytest.raises(errors.Failed, match="Too many open files") as caught:
        try_out(tmp_path)
    assert not isinstance(caught.value, data.DiskFailed)


def test_a_disk_that_hangs_is_given_up_in_time(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: signal.pause())
    with pytest.raises(paths.DiskTimedOut, match=str(tmp_path)):
        try_out(tmp_path, timeout=0.1)


def test_file_system_without_o_tmpfile_is_probed_with_a_named_file(tmp_path, monkeypatch):
    real_open = os.open

    def open_as_gfs2(path, flags, *arguments, **options):
        if flags & os.O_TMPFILE == os.O_TMPFILE:
            raise OSError(errno.EOPNOTSUPP, "Operation not supported")
        return real_open(path, flags, *arguments, **options)

    monkeypatch.setattr(os, "open", open_as_gfs2)
    assert try_out(tmp_path) == "" and os.listdir(tmp_path) == []
    fail_fsync(monkeypatch, errno.EROFS)
    with pytest.raises(data.DiskFailed, match="Read-only file system"):
        try_out(tmp_path)
    assert os.listdir(tmp_path) == []
