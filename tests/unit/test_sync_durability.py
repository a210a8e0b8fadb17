# SPDX-License-Identifier: GPL-2.0-or-later
"""What config-sync has written survives a power cut, and no file is ever half written."""

from __future__ import annotations

import ctypes
import errno
import os
from types import SimpleNamespace

import pytest
from sync_node import RESOURCE, SyncNode, replicate
from synced_disk import SyncedDisk

from mailha.common import errors
from mailha.sync import generation, kept, restoring, safe_paths, ssh_keys
from mailha.sync.manifest import Manifest


@pytest.fixture
def bob(memory):
    return SyncNode(memory / "bob")


def failing(number):
    def fail(*_, **__):
        raise OSError(number, os.strerror(number))

    return fail


def test_received_changes_are_on_the_disk_before_they_are_recorded(bob, memory, monkeypatch):
    alice = SyncNode(memory / "alice")
    alice.write("/etc/aliases", "old")
    alice.write("/etc/virtual", "old")
    replicate(alice, bob)
    disk, agree, durable = SyncedDisk(monkeypatch, bob.root), Manifest.agree, []

    def record(*arguments, **named):
        durable.append(all(map(disk.is_durable, map(bob.path, ["/etc/aliases", "/etc/virtual"]))))
        agree(*arguments, **named)

    monkeypatch.setattr(Manifest, "agree", record)
    alice.write("/etc/aliases", "changed")
    replicate(alice, bob)
    alice.path("/etc/virtual").unlink()
    replicate(alice, bob)
    assert bob.read("/etc/aliases") == "changed" and not bob.path("/etc/virtual").exists()
    assert durable == [True, True]


def test_failed_sync_is_an_error(bob, monkeypatch):
    monkeypatch.setattr(safe_paths, "_LIBC", SimpleNamespace(syncfs=lambda descriptor: -1))
    ctypes.set_errno(errno.EIO)  # an earlier test may have left ENOENT
    with pytest.raises(OSError):
        safe_paths.sync_to_disk(str(bob.root), ["/etc/hosts"])


def test_each_file_system_is_synced_once(monkeypatch):
    devices = []

    def syncfs(descriptor):
        devices.append(os.fstat(descriptor).st_dev)
        return 0

    monkeypatch.setattr(safe_paths, "_LIBC", SimpleNamespace(syncfs=syncfs))
    safe_paths.sync_to_disk("", ["/etc/a", "/etc/b", "/etc/deleted/a", "/proc/a", "/proc/1/a"])
    assert devices == [os.stat("/etc").st_dev, os.stat("/proc").st_dev]


def test_restored_file_survives_a_power_cut(bob, monkeypatch):
    bob.write("/etc/aliases", "new")
    bob.write("/copy", "old")
    disk = SyncedDisk(monkeypatch, bob.root)
    previous = restoring.restore(bob.machine, bob.places, str(bob.path("/copy")), "/etc/aliases")
    assert bob.read("/etc/aliases") == "old" and disk.is_durable(bob.path("/etc/aliases"))
    assert bob.read(previous) == "new"


def test_copy_kept_on_another_disk_survives_a_power_cut(bob, monkeypatch):
    bob.write("/etc/aliases", "old")
    disk = SyncedDisk(monkeypatch, bob.root)
    monkeypatch.setattr(os, "link", failing(errno.EXDEV))
    copy = kept.KeptCopies(bob.machine, bob.places).keep("/etc/aliases", kept.REPLACED)
    assert bob.read(copy) == "old" and disk.is_durable(bob.path(copy))


@pytest.mark.parametrize("is_full", [False, True])
def test_power_cut_does_not_turn_the_generation_back(bob, monkeypatch, is_full):
    monkeypatch.setattr(bob.machine.children, "bounded", lambda function, timeout: function())
    disk = SyncedDisk(monkeypatch, bob.root)
    assert generation.increment_in_file(bob.machine, "/", RESOURCE, "bob", 1, 60) == 1
    if is_full:
        monkeypatch.setattr(generation, "write_atomic", failing(errno.ENOSPC))
    assert generation.increment_in_file(bob.machine, "/", RESOURCE, "bob", 1, 60) == 2
    assert disk.is_durable(bob.path(f"{generation.NAME}-{RESOURCE}"))


def test_authorized_keys_survive_a_power_cut(bob, monkeypatch):
    keys = bob.path(f"/etc/{ssh_keys.NAME}")
    disk = SyncedDisk(monkeypatch, bob.root)
    with safe_paths.parent(str(bob.root), f"/etc/{ssh_keys.NAME}") as (directory, _):
        ssh_keys._write_keys(directory, ssh_keys.Home("/", os.getuid(), os.getgid()), "key\n")
    assert keys.read_text() == "key\n" and disk.is_durable(keys)


@pytest.mark.parametrize("call", ["link", "rename"])
def test_failed_restore_is_reported_and_changes_nothing(bob, monkeypatch, call):
    bob.write("/etc/aliases", "new")
    bob.write("/copy", "old")
    monkeypatch.setattr(os, call, failing(errno.EIO))
    with pytest.raises(errors.Failed):
        restoring.restore(bob.machine, bob.places, str(bob.path("/copy")), "/etc/aliases")
    assert bob.read("/etc/aliases") == "new"


def test_generation_is_not_overwritten_on_a_failing_disk(bob, monkeypatch):
    generation.increment_in_file(bob.machine, "/", RESOURCE, "bob", 1, 60)
    monkeypatch.setattr(generation, "write_atomic", failing(errno.EIO))
    with pytest.raises(errors.Failed, match="cannot increment the generation"):
        generation.increment_in_file(bob.machine, "/", RESOURCE, "bob", 1, 60)
