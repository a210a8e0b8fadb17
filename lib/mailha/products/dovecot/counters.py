# SPDX-License-Identifier: GPL-2.0-or-later
"""Read and raise the counters of Dovecot's folders, in their files.

`doveadm mailbox update` makes the same changes. But it needs a running Dovecot with its databases,
a user database that can list the users, and one process for each folder.

A folder of any mail format has an index, whose changes are appended to a log (lib-index/
mail-transaction-log.h). A Maildir also has a list of UIDs, which survives the loss of the index.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import struct
import tempfile
import time

from mailha.products.counters import CounterFile, FolderCounters, opened

MAX_SIZE = 512 << 20
"""A larger file is treated as damaged. The list of a million messages has about 100 MiB."""

MAX_LOG_SIZE, MAX_LOG_ITEMS = 64 << 20, 500_000
"""The same for a log, and for its records and fields. Dovecot begins a new log after 1 MiB."""

_MAX_LINE = 4096

_LOG_HEADER = struct.Struct("=BBHII12xQ")
"""Major and minor version, header size, index id, number of this log, modseq at its start."""

_NEWEST_LOG = (1, 3)
"""The version that Dovecot 2.3 and 2.4 write. Another minor version may count differently."""

_INDEX_HEADER = struct.Struct("=16xI4xII28xI4xI")
"""Index id, UIDVALIDITY, next UID, and the number and the size of the log that it includes."""

_VALIDITY_OFFSET, _NEXT_UID_OFFSET = 24, 28

_APPEND, _HEADER_UPDATE, _MODSEQ_UPDATE = 0x2, 0x20, 0x8000
_TYPE_MASK, _EXTERNAL = 0x0FFFFFFF, 0x10000000
"""The types of a log's records. An external record reports a change that is already complete."""

_RECORD_HEADER = struct.Struct("=4BI")


def _content(path: str, limit: int) -> bytes:
    with opened(path) as file:
        size = os.fstat(file.fileno()).st_size
        if size > limit:
            raise ValueError("too large")
        return file.read(size)


def _read_uidlist(path: str) -> FolderCounters:
    with opened(path) as file:
        first, size = file.readline(_MAX_LINE), os.fstat(file.fileno()).st_size
        file.seek(max(len(first), size - _MAX_LINE))
        entries = file.read(_MAX_LINE)
        if size > MAX_SIZE or os.lseek(file.fileno(), 0, os.SEEK_HOLE) < size:
            raise ValueError("a copy could fill the disk")
    validity, next_uid = re.search(rb" V(\d+)", first), re.search(rb" N(\d+)", first)
    if not first.startswith(b"3 ") or not validity or not next_uid:
        raise ValueError("unknown format")
    # Dovecot appends entries without changing the first line.
    last_entry = re.match(rb"\d+(?= )", entries.rstrip(b"\n").rpartition(b"\n")[2])
    last_uid = int(last_entry[0]) if last_entry else 0
    return FolderCounters(int(validity[1]), max(int(next_uid[1]), last_uid + 1))


