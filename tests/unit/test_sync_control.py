# SPDX-License-Identifier: GPL-2.0-or-later
"""The control socket of a sender: requests of `mailha sync` and the monitor, and replies."""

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


class Sender:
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
        raise errors.Failed("bob is off", remedy="power it on")

    def query(self, **request: Any) -> dict[str, Any]:
        return control.query(self.machine, "sync", request, LONG)


@pytest.fixture
def sender(tmp_path: Path) -> Iterator[Sender]:
    created = Sender(tmp_path)
    yield created
    created.server.close()


def test_request_gets_a_reply(sender: Sender) -> None:
    assert sender.query(do="status") == {"files": 7, "done": True}


def test_sender_responds_even_if_it_cannot_start_a_thread(
        sender: Sender, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(self: object) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as short:
        short.setattr("threading.Thread.start", refuse)
        assert sender.query(do="status")["done"]
    assert sender.query(do="status")["done"]


def test_failure_includes_its_remedy(sender: Sender) -> None:
    with pytest.raises(errors.Failed) as caught:
        sender.query(do="fail")
    assert (caught.value.reason, caught.value.remedy) == ("bob is off", "power it on")


def test_invalid_request_gets_an_error_reply(sender: Sender) -> None:
    for request in (b"\n", b"{}\n", b"[]\n", b'{"do": "dance"}\n', b'{"do": "push"}\n', b"\xff\n"):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(sender.short)
            connection.sendall(request)
            answer = b"".join(iter(lambda: connection.recv(1000), b""))
            assert b'"error"' in answer, request


def test_only_root_can_use_the_socket(sender: Sender) -> None:
    assert stat.S_IMODE(os.stat(sender.path).st_mode) == 0o600


def test_a_socket_of_a_dead_sender_is_replaced(sender: Sender) -> None:
    sender.server.close()
    ControlServer(sender.path, {"status": lambda request: {"new": True}})
    assert sender.query(do="status")["new"]


def test_missing_sender_is_reported(tmp_path: Path) -> None:
    with pytest.raises(NoSender, match="no sender is running for sync on this node"):
        control.query(Machine(str(tmp_path)), "sync", {"do": "status"}, LONG)


def test_a_monitor_gets_the_verdict_in_plain_text(sender: Sender) -> None:
    assert control.query_monitor(sender.machine, "sync", LONG) == (
        190, "bob differs in /etc/aliases")


def test_monitor_distinguishes_dead_and_unresponsive_senders(sender: Sender) -> None:
    machine = sender.machine
    sender.server.close()
    os.unlink(sender.path)
    with pytest.raises(NoSender):
        control.query_monitor(machine, "sync", LONG)
    with socket.socket(socket.AF_UNIX) as unresponsive:
        unresponsive.bind(sender.short)
        with pytest.raises(NoSender):
            control.query_monitor(machine, "sync", LONG)       # bound, but not listening
        unresponsive.listen(1)
        with pytest.raises(SenderUnresponsive):
            control.query_monitor(machine, "sync", 0.05)


def test_socket_path_may_exceed_the_length_limit(tmp_path: Path) -> None:
    deep = tmp_path / ("d" * 100)
    deep.mkdir()
    server = ControlServer(str(deep / "control"), {})
    server.close()
    assert (deep / "control").is_socket()
