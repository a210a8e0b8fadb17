# SPDX-License-Identifier: GPL-2.0-or-later
"""Read and raise the counters of Dovecot's folders, in their files.

`doveadm mailbox update` makes the same changes. But it needs a running Dovecot with its databases,
a user database that can list the users, and one process for each folder.

A folder of any mail format has an index, whose changes are appended to a log (lib-index/
mail-transaction-log.h). A Maildir also has a list of UIDs, which survives the loss of the index.

A power cut can tear a log, and a live backup can have an index that is newer than its log. Dovecot
discards such a log with all that was appended to it, but keeps the UIDVALIDITY. So the log is
repaired first.
"""

from __future__ import annotations

import contextlib
import functools
import math
import os
import re
import struct
import sys
import tempfile
import time
from typing import NamedTuple

from mailha.products.counters import CounterFile, FolderCounters, opened

MAX_SIZE = 512 << 20
"""A larger file is treated as damaged. The list of a million messages has about 100 MiB."""

MAX_LOG_SIZE, MAX_LOG_ITEMS = 64 << 20, 500_000
"""The same for a log, and for its records and fields. Dovecot begins a new log after 1 MiB."""

_MAX_LINE = 4096

_UIDLIST = "dovecot-uidlist"

_ENTRY = re.compile(rb"(\d+) (?:[A-Z][^ \0]* )*:[^/\0]+\n")
"""A line of that list: the UID, optional fields, and the name of the file."""

_SECTOR_SIZE = 512

_LOG_HEADER = struct.Struct("=BBHIIIIIQ")
"""The fields of _LogHeader. The flags for the byte order follow them."""

_LOG_FLAGS = struct.pack("=B7x", 1 if sys.byteorder == "little" else 0)

_NEWEST_LOG = (1, 3)
"""The version that Dovecot 2.3 and 2.4 write. Another minor version may count differently."""

_INDEX_HEADER = struct.Struct("=B3xI8xI4xII28xI4xI")
"""Major version, header size, and the fields of _Index but the last."""

_INDEX_VERSION = 7

_MAX_INDEX_HEADER = 1 << 20

_MODSEQ_EXTENSION = re.compile(re.escape(struct.pack("=H", 6)) + rb"modseq..(.{8})", re.DOTALL)
"""The end of that extension's header in an index, and the highest modseq."""

_FLAGS_OFFSET, _VALIDITY_OFFSET, _NEXT_UID_OFFSET = 20, 24, 28

_NEEDS_CHECK = 0x2 | 0x4
"""HAVE_DIRTY and FSCKD. With these flags, Dovecot compares the index with the stored messages."""

_APPEND, _HEADER_UPDATE, _MODSEQ_UPDATE, _BOUNDARY = 0x2, 0x20, 0x8000, 0x80000
_TYPE_MASK, _EXTERNAL = 0x0FFFFFFF, 0x10000000
"""The types of a log's records. An external record reports a change that is already complete."""

_RECORD_HEADER = struct.Struct("=4BI")


class _LogHeader(NamedTuple):
    """modseq: that at the start of the log."""

    major: int
    minor: int
    size: int
    index_id: int
    number: int
    previous_number: int
    previous_size: int
    created: int
    modseq: int


class _Index(NamedTuple):
    """log_number, log_size: the log whose changes the index includes, and how much of it."""

    index_id: int
    validity: int
    next_uid: int
    log_number: int
    log_size: int
    modseq: int


def _content(path: str, limit: int) -> bytes:
    with opened(path) as file:
        size = os.fstat(file.fileno()).st_size
        if size > limit:
            raise ValueError("too large")
        return file.read(size)


def _read_uidlist(path: str) -> FolderCounters:
    counters, last_uid = _read_ends(path)
    # Dovecot appends entries without changing the first line.
    return counters._replace(next_uid=max(counters.next_uid, last_uid + 1))


def _read_ends(path: str) -> tuple[FolderCounters, int]:
    """Return the counters in the first line of a list of UIDs, and the UID of its last line."""
    with opened(path) as file:
        first, size = file.readline(_MAX_LINE), os.fstat(file.fileno()).st_size
        file.seek(max(len(first), size - _MAX_LINE))
        entries = file.read(_MAX_LINE)
        if size > MAX_SIZE or os.lseek(file.fileno(), 0, os.SEEK_HOLE) < size:
            raise ValueError("a copy could fill the disk")
    validity, next_uid = re.search(rb" V(\d+)", first), re.search(rb" N(\d+)", first)
    if not first.startswith(b"3 ") or not validity or not next_uid:
        raise ValueError("unknown format")
    whole_lines = entries.rpartition(b"\n")[0]
    last_entry = re.match(rb"\d+(?= )", whole_lines.rpartition(b"\n")[2])
    last_uid = int(last_entry[0]) if last_entry else 0
    return FolderCounters(int(validity[1]), int(next_uid[1])), last_uid


