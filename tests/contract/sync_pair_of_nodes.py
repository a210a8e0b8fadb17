# SPDX-License-Identifier: GPL-2.0-or-later
"""Nodes in directories, a sender on one and receivers on the other; real rsync between them.

No root is needed: ssh alone has a stand-in, see sync_peer.
"""

from __future__ import annotations

import functools
import os
import select
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any, Callable, Mapping

import pytest

from mailha.common import errors
from mailha.sync import control, link, peers, replica, sending
from mailha.sync.peers import Peer
from mailha.sync.settings import SyncSettings

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "unit"))

from sync_node import RESOURCE, SyncNode, call  # noqa: E402

__all__ = ["RESOURCE", "Nodes", "SyncNode", "call"]

LONG = 60.0
PEER = Path(__file__).with_name("sync_peer.py")


@functools.lru_cache(maxsize=None)
def start_server() -> str:
    """Start what serves all connections to peers, see sync_peer; return the name of its socket."""
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("")       # the kernel finds a name, of which no file is left
        listener.listen(100)
        subprocess.Popen([sys.executable, "-I", str(PEER), "serve", str(listener.fileno())],
                         stdin=subprocess.PIPE, pass_fds=[listener.fileno()])
        return str(listener.getsockname()[1:].decode())


class Told:
    """Stands for the signal that ends a sender."""

    def __init__(self) -> None:
        self.reader, self._writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self.told = False

    def __bool__(self) -> bool:
        return self.told

    def stop(self) -> None:
        self.told = True
        os.write(self._writer, b"!")


class Nodes:
    """alice, who sends, and bob, who receives. reachable: whether bob can be reached."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.alice = SyncNode(root / "alice")
        self.bob = SyncNode(root / "bob")
        peers.write(self.alice.machine, Peer("bob", "192.0.2.2"))
        self.settings: dict[str, Any] = {"include": ("/etc/",), "exclude": ("/etc/only-*",)}
        self.reachable = True
        self._told = Told()
        self._thread: threading.Thread | None = None
        monkeypatch.setattr(sending, "POLL_INTERVAL", 0.01)
        monkeypatch.setattr(replica, "BATCH_DELAY", 0.0)
        server = start_server()
        monkeypatch.setattr(link, "command", lambda peer, shared="": [
            sys.executable, "-IS", str(PEER), server,
            str(self.bob.root) if self.reachable else "/none"])

    def start(self, generation: int = 1) -> None:
        """Start a sender on alice. Raises what it ends with before it begins."""
        SyncSettings(RESOURCE, "alice", generation, **self.settings).write(self.alice.machine)
        self._told = Told()
        failed: list[BaseException] = []

        def run() -> None:
            try:
                sending.send(self.alice.machine, RESOURCE, self._told)      # type: ignore[arg-type]
            except errors.MailhaError as error:
                failed.append(error)

        self._thread = threading.Thread(target=run)
        self._thread.start()
        self.until(lambda: bool(failed) or self._answers())
        if failed:
            raise failed[0]

    def _answers(self) -> bool:
        try:
            control.query(self.alice.machine, RESOURCE, {"do": "status"}, LONG)
        except control.NoSender:
            return False
        return True

    def has_ended(self) -> bool:
        """Tell whether the sender is gone."""
        return self._thread is None or not self._thread.is_alive()

    def stop(self) -> None:
        """Stop the sender, and wait until nothing of it is left."""
        self._told.stop()
        if self._thread is not None:
            self._thread.join(LONG)
            assert not self._thread.is_alive()
            self._thread = None
        for thread in threading.enumerate():
            if isinstance(thread, replica.Replica):
                thread.join(LONG)

    def ask(self, what: str, **more: Any) -> Mapping[str, Any]:
        """Ask the sender."""
        return control.query(self.alice.machine, RESOURCE, {"do": what, **more}, LONG)

    def peer(self) -> Mapping[str, Any]:
        """Return what the sender says of bob."""
        found: Mapping[str, Any] = self.ask("status")["peers"][0]
        return found

    def flush(self) -> None:
        """Wait until bob has all that alice has."""
        self.ask("flush", timeout=LONG)

    def verdict(self) -> tuple[int, str]:
        """Return what a monitor is told."""
        return control.query_monitor(self.alice.machine, RESOURCE, LONG)

    def until(self, condition: Callable[[], bool]) -> None:
        """Wait until something holds."""
        end = time.monotonic() + LONG
        while not condition():
            assert time.monotonic() < end, "it never came to be"
            select.select([], [], [], 0.01)
