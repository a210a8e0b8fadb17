# SPDX-License-Identifier: GPL-2.0-or-later
"""Reads and writes that bypass the cache. The journey of Kopano runs them on real disks."""

import os

import pytest
from mailha.common import errors
from mailha.steps import blocks
from mailha.steps.blocks import BLOCK_SIZE


@pytest.fixture
def disk(tmp_path, monkeypatch):
    """Return a file that must be opened with O_DIRECT. The flag is dropped: tmpfs may lack it."""
    file, real_open = tmp_path / "disk", os.open

    def open_direct(path, flags, *arguments, **options):
        assert path != str(file) or flags & os.O_DIRECT
        return real_open(path, flags & ~os.O_DIRECT, *arguments, **options)

    file.write_bytes(b"\xff" * 2 * BLOCK_SIZE)
    monkeypatch.setattr(os, "open", open_direct)
    return str(file)


def test_write_test_bypasses_the_cache_without_dd(disk):
    blocks.overwrite_start(None, disk, BLOCK_SIZE, "ab")
    assert blocks.read_block(None, disk) == "ab" + "00" * (BLOCK_SIZE - 1)
    assert blocks.read_block(None, disk, 1) == "ff" * BLOCK_SIZE
    assert blocks.read_speed(None, disk, 1) > 0


def test_missing_disk_is_reported_and_not_created(disk):
    os.remove(disk)
    with pytest.raises(errors.Failed, match="cannot write to .*disk: No such file"):
        blocks.overwrite_start(None, disk, BLOCK_SIZE)
    assert blocks.read_speed(None, disk, 1) is None
