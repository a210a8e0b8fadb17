# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep the file with this node's exported accounts up to date; see mailha.sync.accounts.

Only the sender of config-sync uses this, and only with profile=site.
"""

from __future__ import annotations

import json
import os
import threading
from contextlib import suppress
from typing import Mapping

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import contents
from mailha.sync import accounts

KEYS_TIMEOUT = 5.0
"""Timeout for reading the SSH keys from the mail disk, in seconds."""


class AccountExporter:
    """Exports the accounts.

    trouble: why the last export failed, or "" if it succeeded.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._lock = threading.Lock()
        self._signature: list[tuple[int, int, int]] | None = None
        self.trouble = ""

    def poll(self) -> None:
        """Export if an account file has changed. Never touches the mail disk."""
        if self._current_signature() != self._signature:
            self._export({}, may_merge=False)

    def refresh(self) -> None:
        """Export with the current SSH keys. If the mail disk hangs, keep the old keys."""
        machine = self._machine

        def read_keys() -> bytes:
            return json.dumps(accounts.current_keys(machine, contents.read(machine))).encode()

        keys = {}
        # Read in a child process, because a sender that hangs on a dead disk cannot be stopped.
        with suppress(errors.MailhaError):
            keys = json.loads(machine.children.bounded(read_keys, timeout=KEYS_TIMEOUT))
        self._export(keys, may_merge=True)

    def acknowledge(self, digest: str) -> None:
        """Record that the peer has the export with this digest. Raises errors.Failed."""
        with self._lock:
            accounts.acknowledge(self._machine, digest)

    def is_acknowledged(self) -> bool:
        """Return True if the peer has all accounts of this node. Raises errors.Failed."""
        with self._lock:
            return not self.trouble and accounts.is_acknowledged(self._machine)

    def _export(self, keys: Mapping[str, str], *, may_merge: bool) -> None:
        with self._lock:
            self._signature = self._current_signature()
            try:
                site = contents.read(self._machine)
                try:
                    accounts.export(self._machine, site, keys)
                except accounts.NotMerged:
                    if not may_merge:
                        raise
                    self._merge(site)
                    accounts.export(self._machine, site, keys)
                self.trouble = ""
            except errors.MailhaError as error:
                # The next full comparison tries again.
                self.trouble = f"cannot export the accounts: {error}"

    def _merge(self, site: contents.Contents) -> None:
        """Repeat a merge that failed at the start. It may touch the mail disk; see refresh()."""
        def merge() -> bytes:
            accounts.merge(self._machine, site)
            return b""

        self._machine.children.bounded(merge, timeout=accounts.LOCK_TIMEOUT + KEYS_TIMEOUT)

    def _current_signature(self) -> list[tuple[int, int, int]]:
        signature = []
        for path in accounts.SOURCES:
            with suppress(OSError):
                status = os.stat(self._machine.root + path)
                signature.append((status.st_ino, status.st_size, status.st_ctime_ns))
        return signature
