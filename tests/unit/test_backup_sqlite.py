# SPDX-License-Identifier: GPL-2.0-or-later
"""A live backup has an intact copy of each SQLite database, and a restore puts it in place."""

import contextlib
import os
import shutil
import sqlite3
import subprocess
import sys
import tarfile

import pytest
from test_restore import Exchange, describe, saved, verify  # noqa: F401

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.dumps import sqlite
from mailha.site.backup import layout
from mailha.tasks import description
from mailha.tasks.restore import databases
from mailha.tasks.restore.extracted import ExtractedBackup

WRITER = """
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=60)
database.execute("PRAGMA synchronous=OFF")
database.execute("PRAGMA cache_size=5")
while True:
    database.executescript("BEGIN IMMEDIATE; UPDATE rows SET n = n + 1; COMMIT")
    print(flush=True)
"""

ROWS = 2000


def create(file, mode="WAL"):
    """Return the open database. With WAL, its rows are only in the log."""
    file.parent.mkdir(parents=True, exist_ok=True)
    database = sqlite3.connect(file, isolation_level=None)
    database.executescript(
        f"PRAGMA journal_mode={mode}; PRAGMA synchronous=OFF; BEGIN; CREATE TABLE rows (n, text)"
    )
    database.executemany("INSERT INTO rows VALUES (0, randomblob(500))", [()] * ROWS)
    database.execute("COMMIT")
    return database


def number_in(file):
    """Return the number that all rows have after each transaction."""
    with contextlib.closing(sqlite3.connect(file)) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        [(number, count)] = database.execute("SELECT n, count(*) FROM rows GROUP BY n")
    assert count == ROWS
    return number


@pytest.fixture
def site(tmp_path):
    (tmp_path / "site/mail").mkdir(parents=True)
    return tmp_path / "site"


def dump(site, *omitted, limit="unlimited"):
    """Run the dump of /mail. Return its result, and the extracted copies by their paths."""
    file = site.with_name("sqlite.tar")
    file.unlink(missing_ok=True)
    command = layout.sqlite_dump(Machine(str(site)), ["/mail", layout.DIRECTORY], omitted).command
    result = subprocess.run(
        ["prlimit", f"--fsize={limit}", *command],
        env={**os.environ, "file": str(file)},
        capture_output=True,
    )
    copies = {}
    if file.exists() and not result.returncode:
        with tarfile.open(file) as archive:
            for number, member in enumerate(archive):
                copy = site.with_name(f"copy{number}")
                copy.write_bytes(archive.extractfile(member).read())
                copies[f"/{member.name}".removeprefix(f"{site}/mail/")] = copy
    return result, copies


@pytest.mark.parametrize("mode", ["WAL", "DELETE"])
def test_database_with_a_writer_that_never_pauses_is_intact(site, mode):
    file = site / "mail/a?b%41 #"
    create(file, mode).close()
    if os.geteuid() == 0:  # SQLite must not leave a file of root there
        for path in (file, file.parent):
            os.chown(path, 65534, 65534)
    with subprocess.Popen([sys.executable, "-c", WRITER, file], stdout=subprocess.PIPE) as writer:
        try:
            writer.stdout.readline()
            result, copies = dump(site)
            assert writer.poll() is None
        finally:
            writer.kill()
    assert result.returncode == 0, result.stderr
    assert number_in(copies[file.name]) > 0
    assert {path.stat().st_uid for path in file.parent.iterdir()} == {file.stat().st_uid}


@pytest.mark.parametrize("mode", ["WAL", "DELETE"])
def test_database_that_stays_locked_is_copied_without_its_open_transaction(site, mode):
    with contextlib.closing(create(site / "mail/db", mode)) as database:
        database.executescript(
            "PRAGMA locking_mode=EXCLUSIVE; PRAGMA cache_size=5; UPDATE rows SET n = 1;"
            "BEGIN EXCLUSIVE; UPDATE rows SET n = 2"
        )
        assert number_in(dump(site)[1]["db"]) == 1


