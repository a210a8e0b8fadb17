# SPDX-License-Identifier: GPL-2.0-or-later
"""A node of the replication in a directory, whose files a real rsync brings to another one."""

from __future__ import annotations

import grp
import os
import pwd
import subprocess
import tempfile
from pathlib import Path
from typing import Any, Callable, Iterable

import cli_machine
from cli_machine import Said

from mailha.node.machine import Machine
from mailha.sync import link, receiving
from mailha.sync.kept import KeptCopies
from mailha.sync.link import SyncRequest
from mailha.sync.scanning import EVERYTHING, Scanner
from mailha.sync.selection import Selection
from mailha.sync.settings import SyncPlaces

RESOURCE = "config"


class SyncNode:
    """A node whose root is a directory; who runs the test is its root.

    root: made if it is not there; what is there already stays.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        for name in ("etc", "proc/self", "proc/net", "run", "var/lib/dpkg"):
            (root / name).mkdir(parents=True, exist_ok=True)
        for path in ("/proc/self/mountinfo", "/proc/net/fib_trie", "/proc/net/if_inet6",
                     "/etc/hosts"):
            self.write(path, "")
        self.write("/etc/hostname", "host\n")
        user, group = pwd.getpwuid(os.getuid()).pw_name, grp.getgrgid(os.getgid()).gr_name
        self.write("/etc/passwd", f"{user}:x:{os.getuid()}:{os.getgid()}::/:/bin/sh\n")
        self.write("/etc/group", f"{group}:x:{os.getgid()}:\n")
        self.machine = Machine(str(root))
        self.places = SyncPlaces(RESOURCE)

    def path(self, path: str) -> Path:
        """Return where a path of the node is on this machine."""
        return self.root / path.lstrip("/")

    def write(self, path: str, text: str) -> None:
        """Write a file, and the directories above it."""
        place = self.path(path)
        place.parent.mkdir(parents=True, exist_ok=True)
        place.write_text(text)

    def read(self, path: str) -> str:
        """Return the content of a file."""
        return self.path(path).read_text()

    def kept(self) -> list[str]:
        """Return the kept copies: the path each is of, and why it was kept, sorted."""
        return sorted(f"{copy.path} {copy.why}"
                      for copy in KeptCopies(self.machine, self.places).listing())


def bring(source: SyncNode, target: SyncNode, paths: Iterable[str] = (EVERYTHING,), *,
          generation: int = 1, session: int = 0, files: bool = True,
          between: Callable[[], object] = lambda: None, **more: Any) -> dict[str, Any]:
    """Have what is at some paths of a node put on another, as the receiver does; return its answer.

    files: whether they are sent, too. between: done when the order is written, and before they are.
    more: of the order.
    """
    selection = more.pop("selection", Selection(["/etc"]))
    order = SyncRequest(RESOURCE, source.root.name, selection, generation, session,
                        whole=frozenset(paths), **more)
    order.set_entries(Scanner(source.machine, selection).scan(order.whole))
    between()
    if not files:
        return receiving.apply(target.machine, order)
    with tempfile.TemporaryDirectory(dir=target.root) as staging:
        names = b"".join(b"." + os.fsencode(path) + b"\0" for path in order.entries)
        subprocess.run(["rsync", *link.OPTIONS, *link.LISTED, f"{source.root}/", staging],
                       input=names, check=True)
        return receiving.apply(target.machine, order, staging)


def call(where: SyncNode, *argv: str) -> Said:
    """Call `mailha sync` on a node; what it prints comes without its line breaks."""
    said = cli_machine.call(where.machine, "sync", *argv)
    return said._replace(out=" ".join(said.out.split()))
