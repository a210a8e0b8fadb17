# SPDX-License-Identifier: GPL-2.0-or-later
"""The simulated Kopano release, and the differences between releases.

The release is read from the file ``version`` next to the package. A test upgrades a node by writing
another number into it.
"""

from __future__ import annotations

from pathlib import Path
from typing import Tuple

VERSION_FILE = Path("/usr/lib/kopano-standin/version")
DEFAULT = "8.7.25"

Numbers = Tuple[int, int, int, int]

# Database revisions by release. All three were seen in real databases, 118 up to 11.0.2. The
# releases for the first two are invented.
_DATABASE_REVISIONS = (
    ((8, 0, 0, 0), 70),
    ((8, 5, 0, 0), 71),
    ((8, 7, 0, 0), 118),
)


class Release:
    """One release of Kopano, such as 8.7.25, and the behaviour that depends on it."""

    def __init__(self, text: str) -> None:
        """Parse ``text``, one to four numbers with dots. Raises ValueError."""
        parts = text.strip().split(".")
        if not 1 <= len(parts) <= 4 or not all(part.isdigit() for part in parts):
            raise ValueError(f"release {text.strip()!r} is not one to four numbers with dots")
        numbers = [int(part) for part in parts] + [0, 0, 0]
        self.text = text.strip()
        self.numbers: Numbers = (numbers[0], numbers[1], numbers[2], numbers[3])

    @classmethod
    def installed(cls, path: Path = VERSION_FILE) -> Release:
        """Return the release that ``path`` names, or the default one where there is no file."""
        try:
            return cls(path.read_text(encoding="ascii"))
        except FileNotFoundError:
            return cls(DEFAULT)

    @property
    def on_the_wire(self) -> str:
        """The release as the SOAP logon spells it (measured: ``0,8,7,25``)."""
        return "0," + ",".join(str(number) for number in self.numbers[:3])

    @property
    def database_revision(self) -> int:
        """The revision up to which this release upgrades a database."""
        return max(revision for since, revision in _DATABASE_REVISIONS if self.numbers >= since)

    @property
    def reconnects_after_refusal(self) -> bool:
        """True if the server reconnects after a refused connection: 8.7.13, 9.0.7, 10.0.5."""
        since = {8: (8, 7, 13, 0), 9: (9, 0, 7, 0), 10: (10, 0, 5, 0)}
        return self.numbers >= since.get(self.numbers[0], (0, 0, 0, 0))

    @property
    def daemonises(self) -> bool:
        """True if a start without -F goes into the background, as in 8.x up to 8.7.25."""
        return self.numbers < (8, 7, 80, 0)

    @property
    def writes_pid_files(self) -> bool:
        """True if ``pid_file`` has an effect. It is obsolete since 10.0."""
        return self.numbers < (10, 0, 0, 0)

    @property
    def kills_its_group(self) -> bool:
        """True if a server that cannot bind sends SIGTERM to its whole process group."""
        return self.numbers < (8, 7, 80, 0)

    @property
    def can_use_lmtp_threads(self) -> bool:
        """True if the dagent reads ``process_model``. Before 8.7 it always forks (DAgent.cpp)."""
        return self.numbers >= (8, 7, 0, 0)

    @property
    def defaults_to_lmtp_threads(self) -> bool:
        """True if the dagent without plugins defaults to a thread for each client: from 9.0."""
        return self.numbers >= (8, 7, 81, 0)

    @property
    def logs_lost_lmtp_clients(self) -> bool:
        """True if the dagent logs a client that disconnects: 11.0.2, not 8.7.25 (measured)."""
        return self.numbers >= (11, 0, 0, 0)

    @property
    def refusal_without_unicode(self) -> int:
        """The error for a client without Unicode: 0 for none, as up to 9.0.0."""
        if self.numbers < (9, 0, 1, 0):
            return 0
        return 0x80000031 if self.numbers >= (11, 0, 2, 0) else 0x80040103

    def has_listen_key(self, service: str) -> bool:
        """True if ``service`` has a key like ``server_listen``: server 8.5.0, others 8.6.81."""
        return self.numbers >= ((8, 5, 0, 0) if service == "server" else (8, 6, 81, 0))

    @property
    def has_bind_keys(self) -> bool:
        """True if ``server_bind`` and the old port keys are still read. 8.6.82 removed them."""
        return self.numbers < (8, 6, 82, 0)
