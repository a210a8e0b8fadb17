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
from mailha.products.cyrus import probe_file
from mailha.products.cyrus.probe_file import DiskFailed


def try_out(directory, mount_point="/", timeout=60):
    return probe_file.try_out(Machine(), str(directory), mount_point=str(mount_point),
                              timeout=timeout)


def fail_fsync(monkeypatch, number):
    def fail(_):
        raise OSError(number, os.strerror(number))
    monkeypatch.setattr(os, "fsync", fail)


def test_a_good_disk_passes_and_stays_as_it_was(tmp_path):
    (tmp_path / "mailboxes.db").write_text("mail")
    (tmp_path / f"{probe_file.PREFIX}{os.uname().nodename}").symlink_to("mailboxes.db")
    # A database is tried in its directory, one that Cyrus has yet to make above it.
    for path in (tmp_path, tmp_path / "mailboxes.db", tmp_path / "data" / "p1"):
        assert try_out(path, tmp_path) == ""
    assert os.listdir(tmp_path) == ["mailboxes.db"]
    assert (tmp_path / "mailboxes.db").read_text() == "mail"


def test_a_disk_with_errors_is_refused_and_a_full_one_is_not(tmp_path, monkeypatch):
    fail_fsync(monkeypatch, errno.EIO)
    with pytest.raises(DiskFailed, match=f"'{tmp_path}': Input/output error"):
        try_out(tmp_path)
    fail_fsync(monkeypatch, errno.ENOSPC)
    assert "No space left" in try_out(tmp_path)


def test_what_the_machine_lacks_is_no_fault_of_the_disk(tmp_path, monkeypatch):
    """A start would ban the node for it."""
    fail_fsync(monkeypatch, errno.EMFILE)
    with pytest.raises(errors.Failed, match="Too many open files") as caught:
        try_out(tmp_path)
    assert not isinstance(caught.value, DiskFailed)


def test_a_disk_that_hangs_is_given_up_in_time(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: signal.pause())
    with pytest.raises(paths.DiskSilent, match=str(tmp_path)):
        try_out(tmp_path, timeout=0.1)
