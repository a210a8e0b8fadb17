# SPDX-License-Identifier: GPL-2.0-or-later
"""Two connected sandboxes with a real SSH server on each, for the tests of config-sync.

There is no cluster and no systemd. Each machine has a separate network namespace. The cable is a
veth pair that exists only inside these two.
"""

from __future__ import annotations

import contextlib
import subprocess
import time
from pathlib import Path
from types import TracebackType
from typing import Dict, List, Optional, Sequence, Set, Tuple, Type

from twonode.bare import BareSandbox
from twonode.network import run_ip
from twonode.sandbox import Sandbox

INTERFACE = "lan"

NETWORK = "192.168.77"
"""The first three octets of both addresses. The last octet counts from 1."""

PORT = 22

START_LIMIT = 60.0

# The image has no host keys, and its sshd is configured for interactive users.
PREPARE = """
mkdir -p /run/sshd /root/.ssh
chmod 0700 /root /root/.ssh
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
cat > /etc/ssh/sshd_config <<END
HostKey /etc/ssh/ssh_host_ed25519_key
PermitRootLogin prohibit-password
PasswordAuthentication no
KbdInteractiveAuthentication no
UsePAM no
UseDNS no
PrintMotd no
PrintLastLog no
END
"""


class Peer:
    """One of the two machines. name: its host name. address: on the cable."""

    def __init__(self, sandbox: BareSandbox, address: str) -> None:
        self.sandbox = sandbox
        self.name = sandbox.name
        self.address = address
        self._server: Optional[subprocess.Popen[bytes]] = None

    def start_ssh(self) -> None:
        """Start the SSH server and return when it takes connections; raises TimeoutError."""
        self._server = self.sandbox.door.popen(
            ["/usr/sbin/sshd", "-D", "-e"], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL)
        deadline = time.monotonic() + START_LIMIT
        # Query the kernel, because a test connection would count as a session.
        while not self.sandbox.run(["ss", "-Hltn", f"sport = :{PORT}"],
                                   timeout=START_LIMIT).stdout.strip():
            if self._server.poll() is not None or time.monotonic() > deadline:
                raise TimeoutError(f"the SSH server of {self.name} does not come up")
            time.sleep(0.02)

    def stop_ssh(self) -> None:
        """Kill the SSH server with all of its sessions and what runs in them, as a crash would."""
        if self._server is None:
            return
        family = [str(number) for number in self.processes("sshd")]
        if family:
            self.sandbox.run(["kill", "-KILL", *family], timeout=START_LIMIT)
        self._server.kill()
        self._server.wait(timeout=START_LIMIT)
        self._server = None

    def processes(self, program: str) -> List[int]:
        """Return the PIDs of a program and all its descendants, in the machine's pid namespace."""
        parents: Dict[int, int] = {}
        pids: Set[int] = set()
        for place in self.sandbox.path("/proc").iterdir():
            if place.name.isdigit():
                with contextlib.suppress(OSError):
                    name, parent = _identity(place)
                    parents[int(place.name)] = parent
                    if name == program:
                        pids.add(int(place.name))
        while True:
            more = {pid for pid, parent in parents.items() if parent in pids} - pids
            if not more:
                return sorted(pids)
            pids |= more


class Pair:
    """Both machines, as a context manager. Both know each other's name and address."""

    def __init__(self, image: Path, names: Tuple[str, str] = ("alice", "bob"), *,
                 layers: Sequence[Path] = (), scratch_at: str = "",
                 kind: Type[BareSandbox] = Sandbox) -> None:
        """Describe the pair; entering the context starts it.

        image, layers, scratch_at: as for a Sandbox.
        kind: BareSandbox for machines without the mailha package.
        """
        self._closing = contextlib.ExitStack()
        self._image, self._names, self._layers = image, names, layers
        self._scratch_at, self._kind = scratch_at, kind
        self.peers: List[Peer] = []

    def __enter__(self) -> Pair:
        with contextlib.ExitStack() as closing:
            for number, name in enumerate(self._names, 1):
                sandbox = closing.enter_context(self._kind(
                    self._image, layers=self._layers, name=name, scratch_at=self._scratch_at))
                self.peers.append(Peer(sandbox, f"{NETWORK}.{number}"))
            self._connect()
            for peer in self.peers:
                peer.sandbox.run(["/bin/sh", "-eu"], input=PREPARE, timeout=START_LIMIT, check=True)
                peer.start_ssh()
                closing.callback(peer.stop_ssh)
            self._closing = closing.pop_all()
        return self

    def __exit__(self, kind: Optional[Type[BaseException]], error: Optional[BaseException],
                 trace: Optional[TracebackType]) -> None:
        self._closing.close()

    def cut(self) -> None:
        """Cut the cable. Packets are dropped without an error."""
        self._set("down")

    def reconnect(self) -> None:
        """Undo cut()."""
        self._set("up")

    def _set(self, state: str) -> None:
        # Change the second machine's end, so that the sender keeps its address and route.
        self.peers[1].sandbox.run(["ip", "link", "set", INTERFACE, state], timeout=START_LIMIT,
                                  check=True)

    def _connect(self) -> None:
        one, other = (peer.sandbox.process for peer in self.peers)
        run_ip([f"link add {INTERFACE} netns {one} type veth peer name {INTERFACE} netns {other}"])
        hosts = "127.0.0.1 localhost\n" + "".join(
            f"{peer.address} {peer.name}\n" for peer in self.peers)
        for peer in self.peers:
            peer.sandbox.path("/etc/hosts").write_text(hosts)
            peer.sandbox.run(["ip", "-batch", "-"], timeout=START_LIMIT, check=True, input=(
                f"addr add {peer.address}/24 dev {INTERFACE}\nlink set {INTERFACE} up\n"))


def _identity(place: Path) -> Tuple[str, int]:
    """Return the name and the parent of a process, given its directory in /proc."""
    head, _, rest = (place / "stat").read_text().rpartition(")")
    return head.partition("(")[2], int(rest.split()[1])
