# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands of `mailha sync` while a sender runs."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Iterator

import pytest
from sync_pair_of_nodes import RESOURCE, Nodes, call

from mailha.sync import control
from mailha.sync.generation import SyncState


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("mailha.sync.diff.CIB_TIMEOUT", 0.0)      # there is no cluster
    pair = Nodes(tmp_path, monkeypatch)
    # Both nodes are this process, and fcntl(2) does not show a process its own lock.
    monkeypatch.setattr(control, "sender_pid", lambda machine, resource: os.getpid()
                        if machine is pair.alice.machine else 0)
    yield pair
    pair.stop()


def test_status_shows_the_sender_and_its_peers(nodes: Nodes) -> None:
    nodes.alice.write("/etc/app.conf", "1")
    nodes.start(7)
    nodes.flush()
    nodes.until(lambda: nodes.query("status")["peers"][0]["state"] == "in step")
    result = call(nodes.alice, "status")
    assert result.code == 0 and "alice sends" in result.out and "generation 7" in result.out
    assert "bob in step" in result.out
    on_bob = call(nodes.bob, "status", RESOURCE)
    assert "this node receives; last seen: generation 7 of alice" in on_bob.out
    # The JSON document has the same information.
    document = json.loads(call(nodes.alice, "status", "--json").out)
    assert document["resources"][0]["sender"]["peers"][0]["node"] == "bob"
    assert document["paired"] == ["bob"]


def test_unknown_resource_error_lists_the_known_ones(nodes: Nodes) -> None:
    nodes.start()
    nodes.flush()
    for argv in (["status", "typo"], ["push", "typo"], ["pause", "typo"], ["resume", "typo"],
                 ["diff", "-r", "typo"], ["kept", "-r", "typo"], ["restore", "-r", "typo", "/x"],
                 ["accept-generation", "-r", "typo"]):
        result = call(nodes.alice, *argv)
        assert result.code == 1 and f"specify {RESOURCE}" in result.err, argv
    assert not nodes.alice.path("/var/lib/mailha/sync/typo").exists()


def test_push_reports_failures(nodes: Nodes) -> None:
    nodes.alice.write("/etc/app.conf", "1")
    nodes.start()
    nodes.flush()
    assert "bob: in step" in call(nodes.alice, "push").out
    nodes.reachable = False
    nodes.alice.write("/etc/app.conf", "2")
    nodes.until(lambda: nodes.query("status")["peers"][0]["state"] == "unreachable")
    result = call(nodes.alice, "push", "--timeout", "1")
    assert result.code == 1 and "cannot connect to" in result.err
    assert call(nodes.alice, "push", "--timeout", "0").code == 1
    assert "run the command on the node where" in call(nodes.bob, "push").err


def test_pause_is_shown_and_resume_ends_it(nodes: Nodes) -> None:
    nodes.start()
    nodes.flush()
    assert call(nodes.alice, "pause", RESOURCE, "--reason", "an update").code == 0
    nodes.alice.write("/etc/app.conf", "1")
    assert "an update" in call(nodes.alice, "status").err
    assert "an update" in call(nodes.alice, "push").err
    assert not nodes.bob.path("/etc/app.conf").exists()
    assert call(nodes.alice, "resume").code == 0
    nodes.flush()
    assert nodes.bob.read("/etc/app.conf") == "1"


def test_pause_without_a_sender_applies_to_the_next_sender(nodes: Nodes) -> None:
    nodes.start()
    nodes.flush()
    result = call(nodes.bob, "pause")
    assert result.code == 0 and "No sender" in result.out
    assert "paused by the administrator" in call(nodes.bob, "status").err
    assert call(nodes.bob, "resume").code == 0
    assert "paused" not in call(nodes.bob, "status").err


