# SPDX-License-Identifier: GPL-2.0-or-later
"""The editor changes only what it is asked to, and root trusts no user's name or link."""

import errno
import json
import os
import shlex
import tempfile
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from synced_disk import SyncedDisk

from mailha.common import errors
from mailha.node import editing, editor
from mailha.node.machine import Machine
from mailha.pair.node import Node
from mailha.steps import skeleton

PIECES = ["\n", "\r", " ", "\t", "'", '"', "\\", "$(id)", "`", ";", "*", "-", "..", "%n", "\udcff",
          "\u2028", "\f", "root root 644 ", "etc"]
NAMES = st.lists(st.sampled_from(PIECES), min_size=1, max_size=5).map("".join).filter("..".__ne__)


@pytest.mark.parametrize("old, words, new", [
    (b"a", "append x", b"a\nx\n"), (b"a\r\nb", "append x", b"a\r\nb\r\nx\r\n"),
    (b"a \\", "append x", b"a \\\n\nx\n"), (b"\xef\xbb\xbfa\n", "prepend x", b"\xef\xbb\xbfx\na\n"),
    (b"\xe4\fb\r\nb\r\nc\n", "replace b", b"\xe4\fb\r\nc\n"), (b"a b", "replace b", b"a b"),
    (b"a=1\r\nb\r\n", "change a=.* a=2", b"a=2\r\nb\r\n")])
def test_script_keeps_other_lines_the_mode_and_a_link(tmp_path, old, words, new):
    file, link = tmp_path / "file", tmp_path / "link"
    file.write_bytes(old)
    file.chmod(0o640)
    link.symlink_to(file)
    Node(Machine(), "alice").run_editor(shlex.join(["edit", str(link), *words.split()]))
    assert (file.read_bytes(), file.stat().st_mode & 0o777) == (new, 0o640)
    assert link.is_symlink() and len(os.listdir(tmp_path)) == 2


@given(st.text("ab \r\n\f\x85"))
def test_adding_and_removing_a_line_restores_the_text(text):
    added = editor.changed(f"{text}\n", lambda old: old + "x\n")
    assert editor.changed(added, lambda old: editor.with_lines(old, "x".__eq__, [])) == f"{text}\n"


def test_removal_creates_no_file(tmp_path):
    assert not editing.replace_lines(Machine(str(tmp_path)), "/no/file", bool, [])


def test_fifo_and_link_loop_do_not_hang(tmp_path):
    os.mkfifo(tmp_path / "fifo")
    (tmp_path / "loop").symlink_to("loop")
    for path in ("/fifo", "/loop"):
        with pytest.raises(errors.Failed, match=f"cannot write {path}"):
            editing.rewrite(Machine(str(tmp_path)), path, "x")


@given(directory=NAMES, name=NAMES, link=st.sampled_from(["", "directory", "file"]))
@example(directory="a\nroot root 644 ", name="etc", link="")
def test_no_name_or_link_leads_out_of_the_log_directory(directory, name, link):
    with tempfile.TemporaryDirectory() as top:
        alice, bob, log = Path(top, "alice"), Path(top, "bob"), Path("var/log/web", directory, name)
        for path in (alice / log.parent, bob / "var/log/web", bob / "etc"):
            path.mkdir(0o700, parents=True)
        (alice / log).write_text("private")
        (alice / "var/log/web").chmod(0o777)
        (alice / log.parent).chmod(0o777)
        if link == "directory":
            (bob / log.parent).symlink_to("../../../etc")
        elif link == "file":
            (bob / log.parent).mkdir()
            (bob / log).symlink_to("../../../../etc/new")
        copies = json.loads(json.dumps(skeleton.collect(Machine(str(alice)))))
        assert bool(skeleton.create(Machine(str(bob)), copies)) == bool(link)
        assert link or (bob / log).read_text() == ""
        assert sorted(os.listdir(bob)) == ["etc", "var"] and not os.listdir(bob / "etc")
        assert (bob / "etc").stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("is_bind_mount", [False, True])
def test_edited_file_survives_a_power_cut(tmp_path, monkeypatch, is_bind_mount):
    def busy(*_, **__):
        raise OSError(errno.EBUSY, "Device or resource busy")

    path = tmp_path / "hosts"
    path.write_text("a longer line\n")
    path.chmod(0o640)
    disk = SyncedDisk(monkeypatch, tmp_path)
    if is_bind_mount:
        monkeypatch.setattr(os, "rename", busy)
    editor.edit(str(tmp_path), "/hosts", lambda text: "new\n")
    assert path.read_text() == "new\n" and disk.is_durable(path)
    assert path.stat().st_mode & 0o777 == 0o640


def test_failed_edit_leaves_only_the_old_file(tmp_path, monkeypatch):
    def full(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    (tmp_path / "hosts").write_text("old\n")
    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(OSError, match="No space"):
        editor.edit(str(tmp_path), "/hosts", lambda text: "new\n")
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old\n"]
