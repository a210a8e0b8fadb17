# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the SQLite databases below some paths, and write an intact copy of each to a tar archive.

This file is a program that needs only the standard library; see command(). It writes to $file, and
leaves no file if there is no database. It prints the path of each damaged one, followed by a NUL.

A database that holds still is copied without a lock, so no program waits. Only a busy one is read
through SQLite. Users own many of these files, and a journal can name any other file. So no link is
followed, and SQLite runs as the owner of the database, confined to its directory.
"""

from __future__ import annotations

import contextlib
import os
import re
import resource
import shutil
import signal
import sqlite3
import stat
import sys
import tarfile
import tempfile
import time
from typing import BinaryIO, Collection, Iterator, NamedTuple, Sequence

NAME = "sqlite"
"""The name of all these databases, for --no-dump and --ignore."""

SIDE_FILES = ("-wal", "-shm", "-journal")
"""The endings of SQLite's temporary files. One from another moment corrupts its database."""

PATIENCE = 60.0
"""Seconds in which a database must hold still, or grant a lock for reading."""

_TURN = 0.5
"""Seconds for which each of the two ways to copy a database is tried, before the other one."""

CLOCK_TICK = 0.02
"""Two changes of a file within so many seconds can leave the same ctime."""

_HEADER = b"SQLite format 3\0"
_MIN_PAGE_SIZE = 512
_MAX_DEPTH = 200

_MESSAGE = re.compile(r"\d{9,}\.[\w#]+\.|(\d+\.|[um]\.\d+|\d+\.gz)$")
"""The messages of Maildir, Cyrus, dbox and Kopano. A site has too many to look at each one."""

_READ = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOATIME
_ENTER = os.O_RDONLY | os.O_NOFOLLOW | os.O_DIRECTORY

_DAMAGED = 3
"""The exit code of the child process for a file that SQLite rejects."""


def command(paths: Sequence[str], omitted: Collection[str]) -> list[str]:
    """Return the command that runs this file. omitted: databases and directories to leave out."""
    return [sys.executable, "-IS", __file__, *paths, "--", *omitted]


class _Damaged(Exception):
    """The original is damaged, or only begins like a database."""


class _NoCopy(Exception):
    """An attempt to copy a database has failed."""


class _Database(NamedTuple):
    """directory: an open descriptor of the directory that has the file."""

    path: str
    directory: int
    status: os.stat_result

    @property
    def name(self) -> str:
        return os.path.basename(self.path)


class _Version(NamedTuple):
    inode: int
    size: int
    ctime_ns: int


def _search(top: str, omitted: Collection[str]) -> Iterator[_Database]:
    """Yield the databases at or below a path, on its file system."""
    try:
        device = os.lstat(top).st_dev
        parent = os.open(os.path.dirname(top), os.O_RDONLY | os.O_DIRECTORY)
    except FileNotFoundError:
        return
    try:
        yield from _visit(top, parent, device, omitted)
    finally:
        os.close(parent)


def _visit(path: str, parent: int, device: int, omitted: Collection[str]) -> Iterator[_Database]:
    if path in omitted or path.count("/") > _MAX_DEPTH:
        return
    name = os.path.basename(path)
    # A file may vanish at any time, and the backup program reports one that it cannot read.
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        status = os.lstat(name, dir_fd=parent)
        if stat.S_ISREG(status.st_mode) and _has_header(parent, name, status):
            yield _Database(path, parent, status)
        elif stat.S_ISDIR(status.st_mode) and status.st_dev == device:
            directory = os.open(name, _ENTER, dir_fd=parent)
            stack.callback(os.close, directory)
            for entry in _candidates(directory):
                yield from _visit(f"{path}/{entry}", directory, device, omitted)


def _candidates(directory: int) -> list[str]:
    with os.scandir(directory) as entries:
        return [
            entry.name
            for entry in entries
            if not _MESSAGE.match(entry.name) or entry.is_dir(follow_symlinks=False)
        ]


def _has_header(directory: int, name: str, status: os.stat_result) -> bool:
    if status.st_size == 0 or status.st_size % _MIN_PAGE_SIZE:
        return False
    with open(os.open(name, _READ, dir_fd=directory), "rb", buffering=0) as file:
        return file.read(len(_HEADER)) == _HEADER


def _list_files(database: _Database) -> dict[str, _Version]:
    """Return the state of the database and of its log, by the endings of their names."""
    files = {}
    for ending in ("", "-wal", "-journal"):
        with contextlib.suppress(OSError):  # the file is missing, or its name would be too long
            status = os.lstat(database.name + ending, dir_fd=database.directory)
            if stat.S_ISREG(status.st_mode) and status.st_size:
                files[ending] = _Version(status.st_ino, status.st_size, status.st_ctime_ns)
    return files