def _write_uidlist(path: str, counters: FolderCounters) -> None:
    """Replace the file as Dovecot does, so that an interruption leaves the old or the new one."""
    status = os.lstat(path)
    # Each hard link becomes a copy. The more links, the less room all copies together may take.
    content = _content(path, MAX_SIZE // status.st_nlink**2)
    content = re.sub(rb" N\d+", b" N%d" % counters.next_uid, content, count=1)
    descriptor, temporary = tempfile.mkstemp(prefix="temp.", dir=os.path.dirname(path))
    with open(descriptor, "wb") as file:
        file.write(content)
        os.fchown(descriptor, status.st_uid, status.st_gid)
        os.fchmod(descriptor, status.st_mode & 0o666)
        for name in os.listxattr(path, follow_symlinks=False):  # the ACL and the SELinux label
            os.setxattr(descriptor, name, os.getxattr(path, name, follow_symlinks=False))
    os.rename(temporary, path)


def _read_last_validity(path: str) -> FolderCounters:
    """Return the last UIDVALIDITY of a user as if it were a UID: it continues in the same way."""
    return FolderCounters(1, int(_content(path, 8), 16))


def _write_last_validity(path: str, counters: FolderCounters) -> None:
    """Write the number. Dovecot trusts it if an empty file has it too (mailbox-uidvalidity.c)."""
    # If the counter was lost after the backup, Dovecot has begun again with the time.
    number = f"{max(counters.next_uid, int(time.time())):08x}"
    with opened(path, os.O_RDWR) as file:
        status = os.fstat(file.fileno())
        with contextlib.suppress(FileExistsError), open(f"{path}.{number}", "xb") as empty:
            os.fchown(empty.fileno(), status.st_uid, status.st_gid)
        file.write(number.encode())


def _record(kind: int, content: bytes) -> bytes:
    """Return a record of less than 512 bytes."""
    words = (_RECORD_HEADER.size + len(content)) // 4
    return bytes([0x80, 0x80, 0x80, 0x80 | words]) + struct.pack("=I", kind | _EXTERNAL) + content


def _header_fields(content: bytes) -> dict[int, int]:
    """Return the 32-bit fields of the index's header that a record sets, by their offset."""
    fields, position = {}, 0
    while position < len(content):
        offset, size = struct.unpack_from("=HH", content, position)
        for start in range(0, size - 3, 4):
            [fields[offset + start]] = struct.unpack_from("=I", content, position + 4 + start)
        position += 4 + (size + 3) // 4 * 4
    return fields


def _read_index(path: str, log_id: int, log_end: tuple[int, int]) -> tuple[int, int]:
    """Return the UIDVALIDITY and the next UID in the index, which a small folder does not have."""
    try:
        with opened(path) as file:
            header = file.read(_INDEX_HEADER.size)
    except FileNotFoundError:
        return 0, 1
    index_id, validity, next_uid, *included = _INDEX_HEADER.unpack(header)
    if index_id != log_id or tuple(included) > log_end:  # Dovecot would discard the log
        raise ValueError("the index is newer than its log")
    return validity, next_uid


@functools.lru_cache(maxsize=1)  # the present log mostly equals the restored one
def _replay(log: bytes, offset: int, initial: FolderCounters) -> FolderCounters:
    """Return the counters after the records of a log. Raises ValueError and struct.error."""
    validity, next_uid, modseq = initial
    items = 0
    while offset < len(log):
        first, second, third, fourth, kind = _RECORD_HEADER.unpack_from(log, offset)
        # Each byte has seven bits of the size, in units of four bytes.
        size = (first & 127) << 23 | (second & 127) << 16 | (third & 127) << 9 | (fourth & 127) << 2
        start, offset, kind = offset + _RECORD_HEADER.size, offset + size, kind & _TYPE_MASK
        items += size // 8 if kind in (_HEADER_UPDATE, _MODSEQ_UPDATE) else 1
        if not start <= offset <= len(log) or items > MAX_LOG_ITEMS:
            raise ValueError("an incomplete record, or too many")
        modseq += 1  # Dovecot counts only some kinds of records
        if kind == _APPEND:
            [last_uid] = struct.unpack("=I4x", log[start:offset][-8:])
            next_uid = max(next_uid, last_uid + 1)
        elif kind == _HEADER_UPDATE:
            fields = _header_fields(log[start:offset])
            validity = fields.get(_VALIDITY_OFFSET, validity)
            next_uid = max(next_uid, fields.get(_NEXT_UID_OFFSET, 0))
        elif kind == _MODSEQ_UPDATE:
            for _, value in struct.iter_unpack("=IQ", log[start:offset]):
                modseq = max(modseq, value)
    return FolderCounters(validity, next_uid, modseq)


def _read_log(path: str) -> FolderCounters:
    log = _content(path, MAX_LOG_SIZE)
    try:
        major, minor, start, log_id, number, modseq = _LOG_HEADER.unpack_from(log)
        if not (1, 1) <= (major, minor) <= _NEWEST_LOG or start < _LOG_HEADER.size:
            raise ValueError("unknown format")
        validity, next_uid = _read_index(path.removesuffix(".log"), log_id, (number, len(log)))
        return _replay(log, start, FolderCounters(validity, next_uid, modseq))
    except struct.error:
        raise ValueError("incomplete record") from None


def _write_log(path: str, counters: FolderCounters) -> None:
    next_uid = struct.pack("=HHI", _NEXT_UID_OFFSET, 4, counters.next_uid)
    modseq = struct.pack("=IQ", 0, counters.modseq)  # UID 0 stands for the folder
    with opened(path, os.O_RDWR | os.O_APPEND) as file:
        file.write(_record(_HEADER_UPDATE, next_uid) + _record(_MODSEQ_UPDATE, modseq))


LAST_VALIDITY = CounterFile(
    "dovecot-uidvalidity", _read_last_validity, _write_last_validity, is_of_folder=False
)
"""Each new folder of a user gets the next number from this file."""

FILES = (
    LAST_VALIDITY,
    CounterFile("dovecot-uidlist", _read_uidlist, _write_uidlist),
    CounterFile("dovecot.index.log", _read_log, _write_log),
    # The folders of mdbox refer to their messages by the UIDs of this index.
    CounterFile("dovecot.map.index.log", _read_log, _write_log),
)
