# SPDX-License-Identifier: GPL-2.0-or-later
"""The counters of a damaged folder. tests/contract/test_restore_uids.py has the real servers."""

from __future__ import annotations

import struct
import zlib

import pytest

from mailha.products.counters import MIN_GAP, MIN_UID_GAP, FolderCounters, continued
from mailha.steps import counters

LOG, INDEX, UIDLIST = "dovecot.index.log", "dovecot.index", "dovecot-uidlist"

INDEX_ID, VALIDITY = 77, 7


def record(kind, content):
    size = bytes([0x80, 0x80, 0x80, 0x80 | (8 + len(content)) // 4])
    return size + struct.pack("=I", kind | 0x10000000) + content


def field(offset, value):
    return record(0x20, struct.pack("=HHI", offset, 4, value))


def delivery(uid):
    """Return a transaction of 44 bytes."""
    records = record(0x2, struct.pack("=I4x", uid)) + field(48, 0x01010101)
    return record(0x80000, struct.pack("=I", 12 + len(records))) + records


def header(number=1, minor=3, index_id=INDEX_ID):
    return struct.pack("=BBHIIIIIQ8x", 1, minor, 40, index_id, number, number - 1, 0, 0, 1)


def index(log_number, log_size, next_uid=9):
    base = struct.pack(
        "=B3xI8xI4xII28xI4xI48x", 7, 160, INDEX_ID, VALIDITY, next_uid, log_number, log_size
    )
    return base + struct.pack("=14xH8sQ8x", 6, b"modseq", 5 * MIN_GAP)


INTACT = header() + field(24, VALIDITY) + delivery(1) + delivery(2)

CHECK = field(20, 6)


def raise_all(folder, files):
    """Write the files, and raise them as a takeover does. Return the problems."""
    folder.mkdir(exist_ok=True)
    for name, content in files.items():
        (folder / name).write_bytes(content)
        (folder / name).chmod(0o640)
    problems = []
    for file in counters.FolderTree("", str(folder), lambda name: False).read_all(problems):
        assert counters.raise_file(str(folder), file, continued(file.saved, None, 0))
    return problems


def raised_log(folder):
    result = counters.read(str(folder), "", LOG)
    assert result.validity == VALIDITY and not result.is_torn and result.modseq > MIN_GAP
    assert (folder / LOG).stat().st_mode & 0o777 == 0o640
    return result


@pytest.mark.parametrize("tail", [bytes(4096), *(delivery(3)[:size] for size in range(4, 44, 4))])
def test_torn_log_is_cut_after_its_last_whole_transaction(tmp_path, tail):
    assert raise_all(tmp_path, {LOG: INTACT + tail}) == []
    assert raised_log(tmp_path).next_uid == 3 + 3 + MIN_UID_GAP
    log = (tmp_path / LOG).read_bytes()
    assert log.startswith(INTACT) and log.endswith(CHECK) and len(log) == len(INTACT) + 52


def test_record_that_ends_in_an_unwritten_sector_is_dropped(tmp_path):
    whole = INTACT + b"".join(map(delivery, range(3, 11)))
    assert len(whole) < 512 - 8
    last = record(0x4, b"\1" * 40)
    assert raise_all(tmp_path, {LOG: (whole + last)[:512] + bytes(512)}) == []
    assert (tmp_path / LOG).stat().st_size == len(whole) + 52


def test_intact_log_is_only_appended_to(tmp_path):
    assert raise_all(tmp_path, {LOG: INTACT, INDEX: index(1, len(INTACT))}) == []
    log = (tmp_path / LOG).read_bytes()
    assert log.startswith(INTACT) and CHECK not in log and raised_log(tmp_path).next_uid > 9


@pytest.mark.parametrize(
    "log",
    [None, b"", bytes(100), b"junk" * 100, INTACT, header(2), header(2, index_id=78) + bytes(400)],
    ids=["missing", "empty", "zeros", "junk", "earlier", "shorter", "foreign"],
)
def test_index_without_its_log_gets_the_next_log(tmp_path, log):
    files = {INDEX: index(2, 400)} if log is None else {INDEX: index(2, 400), LOG: log}
    assert raise_all(tmp_path, files) == []
    result = raised_log(tmp_path)
    assert result.next_uid == 9 + 9 + MIN_UID_GAP and result.modseq > 6 * MIN_GAP
    assert struct.unpack_from("=4x4I", (tmp_path / LOG).read_bytes()) == (INDEX_ID, 3, 2, 400)


@pytest.mark.parametrize(
    "files",
    [
        {LOG: b""},
        {LOG: header() + field(24, VALIDITY)[:-4]},
        {LOG: header(2) + delivery(9)},
        {LOG: header(minor=4), INDEX: index(1, 40)},
        {LOG: INTACT, INDEX: bytes(200)},
        {LOG: INTACT, INDEX: b""},
        {"cyrus.index": struct.pack(">8x4I200x", 99, 160, 112, 0)},
    ],
)
def test_folder_with_unknown_counters_is_named_and_not_changed(tmp_path, files):
    [problem] = raise_all(tmp_path, files)
    assert "is damaged" in problem
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == files


def test_folder_that_the_server_numbers_again_is_no_problem(tmp_path):
    dbox, start = tmp_path / "dbox-Mails", struct.pack(">8x4I132x", 17, 160, 112, 0)
    assert raise_all(dbox, {LOG: b""}) == []
    assert raise_all(dbox, {"dovecot.index.backup": index(1, 40)})
    for content in (
        b"",
        bytes(200),
        b"junk" * 50,
        start + struct.pack(">I", zlib.crc32(start) ^ 1),
    ):
        assert raise_all(tmp_path / "cyrus", {"cyrus.index": content}) == []
        assert (tmp_path / "cyrus/cyrus.index").read_bytes() == content


@pytest.mark.parametrize(
    "entries, follows",
    [
        (b"1 :a\n2 W9 :b\n3 :c\n", True),
        (b"1 :a\n2 :b\n", False),
        (b"1 :a\n\0\0\n3 :c\n", False),
        (b"2 :a\n1 :b\n3 :c\n", False),
    ],
)
def test_maildir_whose_log_lags_keeps_the_uids_of_its_last_messages(tmp_path, entries, follows):
    assert raise_all(tmp_path, {LOG: INTACT, UIDLIST: b"3 V7 N1\n" + entries}) == []
    assert (raised_log(tmp_path).next_uid == 3) == follows
    assert counters.read(str(tmp_path), "", UIDLIST).next_uid > MIN_UID_GAP


def test_torn_uidlist_continues_after_its_last_whole_line(tmp_path):
    (tmp_path / UIDLIST).write_bytes(b"3 V7 N1\n50000 :a\n500")
    assert counters.read(str(tmp_path), "", UIDLIST).next_uid == 50001


@pytest.mark.parametrize("next_uid", [5, 50_000])
def test_torn_present_folder_does_not_tell_the_last_uid(next_uid):
    present = FolderCounters(VALIDITY, next_uid, is_torn=True)
    for restored in (present, FolderCounters(VALIDITY, 5)):
        assert continued(restored, present, 0).next_uid > next_uid + MIN_UID_GAP
