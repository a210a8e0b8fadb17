# SPDX-License-Identifier: GPL-2.0-or-later
"""Which version of a mail server may open the data: the one that did, or a newer one that may.

A newer release upgrades its database and never goes back. Older software over newer data ends
without mail, Kopano's even with exit code 0; a newer release that starts by a failover, because its
node was updated first, leaves the other node without a way back.

So the version that last ran is recorded beside the data, on the data's own disk, where the node
that takes over can read it. And a newer release needs the administrator's approval, given on the
node with ``mailha accept-version``.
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
from mailha.node.files import of_resource, pack, unpack, write_atomic
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.services.parameters import disk_timeout

NAME = ".mailha-last-run"
LARGEST = 4096
"""Bytes; a record has about 150."""

DIRECTORY = "/var/lib/mailha/accepted"


class VersionCheck:
    """The comparison of the installed version with the one that last ran on the data.

    product: its name for people. software: its name in the record. installed: the version on this
    node. directory: that of the data; without it the parameter data_dir says it.
    """

    def __init__(self, call: Call, machine: Machine, installed: Version, *, product: str,
                 software: str, directory: str = "") -> None:
        self._call = call
        self._machine = machine
        self._installed = installed
        self._product = product
        self._software = software
        self._directory = directory or call.parameters["data_dir"]
        self._accepted = False
        self._before: Record | None = None

    def check(self) -> None:
        """Return if this version may open the data.

        A missing record is a warning: the data of a new installation has none. A damaged one is no
        better than a newer version: a later mailha may have written it for later software.
        Raises errors.NotAllowedHere, and errors.Failed if the disk does not answer.
        """
        try:
            before = read(self._machine, self._directory, disk_timeout(self._call))
        except RecordDamaged as error:
            if not self._is_accepted():
                raise errors.NotAllowedHere(
                    f"it needs {self._command()}: {error.reason}",
                    remedy=f"if no newer {self._product} than {self._installed} has run on this "
                           "data, or a backup is there, run it on this node and clean up the "
                           "resource") from None
            self._accepted = True
            self._call.log.warning(f"{error.reason}; the administrator has approved that "
                                   f"{self._product} {self._installed} opens the data")
            return
        if before is None:
            self._call.log.warning(f"{self._directory} has no record of the version that last ran; "
                                   f"{self._product} {self._installed} is taken for the "
                                   "right one")
            return
        self._before = before
        if self._installed.older(before.version):
            if self._is_accepted() and restored(self._machine, self._call.resource):
                self._accepted = True
                self._call.log.warning(
                    f"{self._directory} says that {before.version} ran on this data; the "
                    f"administrator has approved {self._installed}, whose backup was restored")
                return
            raise errors.NotAllowedHere(
                f"{self._product} {self._installed} on this node is older than {before.version}, "
                f"which ran on this data on node '{before.node}'",
                remedy=update_remedy(self._installed, before.version, self._call.resource))
        if not self._installed.newer_release(before.version):
            return
        if not self._is_accepted():
            raise errors.NotAllowedHere(
                # Within 128 characters: crm_mon shows no more.
                f"{self._product} {self._installed} on this node is a newer release than "
                f"{before.version}: it needs {self._command()}, as it would upgrade the database, "
                "and there is no way back",
                remedy="make a backup first ('mailha backup' on the active node), run it on this "
                       "node, then clean up the resource")
        self._accepted = True

    def _command(self) -> str:
        """Return the command with which the administrator gives the approval."""
        return f"'mailha accept-version {self._call.resource}'"

    def _is_accepted(self) -> bool:
        """Return whether the administrator has approved exactly this version."""
        accepted = accepted_version(self._machine, self._call.resource)
        return accepted is not None and accepted.text == self._installed.text

    def record(self) -> None:
        """Write down, before the server touches the data, that this version runs on it now.

        On a full disk the record may stay as it is where it names this version: mail can still be
        read there, and deleted. Raises errors.Failed in every other case.
        """
        node = self._call.node or "unknown"
        record = Record(self._software, self._installed, node,
                        self._machine.clock.wall())
        try:
            write(self._machine, self._directory, record, disk_timeout(self._call))
        except DiskFull as error:
            if self._before is None or self._before.version != self._installed:
                raise
            self._call.log.warning(f"{error.reason}: no more mail can be taken in; make room there")
        if self._accepted:
            consume(self._machine, self._call.resource)

    def retract(self) -> None:
        """Put the record back as it was: the server has refused the data.

        Or else the older version that was tried would keep the newer one from its own data. A
        failure to do so is only logged.
        """
        try:
            if self._before is None:
                remove(self._machine, self._directory, disk_timeout(self._call))
            else:
                write(self._machine, self._directory, self._before, disk_timeout(self._call))
        except errors.MailhaError as error:
            self._call.log.warning(str(error))


# The record of the version that last ran. The data directory belongs to the mail software, whose
# user may put anything there: the record is never read or written through a symbolic link, and its
# text is checked. Everything that touches the directory runs in a child with a deadline: the disk
# may be dead.

class RecordDamaged(errors.Failed):
    """There is a record and it cannot be understood, so what ran last is unknown."""


class DiskFull(errors.Failed):
    """The disk with the data, or a quota on it, has no space for the record."""


class Record(NamedTuple):
    """What ran last: software ("kopano"), its full version, the node, and seconds since 1970."""

    software: str
    version: Version
    node: str
    when: float

    def content(self) -> bytes:
        """Return the record as it is written, one field a line, for people too."""
        moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(self.when))
        return pack([f"software {self.software}", f"version {self.version}", f"node {self.node}",
                     f"time {moment}"])


def read(machine: Machine, directory: str, timeout: float) -> Record | None:
    """Return the record in a data directory; None if there is none.

    Raises RecordDamaged, errors.Failed if the directory cannot be read, and
    mailha.node.paths.DiskSilent if the disk does not answer within timeout seconds.
    """
    path = _path(directory)

    def work() -> bytes:
        try:
            # O_NONBLOCK: a FIFO of that name would otherwise wait for a writer.
            file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
            try:
                if not stat.S_ISREG(os.fstat(file).st_mode):
                    return b"strange it is no regular file"
                return b"content " + os.read(file, LARGEST + 1)
            finally:
                os.close(file)
        except OSError as error:
            if error.errno == errno.ENOENT:
                return b"absent "
            if error.errno == errno.ELOOP:
                return b"strange it is a symbolic link"
            return b"error " + os.fsencode(error.strerror or "unknown error")

    kind, _, content = paths.touch(machine, path, work, timeout).partition(b" ")
    if kind == b"absent":
        return None
    if kind == b"content":
        return parse(content, path)
    if kind == b"strange":
        raise _damaged_record(path, os.fsdecode(content))
    raise errors.Failed(f"cannot read '{path}': {os.fsdecode(content)}",
                        remedy="see whether the data directory is mounted and readable")


def write(machine: Machine, directory: str, record: Record, timeout: float) -> None:
    """Write the record into a data directory, so that it survives a power cut from here on.

    Raises DiskFull, errors.Failed if it cannot be written for another reason, and
    mailha.node.paths.DiskSilent if the disk does not answer within timeout seconds. The old record
    stays whole in each case.
    """
    path = _path(directory)
    data = record.content()

    def work() -> bytes:
        write_atomic(path, data)
        return b""

    try:
        paths.touch(machine, path, work, timeout)
    except ChildFailed as error:
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        raise (DiskFull if is_full else errors.Failed)(
            f"cannot write '{path}': {_why(error)}",
            remedy="see whether the data's disk is full or read-only") from None


def remove(machine: Machine, directory: str, timeout: float) -> None:
    """Remove the record from a data directory, if there is one. Raises as write() does."""
    path = _path(directory)

    def work() -> bytes:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        return b""

    try:
        paths.touch(machine, path, work, timeout)
    except ChildFailed as error:
        raise errors.Failed(f"cannot remove '{path}': {_why(error)}",
                            remedy="see whether the data's disk is read-only") from None


def _why(error: ChildFailed) -> str:
    """Return why a child could not touch the disk."""
    return os.strerror(error.errno) if error.errno else error.reason


def parse(content: bytes, path: str) -> Record:
    """Return the record in a text; path: for the message.

    Raises RecordDamaged. A record of a later format is damaged too: what it says is not known here.
    """
    if len(content) > LARGEST:
        raise _damaged_record(path, f"it has more than {LARGEST} bytes")
    try:
        fields = dict(line.partition(" ")[::2] for line in unpack(content))
        missing = [name for name in ("software", "version", "node", "time") if not fields.get(name)]
        if missing:
            raise ValueError(f"it has no {missing[0]}")
        version = Version(fields["version"])
        when = _seconds(fields["time"])
    except (errors.MailhaError, ValueError) as error:
        raise _damaged_record(path, str(error)) from None
    return Record(fields["software"], version, fields["node"], when)


def _seconds(moment: str) -> float:
    """Return the seconds since 1970 of a moment in the form in which it is written."""
    return float(calendar.timegm(time.strptime(moment, "%Y-%m-%dT%H:%M:%SZ")))


def _path(directory: str) -> str:
    """Return the path of the record in a data directory."""
    return os.path.join(directory, NAME)


def _damaged_record(path: str, what: str) -> RecordDamaged:
    """Return the error for a record that cannot be understood."""
    return RecordDamaged(f"the record of the last run '{path}' is damaged: {what}",
                         remedy="'mailha accept-version' lets the installed version write it anew")


# The administrator's approval: one file for each resource. It names exactly one version, is valid
# on this node only, and is used up by the start that relies on it. Given for data that have been
# restored from a backup, it lets an older version start over a record that still names a newer one.

class AcceptanceDamaged(errors.Failed):
    """There is an approval of the administrator and it cannot be understood."""


def update_remedy(installed: Version, last: Version, resource: str) -> str:
    """Return what to do on a node whose software is older than the one that last ran."""
    command = "" if last.newer_release(installed) else " (in a pair: 'mailha update')"
    return f"update this node{command}; the older version cannot read the newer data. Only where " \
        f"a backup of {installed} has been restored: 'mailha accept-version --restored {resource}'"


def accept(machine: Machine, resource: str, version: Version, *, restored: bool = False) -> None:
    """Approve that this version starts for the resource on this node, in place of any other.

    restored: whether the data are those of a backup of this version, whatever their record says.
    Raises errors.Failed if it cannot be written.
    """
    path = path_of(resource)
    machine.files.make_directory(DIRECTORY, 0o755)
    machine.files.write_atomic(path, pack([f"version {version}",
                                           *(["restored"] if restored else [])]))


def accepted_version(machine: Machine, resource: str) -> Version | None:
    """Return the version that the administrator has approved for the resource, None without one.

    Compare it with ``.text``: the approval is for exactly that version, packaging included.

    Raises AcceptanceDamaged, and errors.Failed if the file cannot be read.
    """
    found = _read_approval(machine, resource)
    return None if found is None else found[0]


def restored(machine: Machine, resource: str) -> bool:
    """Return whether the approval is for restored data. Raises as accepted_version() does."""
    found = _read_approval(machine, resource)
    return found is not None and found[1]


def consume(machine: Machine, resource: str) -> bool:
    """Remove the approval; return whether there was one.

    Raises errors.Failed if the file cannot be removed.
    """
    return machine.files.remove(path_of(resource))


def _read_approval(machine: Machine, resource: str) -> tuple[Version, bool] | None:
    """Return the version, and whether the data have been restored; None without an approval."""
    path = path_of(resource)
    try:
        content = machine.files.read(path)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise errors.Failed(f"cannot read '{path}': {error.strerror}") from None
    try:
        named, *more = unpack(content)
        if not named.startswith("version ") or more not in ([], ["restored"]):
            raise ValueError
        return Version(named[len("version "):]), bool(more)
    except (ValueError, errors.MailhaError):
        raise _damaged_approval(path) from None


def path_of(resource: str) -> str:
    """Return the approval's path. Raises errors.Failed for a name that no resource has."""
    return of_resource(DIRECTORY, resource)


def _damaged_approval(path: str) -> AcceptanceDamaged:
    """Return the error for an approval that cannot be understood."""
    return AcceptanceDamaged(f"'{path}' does not name one accepted version",
                             remedy="give it again with 'mailha accept-version RESOURCE'")
