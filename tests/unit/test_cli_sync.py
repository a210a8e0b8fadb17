# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha sync` on a node that is not paired. tests/contract tests it with a sender."""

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


def test_unconfigured_node_is_reported(node: SyncNode) -> None:
    result = call(node, "status")
    assert result.code == 0 and "not paired with any node" in result.out
    for verb in (["push"], ["pause"], ["kept"], ["diff"], ["accept-generation"],
                 ["restore", "/etc/x"]):
        failed = call(node, *verb)
        assert failed.code == 1 and "has no config-sync resource" in failed.err, verb
    assert call(node, "push", "../x").code == 1


def test_unknown_verb_error_lists_only_public_verbs(node: SyncNode) -> None:
    result = call(node, "statu")
    assert result.code == 2 and "status" in result.err
    assert "send" not in result.err and "receive" not in result.err


def test_preview_needs_no_peer(node: SyncNode) -> None:
    node.write("/etc/app/x", "1")
    result = call(node, "diff", "--profile", "none", "--include", "/etc/app/")
    assert result.code == 0 and "2 paths would be replicated" in result.out
    assert "not paired with any node" in result.err


@pytest.mark.parametrize("argv, words", [
    (["--include", "/etc/x"], "need --profile"), (["--profile", "typo"], "bluemind"),
    (["--profile", "none", "--include", "etc"], "does not begin with a slash"),
    (["--profile", "none", "--include", "/usr/"], "cannot be replicated as a whole")])
def test_invalid_preview_options_are_refused(node: SyncNode, argv: List[str], words: str) -> None:
    result = call(node, "diff", *argv)
    assert result.code in (1, 2) and words in result.err


def test_status_needs_root(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert "needs root" in call(SyncNode(tmp_path), "status").err


@pytest.mark.parametrize("path, text, is_reported", [
    ("/etc/lsyncd.conf", 'sync { default.rsync, source = "/etc/postfix" }', True),
    ("/etc/lsyncd.conf", '-- source = "/etc"', False),
    ("/etc/incron.d/mail", "# x\n/etc/aliases IN_CLOSE_WRITE /usr/local/bin/copy $@\n", True),
    ("/etc/incron.d/mail", "/etcetera IN_MODIFY x", False),
    ("/etc/csync2.cfg", "group mail {\n  include /etc/postfix;\n}", True),
    ("/etc/cron.d/copy", "* * * * * root rsync -a /etc/ bob:/etc/\n", True),
    ("/etc/cron.d/copy", "* * * * * root rsync -a /home/ bob:/home/\n", False),
    ("/etc/cron.daily/backup", "tar czf /srv/etc.tar.gz /etc\n", False)])
def test_other_tool_that_replicates_the_same_files_is_reported(
        node: SyncNode, path: str, text: str, is_reported: bool) -> None:
    SyncSettings(RESOURCE, "alice", 1, include=("/etc/",)).write(node.machine)
    node.write(path, text)
    assert (f"{path} also replicates /etc" in call(node, "status").err.replace("\n",
                                                                               " ")) == is_reported
