# SPDX-License-Identifier: GPL-2.0-or-later
"""The socket of a sender: what the tool and the monitor ask over it, and what they are told."""

from __future__ import annotations

import os
import socket
import stat
from pathlib import Path
from typing import Any, Iterator, Mapping

import pytest

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import short_path
from mailha.sync import control
from mailha.sync.control import ControlServer, NoSender, SenderUnresponsive
from mailha.sync.settings import SyncPlaces

LONG = 60.0


class Scene:
    """A machine with a sender's socket."""

    def __init__(self, root: Path) -> None:
        self.machine = Machine(str(root))
        self.path = f"{root}{SyncPlaces('sync').control}"
        os.makedirs(os.path.dirname(self.path))
        self.short, _ = short_path(self.path)        # open until the process ends
        self.server = ControlServer(self.path, {
            "status": lambda request: {"files": 7}, "push": self.push, "fail": self.fail,
            "monitor": lambda request: "190 bob differs in /etc/aliases\n"})

    def push(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        return {"pushed": request["of"]}

    def fail(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        raise errors.Failed("bob is away", remedy="wake him")

    def ask(self, **request: Any) -> dict[str, Any]:
        return control.query(self.machine, "sync", request, LONG)


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    made = Scene(tmp_path)
    yield made
    made.server.close()


def test_a_question_is_answered(scene: Scene) -> None:
    assert scene.ask(do="status") == {"files": 7, "done": True}


def test_a_sender_that_could_start_no_thread_for_a_moment_is_not_silent_for_ever(
        scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(self: object) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as short:
        short.setattr("threading.Thread.start", refuse)
        assert scene.ask(do="status")["done"]
    assert scene.ask(do="status")["done"]


def test_a_failure_comes_with_its_remedy(scene: Scene) -> None:
    with pytest.raises(errors.Failed) as caught:
        scene.ask(do="fail")
    assert (caught.value.reason, caught.value.remedy) == ("bob is away", "wake him")


def test_what_is_not_understood_is_no_traceback(scene: Scene) -> None:
    for request in (b"\n", b"{}\n", b"[]\n", b'{"do": "dance"}\n', b'{"do": "push"}\n', b"\xff\n"):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(scene.short)
            connection.sendall(request)
            answer = b"".join(iter(lambda: connection.recv(1000), b""))
            assert b'"error"' in answer, request


def test_the_socket_is_for_root_alone(scene: Scene) -> None:
    assert stat.S_IMODE(os.stat(scene.path).st_mode) == 0o600


def test_a_socket_of_a_dead_sender_is_replaced(scene: Scene) -> None:
    scene.server.close()
    ControlServer(scene.path, {"status": lambda request: {"new": True}})
    assert scene.ask(do="status")["new"]


def test_where_no_sender_runs_it_is_said(tmp_path: Path) -> None:
    with pytest.raises(NoSender, match="no sender of sync runs on this node"):
        control.query(Machine(str(tmp_path)), "sync", {"do": "status"}, LONG)


def test_a_monitor_gets_the_verdict_in_plain_text(scene: Scene) -> None:
    assert control.query_monitor(scene.machine, "sync", LONG) == (190,
                                                                  "bob differs in /etc/aliases")


def test_a_monitor_is_told_apart_who_is_dead_and_who_is_silent(scene: Scene) -> None:
    machine = scene.machine
    scene.server.close()
    os.unlink(scene.path)
    with pytest.raises(NoSender):
        control.query_monitor(machine, "sync", LONG)
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(scene.short)
        with pytest.raises(NoSender):
            control.query_monitor(machine, "sync", LONG)       # bound, and nobody listens
        silent.listen(1)
        with pytest.raises(SenderUnresponsive):
            control.query_monitor(machine, "sync", 0.05)


def test_the_name_of_a_resource_may_be_longer_than_the_path_of_a_socket(tmp_path: Path) -> None:
    deep = tmp_path / ("d" * 100)
    deep.mkdir()
    server = ControlServer(str(deep / "control"), {})
    server.close()
    assert (deep / "control").is_socket()
