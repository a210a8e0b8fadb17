# SPDX-License-Identifier: GPL-2.0-or-later
"""A mail server on a full disk receives no mail, but users can read and delete messages.

So the server starts, fails over and keeps running, and the agent reports the full disk.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import cyrus_instance
import pytest
from kopano_machine import unit
from kopano_node import Node

from mailha.node.packages import Version
from mailha.services import release

GIB = 1 << 30


@pytest.fixture(params=["kopano", "bluemind", "cyrus"])
def server(request: pytest.FixtureRequest, tmp_path: Path, capfd: pytest.CaptureFixture[str],
           monkeypatch: pytest.MonkeyPatch) -> Any:
    """A node with a mail server. Its update() installs another version."""
    if request.param == "cyrus":
        cyrus = cyrus_instance.Node(tmp_path, capfd)
        cyrus_instance.prepare(monkeypatch, cyrus)
        return SimpleNamespace(
            start=cyrus.start, stop=cyrus.stop, monitor=cyrus.monitor, disk=cyrus.one.root,
            update=lambda: cyrus.install("3.6.9"))
    fixture = {"kopano": "node", "bluemind": "mailnode"}[request.param]
    node = request.getfixturevalue(fixture)
    disk = node.data if request.param == "kopano" else node.record
    version = "8.7.99" if request.param == "kopano" else "4.9.9-1"

    def update() -> None:
        node.install(version)
        if request.param == "bluemind":
            node.machine.files.directories.add("/var/lib")
            release.accept(node.machine, node.resource, Version(version))

    return SimpleNamespace(start=node.start, stop=node.stop, monitor=node.monitor, disk=str(disk),
                           update=update)


def fill(monkeypatch: pytest.MonkeyPatch, number: int = errno.ENOSPC) -> None:
    """Make every write to the data disk fail."""
    def full(*arguments: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(release, "write_atomic", full)


def test_restart_on_a_full_disk_succeeds(server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0 and server.stop().code == 0
    for number in (errno.ENOSPC, errno.EDQUOT):
        fill(monkeypatch, number)
        answer = server.start()
        assert answer.code == 0, answer.reason
        assert os.strerror(number) in answer.log and server.disk in answer.log
        assert server.stop().code == 0


def test_update_that_cannot_be_recorded_does_not_start(
        server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the other node could open newer data with older software."""
    assert server.start().code == 0 and server.stop().code == 0
    server.update()
    fill(monkeypatch)
    answer = server.start()
    assert answer.code == 1 and "No space left on device" in answer.reason


def test_broken_disk_is_not_treated_as_full(server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0 and server.stop().code == 0
    fill(monkeypatch, errno.EIO)
    assert server.start().code == 1


def set_space(monkeypatch: pytest.MonkeyPatch, *, size: int, left: int, reserved: int = 0) -> None:
    """Set the size and the free space of every disk, in bytes."""
    block = 4096
    monkeypatch.setattr(os, "statvfs", lambda path: SimpleNamespace(
        f_frsize=block, f_blocks=size // block, f_bavail=left // block,
        f_bfree=(left + reserved) // block))


def set_owner(monkeypatch: pytest.MonkeyPatch, user: int) -> None:
    """Make this uid the owner of the mail server's files."""
    from mailha.services import data as full
    monkeypatch.setattr(full, "_user_of", lambda directory: user)
    monkeypatch.setattr(full, "_write", lambda directory, user: "")


def test_disk_that_fills_up_degrades(server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0
    set_owner(monkeypatch, 112)
    set_space(monkeypatch, size=100 * GIB, left=1 << 20, reserved=5 * GIB)
    answer = server.monitor(level=10)
    assert answer.code == 190, answer
    assert "is full, so mail is refused: 1 MiB left" in answer.reason
    assert server.monitor().code == 0, "depth 0 touches no disk"
    set_space(monkeypatch, size=100 * GIB, left=GIB)
    assert server.monitor(level=10).code == 0


def test_disk_with_free_space_passes(server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0
    for user, left, reserved in (
            (112, 20 * GIB, 0),         # 1 % of a large disk
            (112, 20 << 20, 0),         # little, but enough for a message
            (0, 0, 5 * GIB)):           # BlueMind's core is root and can use the reserve
        set_owner(monkeypatch, user)
        set_space(monkeypatch, size=2000 * GIB, left=left, reserved=reserved)
        assert server.monitor(level=10).code == 0


def refuse_writes(monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    """Make the monitor's write to a disk fail with this error."""
    def refuse(*arguments: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, "posix_fallocate", refuse)


def test_exhausted_quota_degrades(server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0
    refuse_writes(monkeypatch, errno.EDQUOT)
    answer = server.monitor(level=10)
    assert answer.code == 190 and "quota of uid" in answer.reason


def test_hanging_disk_under_a_responsive_server_fails(node: Node) -> None:
    assert node.start().code == 0
    node.machine.children.hanging.add("check_all")
    begin = node.machine.clock.monotonic()
    answer = node.monitor(level=10)
    assert answer.code == 190
    while answer.code == 190:
        assert "has not responded" in answer.reason
        answer = node.monitor()
    assert answer.code == 1 and 120.0 <= node.machine.clock.monotonic() - begin < 160.0


def test_intermittently_slow_disk_restarts_nothing(node: Node) -> None:
    assert node.start().code == 0
    for _ in range(5):
        node.machine.children.hanging.add("check_all")
        assert node.monitor(level=10).code == node.monitor().code == 190
        node.machine.children.hanging.clear()
        assert node.monitor().code == 0


def test_disk_with_io_errors_fails(server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0
    refuse_writes(monkeypatch, errno.EIO)
    answer = server.monitor(level=10)
    assert answer.code == 1 and "I/O errors" in answer.reason


def test_full_log_disk_does_not_block_the_start(node: Node) -> None:
    node.machine.files.failing["/var/log"] = errno.ENOSPC
    answer = node.start(manager="direct")
    assert answer.code == 0, answer.reason
    assert node.stop(manager="direct").code == 0


def test_server_on_a_full_disk_starts_when_space_is_free(
        node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """PostgreSQL is an example. Both nodes used to give up, and mail stayed down long after."""
    program = unit(node.machine, "server").program
    assert program is not None
    healthy = program.exit_after, program.listen_after
    program.exit_after, program.listen_after = 0.3, 60.0
    set_owner(monkeypatch, 112)
    set_space(monkeypatch, size=100 * GIB, left=0)

    def make_room() -> None:
        set_space(monkeypatch, size=100 * GIB, left=GIB)
        program.exit_after, program.listen_after = healthy

    node.machine.clock.after(200.0, make_room)
    answer = node.start()
    assert answer.code == 0 and 200 <= answer.seconds < 220, answer
    assert "is full" in answer.log and "restarted when there is free space" in answer.log
