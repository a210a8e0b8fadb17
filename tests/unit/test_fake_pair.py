# SPDX-License-Identifier: GPL-2.0-or-later
"""The fake pair fails on all that it does not know, and each task has a test on it."""

from __future__ import annotations

import os
import socket
import subprocess
from pathlib import Path

import pytest
from fake_pair import FakePair, serving_pair
from fake_pair.interruptions import kill
from fake_pair.machine import BOOT_TIME
from ledger import book

from mailha.cli.commands import TASKS
from mailha.pair import calls
from mailha.pair.node import NodeUnreachable


@pytest.mark.parametrize("task", sorted(TASKS))
def test_each_task_has_a_test_on_the_fake_pair(task):
    path = Path(__file__).with_name(f"test_task_{task.replace('-', '_')}.py")
    assert path.exists() and "fake_pair" in path.read_text(), (
        f"write tests/unit/{path.name}; tests/unit/fake_pair/__init__.py shows how"
    )


def unknown_function(machine):
    return None


@pytest.mark.parametrize(
    "action",
    [
        lambda node: node.succeeds(["unknown-program"]),
        lambda node: node.succeeds(["systemctl", "unknown-verb"]),
        lambda node: node.script("true | true"),
        lambda node: node.call(unknown_function),
    ],
)
def test_unknown_command_fails_the_test(action, monkeypatch):
    monkeypatch.setitem(calls.FUNCTIONS, calls.name_of(unknown_function), unknown_function)
    with FakePair().nodes() as nodes:
        for node in nodes:
            with pytest.raises(pytest.fail.Exception, match=f"{node.name} has no stand-in"):
                action(node)


def listen(path):
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(f"{path}.socket")


@pytest.mark.parametrize(
    "action",
    [
        Path.read_text,
        Path.unlink,
        listen,
        lambda path: path.write_text("new"),
        lambda path: path.rename(f"{path}.old"),
        lambda path: os.mkfifo(f"{path}.fifo"),
        lambda path: subprocess.run(["rm", path]),
    ],
)
def test_nothing_outside_the_pair_is_touched(action, tmp_path):
    path = tmp_path / "file"
    path.write_text("old")
    with pytest.raises(pytest.fail.Exception, match="real host"), FakePair().alice.process():
        action(path)
    assert os.listdir(tmp_path) == ["file"] and path.read_text() == "old"


def test_symbolic_link_does_not_lead_out_of_the_pair(tmp_path):
    pair = FakePair()
    pair.bob.path("/srv").symlink_to(tmp_path)
    with pytest.raises(pytest.fail.Exception, match="real host"), pair.nodes() as (_, bob):
        bob.write("/srv/file", "text")
    assert not os.listdir(tmp_path)


def test_killed_process_cleans_nothing_up():
    pair = FakePair()
    pair.alice.write("/run/record", "text")
    with pair.alice.process():
        try:
            kill(pair)
        finally:
            pair.alice.files.remove("/run/record")
    assert pair.alice.read("/run/record") == "text"


def test_reboot_cuts_the_connection_and_empties_run():
    pair = FakePair()
    with pair.nodes() as (alice, bob):
        bob.write("/run/file", "text")
        bob.write("/etc/file", "text")
        pair.bob.reboot()
        with pytest.raises(NodeUnreachable):
            bob.read("/etc/file")
        pair.clock.sleep(BOOT_TIME)
        assert (bob.read("/run/file"), bob.read("/etc/file")) == (None, "text")
        assert not alice.exists("/etc/file")


def test_ledger_counts_only_the_steps_that_succeed(tmp_path, monkeypatch):
    monkeypatch.setenv(book.VARIABLE, str(tmp_path / "ledger"))
    pair = serving_pair()
    pair.cluster.broken[pair.site.server[-1].name, "bob"] = "broken"
    assert pair.run("switchover --yes").code == 1
    entries = {entry for entry in book.read() if not entry.startswith("option mailha check")}
    assert entries == {"step FinishSync", "step RequireMail"}
