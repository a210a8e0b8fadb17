# SPDX-License-Identifier: GPL-2.0-or-later
"""A mail server on a full disk: no mail comes in, and what is there can be read and deleted.

So it starts, changes over and runs on, and says what is the matter.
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

from mailha.services import release

GIB = 1 << 30


@pytest.fixture(params=["kopano", "bluemind", "cyrus"])
def server(request: pytest.FixtureRequest, tmp_path: Path, capfd: pytest.CaptureFixture[str],
           monkeypatch: pytest.MonkeyPatch) -> Any:
    """A node with a mail server; "install" is how another version of it gets there."""
    if request.param == "cyrus":
        found = cyrus_instance.Node(tmp_path, capfd)
        cyrus_instance.prepare(monkeypatch, found)
        return SimpleNamespace(
            start=found.start, stop=found.stop, monitor=found.monitor, disk=found.one.root,
            update=lambda: found.install("3.6.9"))
    fixture = {"kopano": "node", "bluemind": "mailnode"}[request.param]
    node = request.getfixturevalue(fixture)
    disk = node.data if request.param == "kopano" else node.record
    version = "8.7.99" if request.param == "kopano" else "4.9.9-1"
    return SimpleNamespace(start=node.start, stop=node.stop, monitor=node.monitor, disk=str(disk),
                           update=lambda: node.install(version))


def fill(monkeypatch: pytest.MonkeyPatch, number: int = errno.ENOSPC) -> None:
    """Let no file be written to the disk with the data any more."""
    def full(*arguments: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(release, "write_atomic", full)


def test_a_restart_on_a_full_disk(server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0 and server.stop().code == 0
    for number in (errno.ENOSPC, errno.EDQUOT):
        fill(monkeypatch, number)
        answer = server.start()
        assert answer.code == 0, answer.reason
        assert os.strerror(number) in answer.log and server.disk in answer.log
        assert server.stop().code == 0


def test_an_update_that_a_full_disk_cannot_record_does_not_start(
        server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else the other node could open newer data with older software."""
    assert server.start().code == 0 and server.stop().code == 0
    server.update()
    fill(monkeypatch)
    answer = server.start()
    assert answer.code == 1 and "No space left on device" in answer.reason


def test_a_broken_disk_is_not_taken_for_a_full_one(server: Any,
                                                   monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0 and server.stop().code == 0
    fill(monkeypatch, errno.EIO)
    assert server.start().code == 1


def measure(monkeypatch: pytest.MonkeyPatch, *, size: int, left: int, reserved: int = 0) -> None:
    """Let every disk have this size and so much room, in bytes."""
    block = 4096
    monkeypatch.setattr(os, "statvfs", lambda path: SimpleNamespace(
        f_frsize=block, f_blocks=size // block, f_bavail=left // block,
        f_bfree=(left + reserved) // block))


def own(monkeypatch: pytest.MonkeyPatch, user: int) -> None:
    """Let the files of the mail server belong to this user."""
    from mailha.services import data as full
    monkeypatch.setattr(full, "_user_of", lambda directory: user)
    monkeypatch.setattr(full, "_write", lambda directory, user: "")


def test_a_disk_that_has_filled_up_under_running_mail(server: Any,
                                                      monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0
    own(monkeypatch, 112)
    measure(monkeypatch, size=100 * GIB, left=1 << 20, reserved=5 * GIB)
    answer = server.monitor(level=10)
    assert answer.code == 190, answer
    assert "is full, so mail is refused: 1 MiB left" in answer.reason
    assert server.monitor().code == 0, "depth 0 touches no disk"
    measure(monkeypatch, size=100 * GIB, left=GIB)
    assert server.monitor(level=10).code == 0


def test_a_disk_with_room_is_no_finding(server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0
    for user, left, reserved in (
            (112, 20 * GIB, 0),         # 1 % of a large disk
            (112, 20 << 20, 0),         # hardly any, and enough for a letter
            (0, 0, 5 * GIB)):           # the core of BlueMind writes as root, for whom this is
        own(monkeypatch, user)
        measure(monkeypatch, size=2000 * GIB, left=left, reserved=reserved)
        assert server.monitor(level=10).code == 0


def refuse_writes(monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    """Let the monitor's write to a disk fail with this error."""
    def refuse(*arguments: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, "posix_fallocate", refuse)


def test_a_quota_that_is_used_up(server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0
    refuse_writes(monkeypatch, errno.EDQUOT)
    answer = server.monitor(level=10)
    assert answer.code == 190 and "quota of uid" in answer.reason


def test_a_disk_that_hangs_below_a_server_that_greets_is_not_green_for_ever(node: Node) -> None:
    assert node.start().code == 0
    node.machine.children.hanging.add("check_all")
    begin = node.machine.clock.monotonic()
    answer = node.monitor(level=10)
    assert answer.code == 190
    while answer.code == 190:
        assert "has not responded" in answer.reason
        answer = node.monitor()
    assert answer.code == 1 and 120.0 <= node.machine.clock.monotonic() - begin < 160.0


def test_a_disk_that_is_slow_now_and_then_restarts_nothing(node: Node) -> None:
    assert node.start().code == 0
    for _ in range(5):
        node.machine.children.hanging.add("check_all")
        assert node.monitor(level=10).code == node.monitor().code == 190
        node.machine.children.hanging.clear()
        assert node.monitor().code == 0


def test_a_disk_that_answers_with_errors_is_a_failure(server: Any,
                                                      monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.start().code == 0
    refuse_writes(monkeypatch, errno.EIO)
    answer = server.monitor(level=10)
    assert answer.code == 1 and "I/O errors" in answer.reason


def test_a_full_disk_of_the_logs_keeps_nobody_from_starting(node: Node) -> None:
    node.machine.files.failing["/var/log"] = errno.ENOSPC
    answer = node.start(manager="direct")
    assert answer.code == 0, answer.reason
    assert node.stop(manager="direct").code == 0


def test_a_server_that_cannot_start_on_a_full_disk_starts_when_there_is_room(
        node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Such as a PostgreSQL: both nodes gave up, and mail stayed away long after that."""
    its = unit(node.machine, "server").program
    assert its is not None
    healthy = its.exit_after, its.listen_after
    its.exit_after, its.listen_after = 0.3, 60.0
    own(monkeypatch, 112)
    measure(monkeypatch, size=100 * GIB, left=0)

    def make_room() -> None:
        measure(monkeypatch, size=100 * GIB, left=GIB)
        its.exit_after, its.listen_after = healthy

    node.machine.clock.after(200.0, make_room)
    answer = node.start()
    assert answer.code == 0 and 200 <= answer.seconds < 220, answer
    assert "is full" in answer.log and "restarted when there is free space" in answer.log
