# SPDX-License-Identifier: GPL-2.0-or-later
"""Record the result of a backup for `mailha status`. A full disk here does not stop the backup."""

from __future__ import annotations

import contextlib
import re
from typing import Callable, Iterator, Sequence

from mailha.common import errors
from mailha.node import documents
from mailha.node.files import FileLock
from mailha.node.machine import Machine
from mailha.site.records import history
from mailha.site.records.history import BACKUP, BACKUP_LOCK, BackupResult
from mailha.site.records.watch_settings import STATE_DIRECTORY

_SEPARATOR = "; also "


class BackupRecorder:
    """Records one run of `mailha backup`, and tells the given nodes.

    server: the mail server's group, if the cluster has several. They share one record.
    """

    def __init__(self, machine: Machine, warn: Callable[[str], None], nodes: Sequence[str],
                 server: str = "") -> None:
        self._machine = machine
        self._warn = warn
        self._nodes = nodes
        self._server = server

    def record(self, failure: str) -> None:
        """Record why the backup has failed, or with "" that it has succeeded."""
        if self._server:
            failures = self._failures_of_buddies()
            if failure:
                failures.append(f"'{self._server}': {failure}")
            failure = _SEPARATOR.join(failures)
        now = self._machine.clock.wall()
        result = BackupResult(now, failure, now)
        if failure:
            earlier = documents.read(self._machine, BACKUP, BackupResult)
            result.last_success = earlier.last_success if earlier else None
        try:
            documents.write(self._machine, BACKUP, result)
        except errors.Failed as error:
            self._warn(f"'mailha status' will not show this backup: {error}")
        history.share(self._machine, self._nodes)

    def _failures_of_buddies(self) -> list[str]:
        """Return the recorded failures of the other mail servers, which this result must keep."""
        history.share(self._machine)
        last = history.read(self._machine).backup
        failures = []
        for failure in last.failure.split(_SEPARATOR) if last else ():
            server = re.match(r"'(\S+)': ", failure)
            if server and server[1] != self._server:
                failures.append(failure)
        return failures

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Mark the backup as running, and record an error or an interruption that ends it."""
        lock = self._lock()
        try:
            yield
        except errors.MailhaError as error:
            self.record(error.reason)
            raise
        except KeyboardInterrupt:
            self.record("it was interrupted")
            raise
        finally:
            if lock:
                with contextlib.suppress(errors.Failed):
                    self._machine.files.remove(BACKUP_LOCK)
                lock.release()

    def _lock(self) -> FileLock | None:
        files = self._machine.files
        try:
            if files.exists(BACKUP_LOCK) and not files.is_locked(BACKUP_LOCK):
                # The previous backup was killed. That remains the result until this one ends.
                documents.write(self._machine, BACKUP, history.last_backup(self._machine))
                files.remove(BACKUP_LOCK)
            files.make_directory(STATE_DIRECTORY)
            return files.lock(BACKUP_LOCK)
        except errors.Failed:
            return None     # record() reports the cause
