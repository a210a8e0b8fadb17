# SPDX-License-Identifier: GPL-2.0-or-later
"""The folders of a running mail server, whose files were copied at different moments."""

from __future__ import annotations

from typing import Collection, NamedTuple, Protocol


class OpenedFolders(NamedTuple):
    """The number of folders that have opened, and a description of each damaged one."""

    number: int
    damaged: list[str]


class MailStore(Protocol):
    """The server's own tools. The methods raise errors.Failed if these cannot run at all.

    directories: real paths. A store ignores those that do not belong to its folders.
    """

    def repair(self, directories: Collection[str]) -> list[str]:
        """Make the indexes agree with the files. Return each remaining problem, with its remedy."""

    def open(self, directories: Collection[str]) -> OpenedFolders:
        """Open at least the folders in these directories."""

    def name(self, directory: str) -> str:
        """Return the mailbox to which a directory belongs, in words; "" if there is none."""