def _copy_at_rest(database: _Database, target: str) -> None:
    """Copy the files as they were at one moment. SQLite recovers them, as after a power cut."""
    before = _list_files(database)
    if any(time.time() - file.ctime_ns / 1e9 < CLOCK_TICK for file in before.values()):
        time.sleep(CLOCK_TICK)
    if _list_files(database) != before:
        raise _NoCopy("it keeps changing")
    with tempfile.TemporaryDirectory(dir=os.path.dirname(target)) as scratch:
        for ending in before:
            try:
                original = os.open(database.name + ending, _READ, dir_fd=database.directory)
            except OSError as error:
                raise _NoCopy(error.strerror) from None
            with open(original, "rb") as source, open(f"{scratch}/db{ending}", "xb") as copy:
                shutil.copyfileobj(source, copy, 1 << 20)
        if _list_files(database) != before or "" not in before:
            raise _NoCopy("it keeps changing")
        if len(before) == 1:
            os.rename(f"{scratch}/db", target)
            return
        for name in (*os.listdir(scratch), "."):
            os.chown(f"{scratch}/{name}", database.status.st_uid, -1)
        directory = os.open(scratch, _ENTER)
        try:
            _copy_with_sqlite(_Database(f"{scratch}/db", directory, database.status), target)
        finally:
            os.close(directory)


def _copy_with_sqlite(database: _Database, target: str) -> None:
    """Copy a database with SQLite's backup interface, in a child process."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        code = 1
        try:
            _back_up(database, target)
            code = 0
        except (OSError, sqlite3.OperationalError) as error:
            os.write(writer, os.fsencode(str(error)))
        except sqlite3.DatabaseError:
            code = _DAMAGED
        finally:
            os._exit(code)
    os.close(writer)
    with open(reader, "rb") as pipe:
        cause = os.fsdecode(pipe.read())
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if code == _DAMAGED:
        raise _Damaged
    if code:
        raise _NoCopy(cause or "SQLite has not finished")


def _back_up(database: _Database, target: str) -> None:
    copy = sqlite3.connect(target, isolation_level=None)
    copy.execute("PRAGMA journal_mode=OFF")
    copy.execute("PRAGMA synchronous=OFF")
    os.fchdir(database.directory)
    if os.geteuid() == 0:
        os.chroot(".")
        os.setgroups([])
        os.setgid(database.status.st_gid)
        os.setuid(database.status.st_uid)
    escaped = "".join(f"%{byte:02x}" for byte in os.fsencode(database.name))
    signal.alarm(int(PATIENCE))  # a side file may be a named pipe
    source = sqlite3.connect(f"file:./{escaped}?mode=rw", uri=True, timeout=0, isolation_level=None)
    with contextlib.closing(source), contextlib.closing(copy):
        _begin_reading(source)
        signal.alarm(0)
        source.backup(copy)


def _begin_reading(source: sqlite3.Connection) -> None:
    """Get a lock. SQLite's own waiting tries too seldom to find the gaps of a busy writer."""
    deadline = time.monotonic() + _TURN
    source.execute("BEGIN")
    while True:
        try:
            source.execute("PRAGMA schema_version").fetchall()
            return
        except sqlite3.OperationalError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.001)


def _copy(database: _Database, target: str) -> bool:
    """Write an intact copy. Return False if the database has gone. Raises _NoCopy and _Damaged."""
    begun = time.monotonic()
    turn_ends = begun + _TURN
    while "" in _list_files(database):
        with contextlib.suppress(FileNotFoundError):
            os.unlink(target)
        try:
            if time.monotonic() < turn_ends:
                _copy_at_rest(database, target)
            else:
                turn_ends = time.monotonic() + 2 * _TURN
                _copy_with_sqlite(database, target)
            return True
        except _NoCopy:
            if time.monotonic() - begun > PATIENCE:
                raise
    return False


def _require_room(database: _Database, archive: BinaryIO) -> None:
    """The caller's limit for the size of a file also covers the temporary copies."""
    limit, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    size = sum(file.size for file in _list_files(database).values())
    if limit != resource.RLIM_INFINITY and archive.tell() + 2 * size > limit:
        raise _NoCopy("its copy would fill the disk of the dumps")


def _append(archive: tarfile.TarFile, database: _Database, copy: str) -> None:
    member = tarfile.TarInfo(database.path.lstrip("/"))
    member.uid = database.status.st_uid
    member.gid = database.status.st_gid
    member.mode = stat.S_IMODE(database.status.st_mode)
    member.mtime = int(database.status.st_mtime)
    member.size = os.path.getsize(copy)
    with open(copy, "rb") as content:
        archive.addfile(member, content)


def save(paths: Sequence[str], omitted: Collection[str], file: str) -> list[str]:
    """Write the archive, and return the damaged databases. Exits with a message if a copy fails."""
    damaged = []
    with (
        tempfile.TemporaryDirectory(dir=os.path.dirname(file)) as scratch,
        open(file, "xb") as output,
        tarfile.open(fileobj=output, mode="w") as archive,
    ):
        for top in paths:
            others = set(paths) - {top}  # one path may be mounted below another one
            for database in _search(top, others.union(omitted)):
                try:
                    _require_room(database, output)
                    if _copy(database, f"{scratch}/copy"):
                        _append(archive, database, f"{scratch}/copy")
                except _Damaged:
                    damaged.append(database.path)
                except (_NoCopy, OSError) as error:
                    sys.exit(f"cannot copy {database.path!r}: {error}")
        is_empty = not archive.getmembers()
    if is_empty:
        os.unlink(file)
    return damaged


if __name__ == "__main__":
    separator = sys.argv.index("--")
    for path in save(sys.argv[1:separator], sys.argv[separator + 1 :], os.environ["file"]):
        sys.stdout.buffer.write(os.fsencode(path) + b"\0")
