# SPDX-License-Identifier: GPL-2.0-or-later
"""What setup sees on the mounted mail disk, before its copy deletes all other files there."""

import os
from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine
from fake_mounts import FakeMounts

from mailha.common import errors
from mailha.tasks.setup.steps import data

DEVICE = "/dev/mapper/mail"


class Disk:
    """The real directory `place`, at which DEVICE is mounted. number: that of DEVICE."""

    def __init__(self, top):
        self.place, self.machine = top, FakeMachine()
        self.number = top.stat().st_dev
        self.mounts = FakeMounts(self.machine)
        self.mounts.add(str(top), DEVICE)

    def names(self):
        return data._list_disk(self.machine, DEVICE, str(self.place), ["/mailha-test/vmail"])


@pytest.fixture
def disk(tmp_path, monkeypatch):
    disk, stat = Disk(tmp_path), os.stat

    def stat_with_device(path, **options):
        return SimpleNamespace(st_rdev=disk.number) if path == DEVICE else stat(path, **options)

    monkeypatch.setattr(os, "stat", stat_with_device)
    return disk


def test_disk_is_empty_only_without_any_file(disk):
    (disk.place / "lost+found").mkdir()
    assert disk.names() == []
    (disk.place / "lost+found/#12").touch()
    (disk.place / ".hidden").mkdir()
    assert disk.names() == [".hidden", "lost+found"]


def other_disk_at_the_mount_point(disk):
    disk.number += 1


def subdirectory_at_the_mount_point(disk):
    disk.mounts.bind(f"{disk.place}/old", str(disk.place))


def other_disk_below(disk):
    disk.mounts.add(f"{disk.place}/var/vmail", "/dev/sdc")


def original_on_the_disk(disk):
    disk.mounts.bind(f"{disk.place}/old", "/mailha-test")


def part_of_the_original_on_the_disk(disk):
    disk.mounts.bind(f"{disk.place}/old", "/mailha-test/vmail/anna")


@pytest.mark.parametrize(
    "situation, reason",
    [
        (other_disk_at_the_mount_point, f"where setup needs {DEVICE}"),
        (subdirectory_at_the_mount_point, f"where setup needs {DEVICE}"),
        (other_disk_below, "/dev/sdc is mounted at"),
        (original_on_the_disk, "cannot be copied there"),
        (part_of_the_original_on_the_disk, "cannot be copied there"),
    ],
)
def test_copy_that_would_delete_other_data_is_refused(disk, situation, reason):
    situation(disk)
    with pytest.raises(errors.Failed, match=reason):
        disk.names()
