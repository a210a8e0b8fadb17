# SPDX-License-Identifier: GPL-2.0-or-later
"""The parent directories of a backup's paths, which an archive may lack."""

from __future__ import annotations

import errno
import json
import shutil
from pathlib import Path

import pytest
from test_backup_target import public  # noqa: F401
from test_restore import describe, fill, saved, verify  # noqa: F401

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.site.backup.layout import DIRECTORY
from mailha.steps import skeleton
from mailha.tasks.restore.extracted import ExtractedBackup

PATHS = ["/opt/shop/private/data", "/var/lib/private/webmail", "/srv/open/data"]
CLOSED = {"opt/shop/private": 0o750, "var/lib/private": 0o700}


def with_paths(top, modes):
    fill(top, {f"{path[1:]}/file": "" for path in PATHS})
    for name, mode in modes.items():
        (top / name).chmod(mode)
    return top


def closed_after_restore(backup, fresh):
    for name in ("opt", "var/lib"):
        (fresh / name).mkdir(parents=True)
    assert not skeleton.create(Machine(str(fresh)), ExtractedBackup(str(backup)).closed_parents())
    modes = {str(path.relative_to(fresh)): path.stat().st_mode & 0o777 for path in fresh.rglob("*")}
    return {name: mode for name, mode in modes.items() if mode != 0o755}


def test_fresh_machine_gets_the_closed_parents_that_tar_has_lost(saved, tmp_path):  # noqa: F811
    original = Machine(str(with_paths(tmp_path / "old", CLOSED)))
    parents = skeleton.closed_parents(original, PATHS, shared=True)
    describe(with_paths(saved, {}), paths=PATHS, parents=parents)
    assert closed_after_restore(saved, tmp_path / "fresh") == CLOSED


def test_private_files_are_not_restored_below_an_open_parent(saved, tmp_path):  # noqa: F811
    original = Machine(str(with_paths(tmp_path / "old", CLOSED)))
    parents = skeleton.closed_parents(original, PATHS, shared=True)
    describe(with_paths(saved, {}), paths=PATHS, parents=parents)
    fresh = tmp_path / "fresh"
    for name in ("opt", "var/lib"):
        (fresh / name).mkdir(parents=True)
    parent = fresh / "var/lib/private"
    parent.touch()
    with pytest.raises(errors.Failed, match="cannot close '/var/lib/private'"):
        ExtractedBackup(str(saved)).close_parents(Machine(str(fresh)))
    ExtractedBackup(str(saved), ["parents"]).close_parents(Machine(str(fresh)))
    parent.unlink()
    parent.mkdir()
    ExtractedBackup(str(saved)).close_parents(Machine(str(fresh)))
    assert parent.stat().st_mode & 0o777 == 0o700


def test_backup_without_that_record_gives_the_parents_that_it_has(saved, tmp_path):  # noqa: F811
    describe(with_paths(saved, CLOSED), paths=PATHS)
    assert closed_after_restore(saved, tmp_path / "fresh") == CLOSED


def test_umask_of_the_extraction_locks_no_service_out(saved, tmp_path):  # noqa: F811
    implied = ["opt", "opt/shop", "srv", "srv/open", "var", "var/lib", *CLOSED]
    describe(with_paths(saved, dict.fromkeys(implied, 0o700)), paths=PATHS)
    assert closed_after_restore(saved, tmp_path / "fresh") == {}


def test_extracted_backup_that_all_users_can_enter_is_closed(saved, public):  # noqa: F811
    top = shutil.copytree(saved, public / "restore")
    assert ExtractedBackup(str(top)).is_readable_by_all
    ExtractedBackup(str(top)).make_private()
    assert top.stat().st_mode & 0o777 == 0o700
    assert not ExtractedBackup(str(top)).is_readable_by_all


def test_open_backup_on_a_read_only_disk_is_refused(saved, public, monkeypatch):  # noqa: F811
    def read_only(path, mode):
        raise OSError(errno.EROFS, "Read-only file system")

    top = shutil.copytree(saved, public / "mnt/restore")
    with monkeypatch.context() as patch:
        patch.setattr("os.chmod", read_only)
        with pytest.raises(errors.Failed, match="below a directory that only root can enter"):
            ExtractedBackup(str(top)).make_private()
    top.parent.chmod(0o700)
    ExtractedBackup(str(top)).make_private()


def test_copy_by_rsync_without_parents_is_refused_with_the_cause(saved):  # noqa: F811
    Path(f"{saved}{DIRECTORY}").rename(saved / "dumps")
    shutil.rmtree(saved / "var")
    with pytest.raises(errors.Failed, match="rsync without -R"):
        verify(saved)
    assert json.loads((saved / "dumps/description.json").read_text())["paths"]
    Path(f"{saved}{DIRECTORY}").parent.mkdir(parents=True)
    (saved / "dumps").rename(f"{saved}{DIRECTORY}")
    assert verify(saved) == ["mariadb"]
