# SPDX-License-Identifier: GPL-2.0-or-later
"""Two paired nodes with a network link, a real OpenSSH, and a sender on either node.

There is no cluster and no systemd. The sender runs in the foreground, as in its unit, with the
settings that a start of the resource writes. The tests read the nodes' files from outside.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
from pathlib import Path
from typing import Any, Callable, Dict, List, Optional, Sequence

from twonode.pair import Pair, Peer
from waiting import wait_for

RESOURCE = "conf"
RUN = f"/run/mailha/sync/{RESOURCE}"
STATE = f"/var/lib/mailha/sync/{RESOURCE}"
KEPT = f"{STATE}/kept"

APP = "/etc/app"
"""The replicated directory. It is small, so a test can compare all of it."""

LIMIT = 120.0

SETTINGS = {"format": 1, "resource": RESOURCE, "profile": "", "exclude": [], "floating": [],
            "peers": [], "apply_sysctl": False, "in_cluster": False}
"""The settings that a start of the resource passes to the sender, in every release."""


class Refused(AssertionError):
    """The sender replied with an error."""


class Node:
    """One of the nodes."""

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self.name = peer.name
        self.sandbox = peer.sandbox
        self._sender: "Optional[subprocess.Popen[bytes]]" = None

    def path(self, path: str) -> Path:
        """Return the path by which the test reaches a file of the node."""
        return self.sandbox.path(path)

    def write(self, path: str, content: str, mode: int = 0o644) -> None:
        """Write a file in place, as a simple editor does."""
        place = self.path(path)
        place.parent.mkdir(parents=True, exist_ok=True)
        place.write_text(content)
        place.chmod(mode)

    def read(self, path: str) -> Optional[str]:
        """Return the content of a file, None if there is none."""
        try:
            return self.path(path).read_text()
        except OSError:
            return None

    def sh(self, script: str) -> str:
        """Run a shell script on the node, assert success, and return its output."""
        return self.sandbox.run(["/bin/sh", "-euc", script], timeout=LIMIT, check=True).stdout

    def call(self, *argv: str) -> "subprocess.CompletedProcess[str]":
        """Run `mailha sync` on the node."""
        result = self.sandbox.run(["mailha", "sync", *argv], timeout=LIMIT)
        # Earlier releases call an internal error a "defect".
        assert not re.search("Traceback|internal error|defect", result.stderr), result.stderr
        return result

    # the sender

    def start(self, generation: int, include: Sequence[str] = (APP,), **settings: Any) -> None:
        """Start the sender, and wait until it responds."""
        self.settings(generation, include, **settings)
        self.resume()

    def settings(self, generation: int, include: Sequence[str] = (APP,), **settings: Any) -> None:
        """Write the sender's settings."""
        self.path(RUN).mkdir(mode=0o700, parents=True, exist_ok=True)
        self.write(f"{RUN}/settings", json.dumps({
            **SETTINGS, "node": self.name, "generation": generation, "include": list(include),
            **settings}), 0o600)

    def resume(self) -> None:
        """Start the sender with its last settings, as systemd does after a crash."""
        self.sandbox.run(["rm", "-f", f"{RUN}/control"], timeout=LIMIT, check=True)
        with open(self.sandbox.scratch / "sender", "ab") as log:
            self._sender = self.sandbox.door.popen(
                ["/usr/sbin/mailha", "sync", "send", RESOURCE], stdin=subprocess.DEVNULL,
                stdout=log, stderr=log)
        wait_for(f"the sender on {self.name}", self._answers)

    def _answers(self) -> bool:
        sender = self._sender
        assert sender is not None and sender.poll() is None, self.log()
        try:
            self.ask("status")
        except OSError:
            return False
        return True

    def kill(self) -> None:
        """Kill the sender without any warning."""
        self._signal(signal.SIGKILL)
        self._end()

    def _end(self) -> None:
        if self._sender is not None:
            self._sender.wait(timeout=LIMIT)
            self._sender = None

    def _signal(self, number: signal.Signals) -> None:
        pids = self.programs("send")
        if pids:
            self.sandbox.run(["kill", f"-{number.name[3:]}", *map(str, pids)], timeout=LIMIT)

    def programs(self, verb: str) -> List[int]:
        """Return the node's processes that run `mailha sync VERB`."""
        pids = []
        for place in self.path("/proc").iterdir():
            if place.name.isdigit():
                with contextlib.suppress(OSError):
                    words = (place / "cmdline").read_bytes().split(b"\0")
                    if words[-4:-1] == [b"sync", verb.encode()] + words[-2:-1] \
                            or words[-3:-1] == [b"sync", verb.encode()]:
                        pids.append(int(place.name))
        return pids

    def ask(self, what: str, **more: Any) -> Dict[str, Any]:
        """Send a request to the sender; raise Refused if it replies with an error."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(LIMIT)
            connection.connect(str(self.path(f"{RUN}/control")))
            connection.sendall(json.dumps({"do": what, "timeout": LIMIT, **more}).encode() + b"\n")
            with connection.makefile("rb") as lines:
                for line in lines:
                    answer: Dict[str, Any] = json.loads(line)
                    if "error" in answer:
                        raise Refused(f"{answer['error']}; {answer.get('remedy', '')}")
                    if answer.get("done"):
                        return answer
        raise AssertionError(f"the sender on {self.name} has ended: {self.log()}")

    def peer_state(self) -> Dict[str, Any]:
        """Return the sender's status for its only peer."""
        state: Dict[str, Any] = self.ask("status")["peers"][0]
        return state

    def wait_state(self, state: str) -> Dict[str, Any]:
        """Wait until the sender reports this state for its peer."""
        return wait_for(f"{self.name}'s peer to be {state}",
                        lambda: self.peer_state() if self.peer_state()["state"] == state else None)

    def wait_flushed(self) -> None:
        """Wait until all changes are acknowledged; ignore errors until then."""
        def flushed() -> bool:
            try:
                self.ask("flush", timeout=5)
                if self.peer_state()["state"] == "behind":
                    self.ask("push")      # the last comparison may be outdated
            except (Refused, OSError):
                return False
            return self.peer_state()["state"] == "in step"

        try:
            wait_for(f"everything of {self.name} to be acknowledged", flushed)
        except AssertionError as error:
            raise AssertionError(f"{error}; {self.ask('status')}; {self.log()}") from None

    def log(self) -> str:
        """Return what the sender printed."""
        place = self.sandbox.scratch / "sender"
        return place.read_text(errors="replace")[-4000:] if place.exists() else ""

    def kept(self, name: str, why: str) -> List[Path]:
        """Return the kept copies of a file in APP that have this reason."""
        place = self.path(KEPT + APP)
        return sorted(place.glob(f"{name}~*~{why}")) if place.exists() else []


