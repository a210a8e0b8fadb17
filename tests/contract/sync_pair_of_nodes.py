# SPDX-License-Identifier: GPL-2.0-or-later
"""Two nodes in directories: one sends, the other receives, and the real rsync copies the files.

No root is needed. Only ssh is replaced, by sync_peer.
"""

from __future__ import annotations

import functools
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any, Callable, Mapping

import pytest

from mailha.common import errors
from mailha.peering import peers
from mailha.peering.peers import Peer
from mailha.sync import control, link, replica, sending
from mailha.sync.settings import SyncSettings

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "unit"))

from sync_node import RESOURCE, SyncNode, call  # noqa: E402

__all__ = ["RESOURCE", "Nodes", "SyncNode", "call"]

LONG = 60.0
PEER = Path(__file__).with_name("sync_peer.py")


@functools.lru_cache(maxsize=None)
def start_server() -> str:
    """Start the server for all connections to peers (sync_peer); return its socket name."""
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("")       # an abstract socket: the kernel chooses the name
        listener.listen(100)
        subprocess.Popen([sys.executable, "-I", str(PEER), "serve", str(listener.fileno())],
                         stdin=subprocess.PIPE, pass_fds=[listener.fileno()])
        return str(listener.getsockname()[1:].decode())


class StopRequest:
    """A stand-in for the signal that stops a sender."""

    def __init__(self) -> None:
        self.reader, self._writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self.is_set = False

    def __bool__(self) -> bool:
        return self.is_set

    def stop(self) -> None:
        self.is_set = True
        os.write(self._writer, b"!")


class Nodes:
    """alice sends and bob receives. reachable: True if alice can connect to bob."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.alice = SyncNode(root / "alice")
        self.bob = SyncNode(root / "bob")
        peers.write(self.alice.machine, Peer("bob", "192.0.2.2"))
        self.settings: dict[str, Any] = {"include": ("/etc/",), "exclude": ("/etc/only-*",)}
        self.reachable = True
        signal.signal(signal.SIGIO, signal.SIG_IGN)     # as the real sender does for its leases
        self._stop = StopRequest()
        self._thread: threading.Thread | None = None
        monkeypatch.setattr(sending, "POLL_INTERVAL", 0.01)
        monkeypatch.setattr(replica, "BATCH_DELAY", 0.0)
        server = start_server()
        monkeypatch.setattr(link, "command", lambda peer, shared="": [
            sys.executable, "-IS", str(PEER), server,
            str(self.bob.root) if self.reachable else "/none"])

    def start(self, generation: int = 1) -> None:
        """Start a sender on alice. Raise its error if it fails to start."""
        SyncSettings(RESOURCE, "alice", generation, **self.settings).write(self.alice.machine)
        signal.signal(signal.SIGIO, signal.SIG_IGN)     # as the real sender does for its leases
        self._stop = StopRequest()
        failures: list[BaseException] = []

        def run() -> None:
            try:
                sending.send(self.alice.machine, RESOURCE, self._stop)      # type: ignore[arg-type]
            except errors.MailhaError as error:
                failures.append(error)

        self._thread = threading.Thread(target=run)
        self._thread.start()
        self.until(lambda: bool(failures) or self._responds())
        if failures:
            raise failures[0]

    def _responds(self) -> bool:
        try:
            control.query(self.alice.machine, RESOURCE, {"do": "status"}, LONG)
        except control.NoSender:
            return False
        return True

    def has_ended(self) -> bool:
        """Return True if the sender has exited."""
        return self._thread is None or not self._thread.is_alive()

    def stop(self) -> None:
        """Stop the sender, and wait for all its threads."""
        self._stop.stop()
        if self._thread is not None:
            self._thread.join(LONG)
            assert not self._thread.is_alive()
            self._thread = None
        for thread in threading.enumerate():
            if isinstance(thread, replica.Replica):
                thread.join(LONG)

    def query(self, verb: str, **more: Any) -> Mapping[str, Any]:
        """Send a request to the sender, and return the reply."""
        return control.query(self.alice.machine, RESOURCE, {"do": verb, **more}, LONG)

    def peer(self) -> Mapping[str, Any]:
        """Return the state of bob as the sender reports it."""
        state: Mapping[str, Any] = self.query("status")["peers"][0]
        return state

    def flush(self) -> None:
        """Wait until bob has all changes of alice."""
        self.query("flush", timeout=LONG)

    def verdict(self) -> tuple[int, str]:
        """Return the exit code and the reason that a monitor gets."""
        return control.query_monitor(self.alice.machine, RESOURCE, LONG)

    def until(self, condition: Callable[[], bool]) -> None:
        """Wait until a condition is true."""
        end = time.monotonic() + LONG
        while not condition():
            assert time.monotonic() < end, "the condition never became true"
            select.select([], [], [], 0.01)