def test_diff_shows_differences_and_excluded_files(nodes: Nodes) -> None:
    nodes.alice.write("/etc/app.conf", "one\ntwo\n")
    nodes.alice.write("/etc/only-here", "1")
    nodes.start()
    nodes.flush()
    same = call(nodes.alice, "diff")
    assert same.code == 0 and "are the same" in same.out
    assert "/etc/only-here: 'exclude' contains" in same.out
    nodes.query("pause")
    nodes.alice.write("/etc/app.conf", "one\nthree\n")
    os.chmod(nodes.alice.path("/etc/app.conf"), 0o600)
    differs = call(nodes.alice, "diff")
    assert differs.code == 1 and "/etc/app.conf: differs" in differs.out
    assert "the configuration differs on bob" in differs.err
    file_diff = call(nodes.alice, "diff", "/etc/app.conf")
    assert file_diff.code == 1 and "-two +three" in file_diff.out \
        and "mode '0644' on bob" in file_diff.out
    excluded = call(nodes.alice, "diff", "/etc/only-here")
    assert excluded.code == 0 and "is not sent" in excluded.out
    assert call(nodes.alice, "diff", "--peer", "carol").code == 1
    assert "is not started on this node" in call(nodes.bob, "diff").err


def test_diff_previews_the_first_start(nodes: Nodes) -> None:
    # Without a preview, the administrator would notice a mistake only after files are overwritten.
    for path, on_alice, on_bob in (("/etc/app/same", "1", "1"), ("/etc/app/differs", "1", "2"),
                                   ("/etc/app/new", "1", None), ("/etc/app/theirs", None, "2"),
                                   ("/etc/app/local.d/x", "1", "2"), ("/etc/aliases", "1", "2")):
        for node, content in ((nodes.alice, on_alice), (nodes.bob, on_bob)):
            if content is not None:
                node.write(path, content)
    nodes.alice.write("/etc/hostname", "alice.example.com\n")
    nodes.alice.write("/etc/app/own", "myhostname = alice.example.com\n")
    before = sorted(nodes.bob.root.rglob("*"))
    result = call(nodes.alice, "diff", "--profile", "none", "--include", "/etc/app/ /etc/fstab",
                  "--exclude", "*/local.d")
    assert result.code == 1 and "differs on bob" in result.err and "first start" in result.err
    assert "1 created, 1 replaced, 1 left alone" in result.out
    assert "/etc/app/new: would be created" in result.out and "/etc/aliases" not in result.out
    assert "/etc/app/differs: would be replaced; a copy is kept" in result.out
    assert "/etc/app/theirs: exists only on the peer" in result.out
    assert "/etc/app/same" not in result.out
    assert "/etc/app/own: it contains 'alice.example.com'" in result.out
    assert "/etc/app/local.d: 'exclude' contains" in result.out
    assert "floating addresses are treated as fixed" in result.err
    # The preview has changed nothing, and has not created a resource on bob.
    assert sorted(nodes.bob.root.rglob("*")) == before and nodes.bob.read("/etc/app/differs") == "2"
    assert "No config-sync resource" in call(nodes.bob, "status").out
    file_diff = call(nodes.alice, "diff", "--profile", "cyrus", "/etc/aliases")
    assert file_diff.code == 1 and "-2 +1" in file_diff.out


def test_kept_copy_is_listed_restored_and_marked_as_seen(nodes: Nodes) -> None:
    nodes.alice.write("/etc/app.conf", "good")
    nodes.start()
    nodes.flush()
    nodes.bob.write("/etc/app.conf", "by hand")
    nodes.query("push", timeout=60)
    nodes.flush()
    assert nodes.bob.read("/etc/app.conf") == "good"
    listed = call(nodes.bob, "kept", "--open")
    assert "changed on the standby" in listed.out and "/etc/app.conf" in listed.out
    assert "/etc/app.conf" in call(nodes.bob, "status").out
    assert "receives from alice" in call(nodes.bob, "restore", "/etc/app.conf").err
    target = nodes.bob.path("/etc/restored")
    shown = call(nodes.bob, "restore", "/etc/app.conf", "--to", str(target))
    assert shown.code == 0 and target.read_text() == "by hand"
    assert target.stat().st_mode & 0o777 == 0o600
    restored = call(nodes.alice, "restore", "/etc/app.conf", "--on", "bob")
    assert restored.code == 0, restored.err
    assert nodes.alice.read("/etc/app.conf") == "by hand"
    nodes.flush()
    assert nodes.bob.read("/etc/app.conf") == "by hand"
    # The restore has kept a copy of the file that it replaced.
    assert "/etc/app.conf" in call(nodes.alice, "kept").out
    back = call(nodes.alice, "restore", "/etc/app.conf")
    assert back.code == 0 and nodes.alice.read("/etc/app.conf") == "good"
    assert call(nodes.bob, "kept", "/etc/app.conf", "--seen").code == 0
    assert "No copy" in call(nodes.bob, "kept", "--open").out
    assert call(nodes.bob, "kept", "--all-seen").code == 1


