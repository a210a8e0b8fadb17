# SPDX-License-Identifier: GPL-2.0-or-later
"""The remote shell for rsync: run the ssh command in the arguments, and drop the login's text.

rsync fails with "protocol incompatibility" if any byte precedes the output of its server. This file
runs as a program for each transfer, so it imports nothing from mailha.
"""

from __future__ import annotations

import os
import re
import signal
import sys

PROTOCOL_VERSION = re.compile(rb"[\x1e-\x28]\0\0\0")
"""The first bytes from an rsync server: a 32-bit number. rsync 3 sends 30 or more, and accepts up
to 40."""

CHUNK = 1 << 16


def relay(source: int) -> None:
    """Copy the output of the rsync server to stdout."""
    data = b""
    while not (start := PROTOCOL_VERSION.search(data)):
        chunk = os.read(source, CHUNK)
        if not chunk:
            return
        data = data[-3:] + chunk
    data = data[start.start():]
    os.set_blocking(1, True)
    while data:
        written = os.write(1, data)
        data = data[written:] or os.read(source, CHUNK)


def main(login: list[str]) -> None:
    """Relay in a child. This process becomes ssh, because rsync signals it and reads its status."""
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    reader, writer = os.pipe()
    if os.fork():
        os.dup2(writer, 1)
        os.execvp(login[0], login)
    os.close(writer)
    os.close(0)
    relay(reader)


if __name__ == "__main__":
    main(sys.argv[1:])
