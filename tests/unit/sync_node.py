# SPDX-License-Identifier: GPL-2.0-or-later
"""A config-sync node in a directory. The real rsync copies its files to another such node."""

from __future__ import annotations

import grp
import os
import pwd
import subprocess
import tempfile
from pathlib import Path
from typing import Any, Callable, Iterable

import cli_machine
import this_host
from cli_machine import CliResult

from mailha.node.machine import Machine
from mailha.sync import link, receiving
from mailha.sync.kept import KeptCopies
from mailha.sync.link import SyncRequest
from mailha.sync.scanning import EVERYTHING, Scanner
from mailha.sync.selection import Selection
from mailha.sync.settings import SyncPlaces

RESOURCE = "config"


class SyncNode:
    """A node whose root is a directory. The user who runs the test acts as its root user.

    root: created if it does not exist; existing files stay.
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
        """Return the real location of a path of the node."""
        return self.root / path.lstrip("/")

    def write(self, path: str, text: str) -> None:
        """Write a file, and the directories above it."""
        file = self.path(path)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def read(self, path: str) -> str:
        """Return the content of a file."""
        return self.path(path).read_text()

    def kept(self) -> list[str]:
        """Return the path and the reason of each kept copy, sorted."""
        return sorted(f"{copy.path} {copy.why}"
                      for copy in KeptCopies(self.machine, self.places).listing())


def replicate(source: SyncNode, target: SyncNode, paths: Iterable[str] = (EVERYTHING,), *,
              generation: int = 1, session: int = 0, files: bool = True,
              between: Callable[[], object] = lambda: None, **more: Any) -> dict[str, Any]:
    """Replicate some paths from one node to another, and return the receiver's reply.

    files: False to send only the request. between: called after the scan, before rsync.
    more: further fields of the request.
    """
    this_host.require("rsync")
    selection = more.pop("selection", Selection(["/etc"]))
    request = SyncRequest(RESOURCE, source.root.name, selection, generation, session,
                          whole=frozenset(paths), **more)
    request.set_entries(Scanner(source.machine, selection).scan(request.whole))
    between()
    if not files:
        return receiving.apply(target.machine, request)
    with tempfile.TemporaryDirectory(dir=target.root) as staging:
        names = b"".join(b"." + os.fsencode(path) + b"\0" for path in request.entries)
        subprocess.run(["rsync", *link.OPTIONS, *link.FILE_LIST_OPTIONS, f"{source.root}/",
                        staging],
                       input=names, check=True)
        return receiving.apply(target.machine, request, staging)


def call(node: SyncNode, *argv: str) -> CliResult:
    """Run `mailha sync` on a node. Line breaks in its stdout become spaces."""
    result = cli_machine.call(node.machine, "sync", *argv)
    return result._replace(out=" ".join(result.out.split()))
