# SPDX-License-Identifier: GPL-2.0-or-later
"""The file in /run by which a resource without a process runs: "it was started in this boot".

A power loss takes it away, as it takes everything else that was started.

A stop cannot remove it while /run is read-only. A later probe would then find the resource on two
nodes, and Pacemaker would restart the healthy mail on the other one. So that stop writes down in
/var which mark is void.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node.files import of_resource, pack
from mailha.node.machine import Machine

VOID_DIRECTORY = "/var/lib/mailha/void-marks"
"""Holds a file for each resource whose mark could not be removed: when that mark was written. A
later mark has another time."""


class Mark:
    """The mark of one resource on this node.

    directory: of the marks of one agent. resource: OCF_RESOURCE_INSTANCE; that of a clone's
    instance ends in ":0", ":1"..., and each has a mark of its own. Raises errors.Failed for a name
    that no resource has.
    """

    def __init__(self, machine: Machine, directory: str, resource: str) -> None:
        self.path = of_resource(directory, resource)
        self._void = of_resource(VOID_DIRECTORY, resource)
        self._directory = directory
        self._files = machine.files

    def write(self, content: bytes) -> None:
        """Leave the mark with this content, or replace it. Raises errors.Failed."""
        self._files.make_directory(self._directory, 0o755)
        self._files.write_atomic(self.path, content)

    def read(self) -> bytes:
        """Return the content of the mark. Raises errors.Failed."""
        try:
            return self._files.read(self.path)
        except OSError as error:
            raise errors.Failed(f"cannot read '{self.path}': {error.strerror}",
                                remedy="restart the resource") from None

    def is_set(self) -> bool:
        """Return whether the mark is there and not void.

        Raises errors.Failed if that cannot be found out.
        """
        if not self._files.exists(self.path):
            return False
        try:
            return self._files.read(self._void) != self._time()
        except (OSError, errors.Failed):
            return True     # there is no such file, or /var fails, which stops no mail

    def clear(self) -> str:
        """Take the mark away; return a warning if that failed, else an empty text.

        It never raises, because a failed stop fences the node, and nothing runs here that would be
        worth a power off.
        """
        try:
            # Looked at first: on a read-only file system the kernel refuses to remove a file before
            # it finds out that there is none.
            if self._files.exists(self.path):
                self._files.remove(self.path)
        except errors.MailhaError as error:
            return str(error) if self._make_void() else \
                f"{error}; until then a probe takes this resource for running on this node"
        return ""

    def _make_void(self) -> bool:
        """Write down that the mark counts for nothing; return whether that was possible."""
        try:
            self._files.make_directory(VOID_DIRECTORY, 0o755)
            self._files.write_atomic(self._void, self._time())
        except errors.MailhaError:
            return False
        return True

    def _time(self) -> bytes:
        """Return when the mark was written, as a file of VOID_DIRECTORY has it."""
        return pack([repr(self._files.modified(self.path))])
