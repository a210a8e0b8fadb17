# SPDX-License-Identifier: GPL-2.0-or-later
"""A process that removes the lab when the demo exits.

The demo cannot clean up after SIGKILL or a second interrupt. The guardian reads a pipe from the
demo, which closes however the demo ends.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from twonode.lab import Lab

KEEP = b"keep"


class Guardian:
    """The demo's end of the pipe."""

    def __init__(self, name: str) -> None:
        """Start a guardian for the lab of this name."""
        # A new session protects it from Ctrl-C and from a closed terminal.
        self._process = subprocess.Popen(
            [sys.executable, "-m", "failover.guardian", name], stdin=subprocess.PIPE,
            cwd=Path(__file__).resolve().parents[1], start_new_session=True)

    def dismiss(self, *, keep: bool) -> None:
        """Close the pipe, and wait until the guardian has removed the lab.

        keep: leave the lab running instead.
        """
        assert self._process.stdin is not None
        if keep:
            self._process.stdin.write(KEEP)
        self._process.stdin.close()
        self._process.wait()


def main() -> None:
    """Wait until the parent exits, then remove the lab named in argv."""
    if sys.stdin.buffer.read() != KEEP:
        Lab(sys.argv[1]).down()


if __name__ == "__main__":
    main()
