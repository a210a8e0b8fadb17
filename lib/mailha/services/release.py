# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide whether the installed version of a mail server may open the data.

A newer release upgrades the database irreversibly. Older software fails on newer data, and Kopano
even exits with status 0 when that happens. If one node is updated first and a failover starts the
newer release there, the other node can no longer take over.

The version that last ran is therefore recorded on the data disk, where either node can read it.
This module calls that file the record. A newer release needs the administrator's approval, given
with ``mailha accept-version`` on the node where that release is installed.
"""

from __future__ import annotations

import calendar
import contextlib
import errno
import os
import stat
import time
from typing import NamedTuple

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import paths
from mailha.node.commands import ChildFailed
from mailha.node.files import pack, resource_path, unpack, write_atomic
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.services.parameters import disk_timeout

RECORD_FILE_NAME = ".mailha-last-run"
MAX_RECORD_SIZE = 4096
"""The maximum size of a record in bytes. A typical record is about 150 bytes."""

APPROVAL_DIRECTORY = "/var/lib/mailha/accepted"


def needs_approval(installed: Version, last: Version, *, for_each_build: bool) -> bool:
    """Return True if the installed version would upgrade the data of the one that ran last."""
    return last.older(installed) if for_each_build else installed.newer_release(last)


class VersionCheck:
    """Compares the installed version with the version that last ran on the data.

    installed: the version on this node.
    product: the product's name in messages.
    software: the product's name in the record.
    directory: the data directory. The default is the 'data_dir' parameter.
    for_each_build: each newer version counts as a new release.
    """

    def __init__(self, call: Call, machine: Machine, installed: Version, *, product: str,
                 software: str, directory: str = "", for_each_build: bool = False) -> None:
        self._call = call
        self._machine = machine
        self._installed = installed
        self._product = product
        self._software = software
        self._directory = directory or call.parameters["data_dir"]
        self._for_each_build = for_each_build
        self._accepted = False
        self._previous: Record | None = None

    def check(self) -> None:
        """Return normally if this version may open the data.

        A missing record is accepted, because a new installation has none. A damaged record
        needs the administrator's approval, like a newer version: it may be in the format of a later
        mailha, and name a later version of the mail server.

        Raises errors.NotAllowedHere, or errors.Failed if the disk does not respond.
        """
        try:
            last_run = read(self._machine, self._directory, disk_timeout(self._call))
        except RecordDamaged as error:
            if not self._is_accepted():
                raise errors.NotAllowedHere(
                    f"the start needs {self._approval_command()}: {error.reason}",
                    remedy=f"if no {self._product} newer than {self._installed} has run on this "
                           "data, or if you have a backup, run that command on this node and clean "
                           "up the resource") from None
            self._accepted = True
            self._call.log.warning(f"{error.reason}; the administrator has allowed "
                                   f"{self._product} {self._installed} to open the data")
            return
        if last_run is None:
            return
        self._previous = last_run
        if self._installed.older(last_run.version):
            if self._is_accepted() and restored(self._machine, self._call.resource):
                self._accepted = True
                self._call.log.warning(
                    f"the record in {self._directory} shows that {last_run.version} ran on this "
                    f"data; the administrator has approved {self._installed} for a restored backup")
                return
            raise errors.NotAllowedHere(
                f"{self._product} {self._installed} on this node is older than {last_run.version}, "
                f"which ran on this data on node '{last_run.node}'",
                remedy=update_remedy(self._installed, last_run.version, self._call.resource))
        if not needs_approval(self._installed, last_run.version,
                              for_each_build=self._for_each_build):
            return
        if not self._is_accepted():
            raise errors.NotAllowedHere(
                # Keep this within 128 characters, which is all that crm_mon shows.
                f"{self._product} {self._installed} on this node is a newer release than "
                f"{last_run.version}: it needs {self._approval_command()}, because it upgrades "
                "the database irreversibly",
                remedy="make a backup first ('mailha backup' on the active node), run "
                       "accept-version on this node, then clean up the resource")
        self._accepted = True

    def _approval_command(self) -> str:
        """Return the command that the administrator runs to approve this version."""
        return f"'mailha accept-version {self._call.resource}'"

    def _is_accepted(self) -> bool:
        """Return True if the administrator has approved exactly this version."""
        accepted = accepted_version(self._machine, self._call.resource)
        return accepted is not None and accepted.text == self._installed.text

    def record(self) -> None:
        """Record that this version is using the data. Call this before the server opens the data.

        A full disk is tolerated if the record already contains this version, because users can
        still read and delete mail. Raises errors.Failed for any other write failure.
        """
        if self._previous is None and not self._accepted:
            self._call.log.warning(f"{self._directory} has no record of the version that last ran; "
                                   f"assuming that {self._product} {self._installed} is correct")
        node = self._call.node or "unknown"
        record = Record(self._software, self._installed, node,
                        self._machine.clock.wall())
        try:
            write(self._machine, self._directory, record, disk_timeout(self._call))
        except DiskFull as error:
            if self._previous is None or self._previous.version != self._installed:
                raise
            self._call.log.warning(f"{error.reason}: no new mail can be accepted; free some space")
        if self._accepted:
            remove_approval(self._machine, self._call.resource)

    def retract(self) -> None:
        """Restore the previous record, because the server has refused the data.

        Otherwise the record would name a version that never ran on the data, and could block the
        version that did. A failure is only logged.
        """
        try:
            if self._previous is None:
                remove(self._machine, self._directory, disk_timeout(self._call))
            else:
                write(self._machine, self._directory, self._previous, disk_timeout(self._call))
        except errors.MailhaError as error:
            self._call.log.warning(str(error))


# The record of the version that last ran. The mail software's user owns the data directory and can
# put anything there. So the record is never accessed through a symbolic link, and its text is
# validated. Every access runs in a child process with a deadline, because the disk may be dead.

class RecordDamaged(errors.Failed):
    """The record exists but cannot be parsed, so the version that last ran is unknown."""


class DiskFull(errors.Failed):
    """There is no space for the record, because the data disk is full or a quota is exceeded."""


class Record(NamedTuple):
    """Describes the last run on the data.

    software: the product, such as "kopano".
    version: its full version.
    node: the node on which it ran.
    when: the time in seconds since 1970.
    """

    software: str
    version: Version
    node: str
    when: float

    def content(self) -> bytes:
        """Return the content of the record file, with one readable field on each line."""
        timestamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(self.when))
        return pack([f"software {self.software}", f"version {self.version}", f"node {self.node}",
                     f"time {timestamp}"])


def read(machine: Machine, directory: str, timeout: float) -> Record | None:
    """Return the record in a data directory; None if there is none.

    Raises RecordDamaged, errors.Failed if the directory cannot be read, or
    mailha.node.paths.DiskTimedOut if the disk does not respond within `timeout` seconds.
    """
    path = _path(directory)

    def work() -> bytes:
        try:
            # O_NONBLOCK: a FIFO of that name would otherwise wait for a writer.
            file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
            try:
                if not stat.S_ISREG(os.fstat(file).st_mode):
                    return b"strange it is not a regular file"
                return b"content " + os.read(file, MAX_RECORD_SIZE + 1)
            finally:
                os.close(file)
        except OSError as error:
            if error.errno == errno.ENOENT:
                return b"absent "
            if error.errno == errno.ELOOP:
                return b"strange it is a symbolic link"
            return b"error " + os.fsencode(error.strerror or "unknown error")

    kind, _, content = paths.access_in_child(machine, path, work, timeout).partition(b" ")
    if kind == b"absent":
        return None
    if kind == b"content":
        return parse(content, path)
    if kind == b"strange":
        raise _damaged_record(path, os.fsdecode(content))
    raise errors.Failed(f"cannot read '{path}': {os.fsdecode(content)}",
                        remedy="check that the data directory is mounted and readable")


def write(machine: Machine, directory: str, record: Record, timeout: float) -> None:
    """Write the record into a data directory, and sync it to the disk.

    Raises DiskFull, mailha.node.paths.DiskTimedOut if the disk does not respond within `timeout`
    seconds, or errors.Failed for other errors. The old record stays intact in each case.
    """
    path = _path(directory)
    data = record.content()

    def work() -> bytes:
        write_atomic(path, data)
        return b""

    try:
        paths.access_in_child(machine, path, work, timeout)
    except ChildFailed as error:
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        raise (DiskFull if is_full else errors.Failed)(
            f"cannot write '{path}': {_describe_error(error)}",
            remedy="check whether the data disk is full or read-only") from None


def remove(machine: Machine, directory: str, timeout: float) -> None:
    """Remove the record, if any, from a data directory. Raises the same errors as write()."""
    path = _path(directory)

    def work() -> bytes:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        return b""

    try:
        paths.access_in_child(machine, path, work, timeout)
    except ChildFailed as error:
        raise errors.Failed(f"cannot remove '{path}': {_describe_error(error)}",
                            remedy="check whether the data disk is read-only") from None


def _describe_error(error: ChildFailed) -> str:
    """Return why a child process could not access the disk."""
    return os.strerror(error.errno) if error.errno else error.reason


def parse(content: bytes, path: str) -> Record:
    """Parse a record. The path is used only in the error message.

    Raises RecordDamaged if the record is invalid or is in a later format.
    """
    if len(content) > MAX_RECORD_SIZE:
        raise _damaged_record(path, f"it is larger than {MAX_RECORD_SIZE} bytes")
    try:
        fields = dict(line.partition(" ")[::2] for line in unpack(content))
        missing = [name for name in ("software", "version", "node", "time") if not fields.get(name)]
        if missing:
            raise ValueError(f"the '{missing[0]}' field is missing")
        version = Version(fields["version"])
        when = _parse_timestamp(fields["time"])
    except (errors.MailhaError, ValueError) as error:
        raise _damaged_record(path, str(error)) from None
    return Record(fields["software"], version, fields["node"], when)


def _parse_timestamp(timestamp: str) -> float:
    """Convert a timestamp from the record to seconds since 1970."""
    return float(calendar.timegm(time.strptime(timestamp, "%Y-%m-%dT%H:%M:%SZ")))


def _path(directory: str) -> str:
    """Return the path of the record in a data directory."""
    return os.path.join(directory, RECORD_FILE_NAME)


def _damaged_record(path: str, problem: str) -> RecordDamaged:
    """Return the error for a record that cannot be parsed."""
    return RecordDamaged(f"the record of the last run '{path}' is damaged: {problem}",
                         remedy="'mailha accept-version' lets the installed version rewrite it")


# The administrator's approval: one file for each resource. It names exactly one version, is valid
# on this node only, and is removed by the start that uses it. An approval for a restored backup
# lets an older version start although the record still names a newer one.

class AcceptanceDamaged(errors.Failed):
    """The approval file exists but cannot be parsed."""


def update_remedy(installed: Version, last_version: Version, resource: str) -> str:
    """Return the remedy for a node whose software is older than the version that last ran."""
    command = "" if last_version.newer_release(installed) else " (in a pair: 'mailha update')"
    return f"update this node{command}; the older version cannot read the newer data. Only if " \
        f"a backup of {installed} has been restored: 'mailha accept-version --restored {resource}'"


def accept(machine: Machine, resource: str, version: Version, *, restored: bool = False) -> None:
    """Approve this version for the resource on this node, replacing any earlier approval.

    restored: True if the data is a restored backup of this version. The version may then start
        even if the record names a newer one.

    Raises errors.Failed if the approval cannot be written.
    """
    path = path_of(resource)
    machine.files.make_directory(APPROVAL_DIRECTORY, 0o755)
    machine.files.write_atomic(path, pack([f"version {version}",
                                           *(["restored"] if restored else [])]))


def accepted_version(machine: Machine, resource: str) -> Version | None:
    """Return the version that the administrator has approved for the resource, or None.

    Compare its ``.text``, because the approval is for exactly that version, including the package
    revision.

    Raises AcceptanceDamaged, or errors.Failed if the file cannot be read.
    """
    approval = _read_approval(machine, resource)
    return None if approval is None else approval[0]


def restored(machine: Machine, resource: str) -> bool:
    """Return True if the approval is for restored data.

    Raises the same errors as accepted_version().
    """
    approval = _read_approval(machine, resource)
    return approval is not None and approval[1]


def remove_approval(machine: Machine, resource: str) -> bool:
    """Remove the approval. Return True if there was one.

    Raises errors.Failed if the file cannot be removed.
    """
    return machine.files.remove(path_of(resource))


def _read_approval(machine: Machine, resource: str) -> tuple[Version, bool] | None:
    """Return the approved version and the "restored" flag, or None without an approval."""
    path = path_of(resource)
    try:
        content = machine.files.read(path)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise errors.Failed(f"cannot read '{path}': {error.strerror}") from None
    try:
        first_line, *other_lines = unpack(content)
        if not first_line.startswith("version ") or other_lines not in ([], ["restored"]):
            raise ValueError
        return Version(first_line[len("version "):]), bool(other_lines)
    except (ValueError, errors.MailhaError):
        raise _damaged_approval(path) from None


def path_of(resource: str) -> str:
    """Return the path of the approval. Raises errors.Failed for an invalid resource name."""
    return resource_path(APPROVAL_DIRECTORY, resource)


def _damaged_approval(path: str) -> AcceptanceDamaged:
    """Return the error for an approval that cannot be parsed."""
    return AcceptanceDamaged(f"'{path}' does not contain exactly one accepted version",
                             remedy="run 'mailha accept-version RESOURCE' again")