def test_databases_are_found_by_their_content_and_not_through_links(site):
    found = ["roundcube", "2024.db", "1.sqlite", "user/1./cur/dav.db", os.fsdecode(b"a\n\xff")]
    create(site / "foreign/db").close()
    for name in [*found, "omitted/db", "omitted.db", ".before-restore-1/db"]:
        (site / "mail" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(site / "foreign/db", site / "mail" / name)
    (site / "mail/link.db").symlink_to(site / "foreign/db")
    (site / "mail/link").symlink_to(site / "foreign")
    (site / "mail/roundcube-wal").symlink_to(site / "foreign/db")
    (site / "mail/other.db").write_bytes(bytes(4096))
    os.mkfifo(site / "mail/pipe.db")
    assert sorted(dump(site, "/mail/omitted/", "/mail/omitted.db")[1]) == sorted(found)


def test_site_without_a_database_gets_no_archive(site):
    assert dump(site)[0].returncode == 0 and os.listdir(site.parent) == ["site"]


def test_file_that_only_begins_like_a_database_does_not_prevent_the_backup(site):
    (site / "mail/db").write_bytes(b"SQLite format 3\0".ljust(1024, b"x"))
    (site / "mail/db-journal").write_bytes(b"x" * 1024)
    result, copies = dump(site)
    assert (result.returncode, result.stdout, copies) == (0, f"{site}/mail/db\0".encode(), {})


def test_database_that_would_fill_the_disk_is_named_and_can_be_left_out(site):
    create(site / "mail/db").close()
    result, _ = dump(site, limit=1 << 20)
    assert result.returncode and b"/mail/db': its copy would fill the disk" in result.stderr
    assert dump(site, "/mail/db", limit=1 << 20)[0].returncode == 0


@pytest.fixture
def torn(saved, tmp_path):  # noqa: F811
    """The backup has an intact copy of /mail/anna/db, and live files that do not fit together."""
    create(tmp_path / "intact").close()
    with tarfile.open(f"{saved}{layout.SQLITE_COPIES}", "w") as archive:
        for name in ("anna/db", "anna/deleted", "link/db", "anna/link"):
            archive.add(tmp_path / "intact", f"mail/{name}")
    describe(saved, sqlite=description.digest(f"{saved}{layout.SQLITE_COPIES}"))
    (tmp_path / "foreign").mkdir()
    (tmp_path / "foreign/db").write_text("foreign")
    (saved / "mail/link").symlink_to(tmp_path / "foreign")
    (saved / "mail/anna/link").symlink_to(tmp_path / "foreign/db")
    for ending in ("", *sqlite.SIDE_FILES):
        (saved / f"mail/anna/db{ending}").write_bytes(b"torn" * (1 << 20))
    (saved / "mail/anna/db").chmod(0o640)
    if os.geteuid() == 0:
        os.chown(saved / "mail/anna/db", 33, 34)
    return saved


def test_restore_puts_the_copy_in_place_with_its_owner_and_without_side_files(torn, tmp_path):
    exchange = Exchange(torn, tmp_path / "disk")
    assert verify(torn) == ["mariadb"] and exchange.finishes()
    assert sorted(os.listdir(exchange.mail / "anna")) == ["1", "db", "link"]
    old, new = (torn / "mail/anna/db").stat(), (exchange.mail / "anna/db").stat()
    assert (new.st_uid, new.st_gid, new.st_mode) == (old.st_uid, old.st_gid, old.st_mode)
    assert number_in(exchange.mail / "anna/db") == 0
    assert (tmp_path / "foreign/db").read_text() == "foreign"


def test_database_in_the_configuration_is_replaced_only_if_it_was_restored(torn, tmp_path):
    fresh = shutil.copytree(torn, tmp_path / "fresh", symlinks=True)
    for restored in ([], ["/mail/anna/db"]):
        databases.load_sqlite(ExtractedBackup(str(torn)), "", str(fresh), restored.__contains__)
        assert (fresh / "mail/anna/db-wal").exists() != bool(restored)
    assert number_in(fresh / "mail/anna/db") == 0


@pytest.mark.parametrize("damage", [os.unlink, lambda file: os.truncate(file, 4096)])
def test_damaged_copies_are_refused_unless_the_live_files_are_chosen(torn, tmp_path, damage):
    damage(f"{torn}{layout.SQLITE_COPIES}")
    with pytest.raises(errors.Failed, match="at your risk with --ignore sqlite"):
        verify(torn)
    exchange = Exchange(torn, tmp_path / "disk")
    exchange.saved.ignored = ["sqlite"]
    assert verify(torn, "sqlite") == ["mariadb"] and exchange.finishes()
    assert (exchange.mail / "anna/db-wal").exists()
