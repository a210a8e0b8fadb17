# SPDX-License-Identifier: GPL-2.0-or-later
"""Mailboxes in real directories, and fake Cyrus commands that work on them."""

from __future__ import annotations

import os
import struct
import zlib
from pathlib import Path
from typing import Any, List

from cyrus_instance import BIN
from fake_machine import FakeMachine, Ran

from mailha.node.commands import ChildResult
from mailha.products.cyrus import index

HEADER = (b'\xa1\x02\x8b\rCyrus mailbox header\n"The best thing about this system was that it had '
          b'lots of goals."\n\t--Jim Morris on Andrew\n\twlf7i5z9\n\nben\tlrs\t\n')
"""cyrus.header as 3.2.6 writes it."""


def write(path: Path, counted: int, present: int, *, version: int = 17, size: int = 112) -> str:
    """Write an index. counted: the messages that its header claims. present: its records."""
    start = index.HEADER_SIZES.get(version, 160)
    header = bytearray(struct.pack(">6I", 1, 0, version, start, size, counted).ljust(start, b"\1"))
    header[-4:] = struct.pack(">I", zlib.crc32(header[:-4]))
    records = b"".join(struct.pack(">I28xI", uid, 0).ljust(size, b"\2")
                       for uid in range(1, present + 1))
    path.write_bytes(header + records)
    return str(path)


class Mailboxes:
    """The mailboxes of one partition.

    listed: the names in Cyrus's mailbox list. reconstructed: the names passed to reconstruct.
    """

    def __init__(self, machine: FakeMachine, partition: Path) -> None:
        self.partition = partition
        self.listed: List[str] = []
        self.reconstructed: List[str] = []
        self._machine = machine
        machine.files.put(f"{BIN}/cyr_info", b"\x7fELF")
        self.repair_commands()
        # The copies of repaired mailboxes are real directories, too.
        fake = machine.files.names
        files: Any = machine.files
        files.names = lambda path: sorted(os.listdir(path)) \
            if path.startswith(str(partition)) and os.path.isdir(path) else fake(path)

    def repair_commands(self) -> None:
        """Make all commands work again."""
        for name, function in (("ctl_mboxlist", self._list), ("mbpath", self._paths),
                               ("reconstruct", self._reconstruct)):
            self._machine.files.put(f"{BIN}/{name}", b"\x7fELF")
            self._machine.children.answer([f"{BIN}/{name}"], function=function)

    def place(self, name: str) -> Path:
        """Return the directory of a mailbox."""
        return self.partition / name.replace(".", "/")

    def add(self, name: str, *, damaged: bool = False) -> Path:
        """Create a mailbox with two messages, and return its directory."""
        place = self.place(name)
        place.mkdir(parents=True, exist_ok=True)
        for file, content in (("cyrus.header", HEADER), ("1.", b"one"), ("2.", b"two")):
            (place / file).write_bytes(content)
        write(place / index.NAME, 2 + damaged, 2)
        self.listed.append(name)
        return place

    def is_damaged(self, name: str) -> bool:
        """Return True if Cyrus would refuse to open the mailbox."""
        return index.is_damaged(str(self.place(name) / index.NAME))

    def _list(self, ran: Ran) -> ChildResult:
        return ChildResult(0, "".join(f"{name}\t0 default\n" for name in self.listed).encode(), b"")

    def _paths(self, ran: Ran) -> ChildResult:
        names = ran.argv[ran.argv.index("--") + 1:]
        return ChildResult(0, "".join(f"{self.place(name)}\n" for name in names
                                      if name in self.listed).encode(), b"")

    def _reconstruct(self, ran: Ran) -> ChildResult:
        self.reconstructed.append(ran.argv[-1])
        return ChildResult(0, b"", b"")
