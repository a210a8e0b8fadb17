# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha sync` on a node that is not paired; tests/contract has it beside a sender."""

from __future__ import annotations

from pathlib import Path
from typing import List

import pytest
from sync_node import RESOURCE, SyncNode, call

from mailha.sync.settings import SyncSettings


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SyncNode:
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("mailha.sync.diff.CIB_TIMEOUT", 0.0)      # there is no cluster
    return SyncNode(tmp_path)


def test_a_node_that_knows_nothing_says_so(node: SyncNode) -> None:
    said = call(node, "status")
    assert said.code == 0 and "not paired with any node" in said.out
    for verb in (["push"], ["pause"], ["kept"], ["diff"], ["accept-generation"],
                 ["restore", "/etc/x"]):
        failed = call(node, *verb)
        assert failed.code == 1 and "has no config-sync resource" in failed.err, verb
    assert call(node, "push", "../x").code == 1


def test_a_wrong_verb_is_told_with_those_that_people_call(node: SyncNode) -> None:
    said = call(node, "statu")
    assert said.code == 2 and " status," in said.err
    assert "send" not in said.err and "receive" not in said.err


def test_a_look_before_the_first_start_needs_no_peer(node: SyncNode) -> None:
    node.write("/etc/app/x", "1")
    said = call(node, "diff", "--profile", "none", "--include", "/etc/app/")
    assert said.code == 0 and "2 paths would be replicated" in said.out
    assert "not paired with any node" in said.err


@pytest.mark.parametrize("argv, said", [
    (["--include", "/etc/x"], "need --profile"), (["--profile", "typo"], "bluemind"),
    (["--profile", "none", "--include", "etc"], "does not begin with a slash"),
    (["--profile", "none", "--include", "/usr/"], "cannot be replicated as a whole")])
def test_a_wrong_look_ahead_is_refused_in_one_line(
        node: SyncNode, argv: List[str], said: str) -> None:
    answer = call(node, "diff", *argv)
    assert answer.code in (1, 2) and said in answer.err


def test_only_root_may_ask(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert "needs root" in call(SyncNode(tmp_path), "status").err


@pytest.mark.parametrize("path, text, told", [
    ("/etc/lsyncd.conf", 'sync { default.rsync, source = "/etc/postfix" }', True),
    ("/etc/lsyncd.conf", '-- source = "/etc"', False),
    ("/etc/incron.d/mail", "# x\n/etc/aliases IN_CLOSE_WRITE /usr/local/bin/copy $@\n", True),
    ("/etc/incron.d/mail", "/etcetera IN_MODIFY x", False),
    ("/etc/csync2.cfg", "group mail {\n  include /etc/postfix;\n}", True),
    ("/etc/cron.d/copy", "* * * * * root rsync -a /etc/ bob:/etc/\n", True),
    ("/etc/cron.d/copy", "* * * * * root rsync -a /home/ bob:/home/\n", False),
    ("/etc/cron.daily/backup", "tar czf /srv/etc.tar.gz /etc\n", False)])
def test_another_tool_that_replicates_the_same_is_named(
        node: SyncNode, path: str, text: str, told: bool) -> None:
    SyncSettings(RESOURCE, "alice", 1, include=("/etc/",)).write(node.machine)
    node.write(path, text)
    assert (f"{path} also replicates /etc" in call(node, "status").err.replace("\n", " ")) == told
