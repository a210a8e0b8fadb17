# SPDX-License-Identifier: GPL-2.0-or-later
"""A state file in /run, which records that a resource without a process is started on this node.

A reboot or a power loss removes the file, so the resource then counts as stopped, like any daemon.

A stop cannot remove the file while /run is read-only. A later probe would then find the resource on
two nodes, and Pacemaker would restart the healthy mail services on the other node. So in that case
the stop writes a "void mark" in /var, which says that the state file no longer counts.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node.files import pack, resource_path, unpack
from mailha.node.machine import Machine

VOID_DIRECTORY = "/var/lib/mailha/void-marks"
"""Contains a void mark for each resource whose state files could not be removed. A mark holds the
modification time of each of them, so it does not apply to a state file that is written later."""


class StateFile:
    """The state file of one resource on this node.

    directory: holds the state files of one agent.
    resource: OCF_RESOURCE_INSTANCE. Each clone instance (":0", ":1"...) has a separate file.

    Raises errors.Failed for an invalid resource name.
    """

    def __init__(self, machine: Machine, directory: str, resource: str) -> None:
        self.path = resource_path(directory, resource)
        self._void_mark_path = resource_path(VOID_DIRECTORY, resource)
        self._directory = directory
        self._files = machine.files

    def write(self, content: bytes) -> None:
        """Create or replace the state file. Raises errors.Failed."""
        self._files.make_directory(self._directory, 0o755)
        self._files.write_atomic(self.path, content)

    def read(self) -> bytes:
        """Return the content of the state file. Raises errors.Failed."""
        try:
            return self._files.read(self.path)
        except OSError as error:
            raise errors.Failed(f"cannot read '{self.path}': {error.strerror}",
                                remedy="restart the resource") from None

    def is_set(self) -> bool:
        """Return True if the state file exists and is not void.

        Raises errors.Failed if that cannot be determined.
        """
        if not self._files.exists(self.path):
            return False
        void = self._void_timestamps()
        try:
            return not void or self._timestamp() not in void
        except errors.Failed:
            return True

    def clear(self) -> str:
        """Remove the state file. Return a warning if that fails, otherwise "".

        Never raises, because a failed stop fences the node, and this resource has no process that
        would justify a power-off.
        """
        try:
            # Check first: on a read-only file system, unlink fails even if the file does not exist.
            if self._files.exists(self.path):
                self._files.remove(self.path)
        except errors.MailhaError as error:
            return str(error) if self._invalidate() else \
                f"{error}; until then, a probe reports this resource as running on this node"
        return ""

    def _invalidate(self) -> bool:
        """Record that the state file is void. Return True on success."""
        try:
            self._files.make_directory(VOID_DIRECTORY, 0o755)
            timestamps = {*self._void_timestamps(), self._timestamp()}
            self._files.write_atomic(self._void_mark_path, pack(sorted(timestamps)))
        except errors.MailhaError:
            return False
        return True

    def _void_timestamps(self) -> list[str]:
        """Return the times in the resource's void mark."""
        try:
            return unpack(self._files.read(self._void_mark_path))
        except (OSError, ValueError, errors.Failed):
            # There is no void mark, or /var has failed. Neither may stop the mail service.
            return []

    def _timestamp(self) -> str:
        """Return the state file's modification time, in the format used in VOID_DIRECTORY."""
        return repr(self._files.modified(self.path))