def _follows_uidlist(path: str, validity: int) -> bool:
    """Return True if a log lacks the last messages of an intact list of UIDs next to it.

    Dovecot adds them, and then takes the next UID from the list. With a higher next UID in the log,
    it would give them new UIDs instead, and show only one more of them at each access.
    """
    uidlist = f"{os.path.dirname(path)}/{_UIDLIST}"
    with contextlib.suppress(OSError, ValueError):
        listed, last_uid = _read_ends(uidlist)
        if listed.validity == validity and last_uid >= _read_log(path).next_uid:
            return _has_ascending_entries(uidlist)
    return False


def _has_ascending_entries(path: str) -> bool:
    """Return False for a list of UIDs that Dovecot may discard."""
    previous = 0
    with opened(path) as file:
        file.readline(_MAX_LINE)
        while line := file.readline(_MAX_LINE):
            entry = _ENTRY.fullmatch(line)
            if not entry or int(entry[1]) <= previous:
                return False
            previous = int(entry[1])
    return True


def _write_uidlist(path: str, counters: FolderCounters) -> None:
    # Each hard link becomes a copy. The more links, the less room all copies together may take.
    content = _content(path, MAX_SIZE // os.lstat(path).st_nlink ** 2)
    _replace(path, re.sub(rb" N\d+", b" N%d" % counters.next_uid, content, count=1), path)


def _replace(path: str, content: bytes, model: str) -> None:
    """Replace a file as Dovecot does, so that an interruption leaves the old or the new one.

    model: the file whose owner and permissions it gets.
    """
    status = os.lstat(model)
    descriptor, temporary = tempfile.mkstemp(prefix="temp.", dir=os.path.dirname(path))
    with open(descriptor, "wb") as file:
        file.write(content)
        os.fchown(descriptor, status.st_uid, status.st_gid)
        os.fchmod(descriptor, status.st_mode & 0o666)
        for name in os.listxattr(model, follow_symlinks=False):  # the ACL and the SELinux label
            os.setxattr(descriptor, name, os.getxattr(model, name, follow_symlinks=False))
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


def _header_update(offset: int, value: int) -> bytes:
    """Return a record that sets a 32-bit field of the index's header."""
    return _record(_HEADER_UPDATE, struct.pack("=HHI", offset, 4, value))


def _header_fields(content: bytes) -> dict[int, int]:
    """Return the 32-bit fields of the index's header that a record sets, by their offset."""
    fields, position = {}, 0
    while position < len(content):
        offset, size = struct.unpack_from("=HH", content, position)
        for start in range(0, size - 3, 4):
            [fields[offset + start]] = struct.unpack_from("=I", content, position + 4 + start)
        position += 4 + (size + 3) // 4 * 4
    return fields


def _read_index(path: str) -> _Index | None:
    """Return the header of an index; None for a small folder, which has only the log."""
    with contextlib.suppress(FileNotFoundError), opened(path) as file:
        version, size, *fields = _INDEX_HEADER.unpack(file.read(_INDEX_HEADER.size))
        if version != _INDEX_VERSION:
            raise ValueError("unknown format")
        extension = _MODSEQ_EXTENSION.search(file.read(min(size, _MAX_INDEX_HEADER)))
        modseq = int.from_bytes(extension[1], sys.byteorder) if extension else 0
        return _Index._make([*fields, modseq])
    return None


@functools.lru_cache(maxsize=1)  # the present log mostly equals the restored one
def _replay(log: bytes, offset: int, initial: FolderCounters) -> tuple[FolderCounters, int]:
    """Return the counters after the records of a log, and the end of its last whole transaction."""
    validity, next_uid, modseq, _ = initial
    items = 0
    intact = offset
    transaction_end = offset
    while offset + _RECORD_HEADER.size <= len(log):
        first, second, third, fourth, kind = _RECORD_HEADER.unpack_from(log, offset)
        # Each byte has seven bits of the size, in units of four bytes. The eighth is always set.
        size = (first & 127) << 23 | (second & 127) << 16 | (third & 127) << 9 | (fourth & 127) << 2
        start, offset, kind = offset + _RECORD_HEADER.size, offset + size, kind & _TYPE_MASK
        if not first & second & third & fourth & 128 or not start <= offset <= len(log):
            break
        items += size // 8 if kind in (_HEADER_UPDATE, _MODSEQ_UPDATE) else 1
        if items > MAX_LOG_ITEMS:
            raise ValueError("too many records")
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
        elif kind == _BOUNDARY:
            [transaction_size] = struct.unpack_from("=I", log, start)
            transaction_end = offset - size + transaction_size
        if offset >= transaction_end:
            intact = offset
    return FolderCounters(validity, next_uid, modseq, is_torn=intact < len(log)), intact


def _intact_part(log: bytes, index: _Index | None) -> tuple[bytes, FolderCounters] | None:
    """Return the whole transactions of a log, and its counters; None if Dovecot discards it."""
    if len(log) < _LOG_HEADER.size:
        return None
    header = _LogHeader._make(_LOG_HEADER.unpack_from(log))
    if not header.index_id or (index and index.index_id != header.index_id):
        return None
    is_known = (1, 1) <= (header.major, header.minor) <= _NEWEST_LOG
    if not is_known or not _LOG_HEADER.size <= header.size <= len(log):
        raise ValueError("unknown format")
    initial = FolderCounters(0, 1, header.modseq)
    if index:
        initial = FolderCounters(index.validity, index.next_uid, header.modseq)
    counters, size = _replay(log, header.size, initial)
    if counters.is_torn:  # a sector that was not written reads as zeros, also within a record
        sectors = math.ceil(len(log.rstrip(b"\0")) / _SECTOR_SIZE)
        _, size = _replay(log[: sectors * _SECTOR_SIZE], header.size, initial)
        counters = _replay(log[:size], header.size, initial)[0]._replace(is_torn=True)
    if index and (index.log_number, index.log_size) > (header.number, size):
        return None
    if not counters.validity and (counters.is_torn or header.previous_number):
        return None
    return log[:size], counters


def _next_log(index: _Index) -> bytes:
    """Return the empty log with which Dovecot would continue an index."""
    header = _LogHeader(
        *_NEWEST_LOG,
        size=_LOG_HEADER.size + len(_LOG_FLAGS),
        index_id=index.index_id,
        number=index.log_number + 1,
        previous_number=index.log_number,
        previous_size=index.log_size,
        created=int(time.time()),
        modseq=max(index.modseq, 1),
    )
    return _LOG_HEADER.pack(*header) + _LOG_FLAGS


def _usable_log(path: str) -> tuple[bytes, FolderCounters]:
    """Return a log to which records can be appended, and its counters."""
    log = _content(path, MAX_LOG_SIZE) if os.path.lexists(path) else b""
    try:
        index = _read_index(path.removesuffix(".log"))
        if intact := _intact_part(log, index):
            return intact
        if index and index.validity:
            counters = FolderCounters(index.validity, index.next_uid, index.modseq, is_torn=True)
            return _next_log(index), counters
    except struct.error:
        raise ValueError("a header or a record is too short") from None
    if _gets_new_validity(os.path.realpath(os.path.dirname(path))):
        return log, FolderCounters(validity=0, next_uid=1)
    raise ValueError("neither the log nor the index has the counters")


def _gets_new_validity(directory: str) -> bool:
    """Return True for a dbox folder without an older index. An mbox has its own UIDVALIDITY."""
    is_dbox = os.path.basename(directory) == "dbox-Mails"
    return is_dbox and not os.path.lexists(f"{directory}/dovecot.index.backup")


def _read_log(path: str) -> FolderCounters:
    return _usable_log(path)[1]


def _write_log(path: str, counters: FolderCounters) -> None:
    records = _record(_MODSEQ_UPDATE, struct.pack("=IQ", 0, counters.modseq))  # UID 0: the folder
    if not _follows_uidlist(path, counters.validity):
        records += _header_update(_NEXT_UID_OFFSET, counters.next_uid)
    if not counters.is_torn:
        with opened(path, os.O_RDWR | os.O_APPEND) as file:
            file.write(records)
        return
    model = path if os.path.lexists(path) else path.removesuffix(".log")
    log, _ = _usable_log(path)
    if len(log) > MAX_LOG_SIZE // os.lstat(model).st_nlink ** 2:
        raise ValueError("the copies of its hard links could fill the disk")
    _replace(path, log + records + _header_update(_FLAGS_OFFSET, _NEEDS_CHECK), model)


LAST_VALIDITY = CounterFile(
    "dovecot-uidvalidity", _read_last_validity, _write_last_validity, is_of_folder=False
)
"""Each new folder of a user gets the next number from this file."""

FILES = (
    LAST_VALIDITY,
    CounterFile(_UIDLIST, _read_uidlist, _write_uidlist),
    CounterFile("dovecot.index.log", _read_log, _write_log, companion="dovecot.index"),
    # The folders of mdbox refer to their messages by the UIDs of this index.
    CounterFile("dovecot.map.index.log", _read_log, _write_log, companion="dovecot.map.index"),
)