class SyncNodes:
    """Two paired nodes. By default, alice sends."""

    def __init__(self, pair: Pair, prepare: Callable[[Node], object] = lambda node: None) -> None:
        """Pair the nodes. prepare: is called with each node first."""
        self.pair = pair
        self.alice, self.bob = map(Node, pair.peers)
        self.generation = 0
        for node in (self.alice, self.bob):
            prepare(node)
        self._let_administrator_in()
        result = self.alice.call("pair", "bob", "--ssh-option=StrictHostKeyChecking=no")
        assert result.returncode == 0, result.stderr

    def fresh(self, include: Sequence[str] = (APP,), **settings: Any) -> None:
        """Begin a test with empty directories, no stored state, and a sender on alice.

        A healthy sender from the previous test is reused.
        """
        if include == (APP,) and not settings and self._emptied():
            return
        self.end()
        for node in (self.alice, self.bob):
            node.sh(f"rm -rf {APP} {STATE} {RUN}; mkdir -p {APP}")
        self.start_sender(include, **settings)

    def _emptied(self) -> bool:
        """Empty both directories through the sender; return True if nothing is left."""
        try:
            if not self.alice.programs("send") or self.bob.programs("send"):
                return False
            shutil.rmtree(self.alice.path(APP))
            self.alice.path(APP).mkdir(mode=0o755)
            self.alice.ask("push", force=True)
            status = self.alice.ask("status")
        except (OSError, AssertionError):
            return False
        peer = status["peers"][0]
        return not (os.listdir(self.bob.path(APP)) or peer["conflicts"] or peer["set_aside"]
                    or peer["problems"] or peer["differing"] or status["withheld"]
                    or peer["state"] != "in step")

    def start_sender(self, include: Sequence[str] = (APP,), **settings: Any) -> None:
        """Start the sender on alice with a new generation, and wait until bob is in step."""
        self.generation += 1
        self.alice.start(self.generation, include, **settings)
        self.alice.wait_flushed()

    def end(self) -> None:
        """End all senders and receivers."""
        for node in (self.alice, self.bob):
            node.kill()
            left = [str(number) for number in node.programs("receive")]
            if left:
                node.sandbox.run(["kill", "-KILL", *left], timeout=LIMIT)
            wait_for("receivers to end", lambda: not node.programs("receive"))

    def differences(self, top: str = APP) -> List[str]:
        """Return what differs below a directory: kind, mode, owner, content, attributes, links."""
        here, there = (_snapshot(node.path(top)) for node in (self.alice, self.bob))
        return sorted(path for path in here.keys() | there.keys()
                      if here.get(path) != there.get(path))

    def acknowledged(self) -> None:
        """Wait until all changes are acknowledged, and assert that both sides are equal."""
        self.alice.wait_flushed()
        assert self.differences() == []

    def _let_administrator_in(self) -> None:
        """Allow root to log in from alice to bob, which the pairing needs."""
        self.alice.sh("ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519")
        public = self.alice.path("/root/.ssh/id_ed25519.pub").read_text()
        self.bob.write("/root/.ssh/authorized_keys", public, 0o600)


def _snapshot(top: Path) -> Dict[str, Any]:
    """Return the metadata and content of each path below a directory."""
    entries: Dict[str, Any] = {}
    for directory, below, names in os.walk(top):
        for name in [*below, *names]:
            path = os.path.join(directory, name)
            try:
                facts = os.lstat(path)
                content: Any = None
                if os.path.islink(path):
                    content = os.readlink(path)
                elif os.path.isfile(path):
                    content = Path(path).read_bytes()
                attributes = {key: os.getxattr(path, key, follow_symlinks=False)
                              for key in os.listxattr(path, follow_symlinks=False)}
            except FileNotFoundError:
                continue
            entries[os.path.relpath(path, top)] = (facts.st_mode, facts.st_uid, facts.st_gid,
                                                   content, attributes)
    return entries