def test_older_copy_is_restored_and_all_are_marked_as_reviewed(nodes: Nodes) -> None:
    nodes.alice.write("/etc/app.conf", "good")
    nodes.start()
    nodes.flush()
    for text in ("first by hand", "second by hand"):
        nodes.bob.write("/etc/app.conf", text)
        assert call(nodes.alice, "push").code == 0
    oldest = min(word for word in call(nodes.bob, "kept", "/etc/app.conf").out.split()
                 if word.endswith("~conflict"))
    assert call(nodes.alice, "restore", "/etc/app.conf", "--on", "bob", "--copy", oldest).code == 0
    assert nodes.alice.read("/etc/app.conf") == "first by hand"
    assert "2 copies are marked" in call(nodes.bob, "kept", "--all-seen").out
    assert "No copy" in call(nodes.bob, "kept", "--open").out


def test_push_deletes_many_files_only_with_force(nodes: Nodes) -> None:
    paths = [f"/etc/app/{number}" for number in range(30)]
    for path in (*paths, "/etc/app/stays"):
        nodes.alice.write(path, "1")
    nodes.start()
    nodes.flush()
    nodes.stop()        # a running sender would report each deletion by itself
    for path in paths:
        nodes.alice.path(path).unlink()
    nodes.start()
    assert call(nodes.alice, "push").code == 1 and nodes.bob.path(paths[0]).exists()
    assert call(nodes.alice, "push", "--force").code == 0
    assert os.listdir(nodes.bob.path("/etc/app")) == ["stays"]


def test_restore_reports_errors(nodes: Nodes) -> None:
    nodes.alice.write("/etc/app.conf", "1")
    nodes.start()
    nodes.flush()
    nodes.alice.write("/etc/app.conf", "2")
    nodes.flush()
    for argv, reason in (
            (["restore", "/etc/none"], "no copy of /etc/none"),
            (["restore", "etc/x"], "not an absolute path"),
            (["restore", "/etc/app.conf", "--on", "bob", "--copy", "yesterday"],
             "match 'yesterday'"),
            (["restore", "/etc/app.conf", "--on", "carol"], "not paired with carol"),
            (["kept", "--resource", "other"], "unknown config-sync resource 'other'")):
        result = call(nodes.alice, *argv)
        assert result.code == 1 and reason in result.err, result


def test_accept_generation_lowers_the_generation_of_a_receiver(nodes: Nodes) -> None:
    nodes.start(9)
    nodes.flush()
    assert "generation 9 of alice" in call(nodes.bob, "accept-generation").out
    assert "is already accepted" in call(nodes.bob, "accept-generation", "10").err
    assert "is the sender of" in call(nodes.alice, "accept-generation", "3").err
    assert call(nodes.bob, "accept-generation", "4").code == 0
    assert SyncState(nodes.bob.machine, nodes.bob.places).generation == 4


def test_file_withheld_by_the_standby_is_reported(nodes: Nodes) -> None:
    nodes.bob.write("/etc/hostname", "bob.example.com\n")
    nodes.bob.write("/etc/main.cf", "myhostname = bob.example.com\n")
    nodes.alice.write("/etc/main.cf", "stock\n")
    nodes.start()
    nodes.flush()
    assert nodes.verdict() == (190, (
        "bob keeps /etc/main.cf: the peer's file contains its own 'bob.example.com' and is not "
        "replaced; copy the correct version by hand, or 'exclude' it"))
    for verb, code in (("status", 0), ("diff", 1), ("push", 1)):
        result = call(nodes.alice, verb)
        assert result.code == code and "copy the correct version by hand" in result.out
    assert "1 withheld" in call(nodes.alice, "diff", "--profile", "none", "--include", "/etc/").out
    assert "+stock" in call(nodes.alice, "diff", "/etc/main.cf").out
    assert "bob.example.com" in nodes.bob.read("/etc/main.cf")
