# SPDX-License-Identifier: GPL-2.0-or-later
"""A rollback of setup brings back each configuration file that setup has edited."""

import os
import shutil

import pytest
from test_restore import fill, tree

from mailha.node.machine import Machine
from mailha.tasks.setup.steps import edited_files

FILES = {"main.cf": "biff = no\n", "conf.d/10-mail.conf": "mail_fsync = never\n"}


@pytest.fixture
def etc(tmp_path, monkeypatch):
    """A directory whose files are saved, and then edited."""
    directory, machine = tmp_path / "etc", Machine()
    monkeypatch.setattr(edited_files, "REPLACED", f"{tmp_path}/replaced")
    monkeypatch.setattr(edited_files, "LIST", f"{tmp_path}/replaced/list")
    monkeypatch.setattr("mailha.node.commands.Children.run", lambda *arguments, **options: None)
    fill(directory, FILES)
    (directory / "main.cf").chmod(0o640)
    fill(tmp_path, {f"replaced{directory}/new.cf": "from an earlier attempt"})
    edited_files.save(machine, [f"{directory}/{name}" for name in ("*.cf", "new.cf", "conf.d/*")])
    fill(directory, {**dict.fromkeys(FILES, "edited\n"), "new.cf": "created\n"})
    return directory


def test_rollback_restores_the_edited_files_and_removes_only_the_created_ones(etc):
    fill(etc, {"other.cf": "of the administrator"})
    (etc / "main.cf").chmod(0o644)
    edited_files.restore(Machine())
    assert tree(etc) == {**FILES, "other.cf": "of the administrator"}
    assert (etc / "main.cf").stat().st_mode & 0o777 == 0o640


def test_saved_files_are_private(etc):
    assert os.stat(edited_files.REPLACED).st_mode & 0o077 == 0


@pytest.mark.parametrize("finish", [edited_files.restore, edited_files.keep])
def test_second_rollback_deletes_nothing_after_a_power_cut_in_the_cleanup(etc, monkeypatch, finish):
    def remove_one_copy(path, **options):
        os.unlink(f"{path}{etc}/main.cf")
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(shutil, "rmtree", remove_one_copy)
        finish(Machine())
    before = tree(etc)
    edited_files.restore(Machine())
    assert tree(etc) == before and "main.cf" in before


def test_finished_setup_leaves_the_old_file_where_no_program_reads_it(etc):
    edited_files.keep(Machine())
    assert set(tree(etc)) == {*FILES, "new.cf", "main.cf.before-mailha"}
    assert tree(etc)["main.cf.before-mailha"] == FILES["main.cf"]
