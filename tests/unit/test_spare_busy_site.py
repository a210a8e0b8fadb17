# SPDX-License-Identifier: GPL-2.0-or-later
"""What a copy brings to the spare while the site's files are in use."""

import contextlib
import itertools
import os
import shutil
import sqlite3
import subprocess
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest
import this_host
from test_restore import fill, tree

from mailha.common import errors
from mailha.node import stalls
from mailha.node.commands import ChildResult
from mailha.node.machine import Machine
from mailha.site.backup import layout
from mailha.tasks.description import Description, OmittedFiles
from mailha.tasks.spare import changes, snapshot, transfer

MAIL = {"anna/new/1": "to anna", "anna/dovecot.index": "1"}

DUMP = layout.DatabaseDump("mariadb", "", [])

FIRST, CHANGES, SNAPSHOT, ADDING = "first", "changes", "snapshot", "adding"


class Copy(transfer.SpareCopy):
    """Copies the directory `mail` with the real rsync, to a directory in place of the spare.

    before: for each kind of pass, and for "dumps", the actions that run just before it, in turn.
    codes: the next exit codes of rsync.
    """

    def __init__(self, top):
        self.mail, self.mirror = top / "mail", Path(f"{top}/mirror{top}/mail")
        self._machine, self._paths, self._top = Machine(), [str(self.mail)], top
        self._ssh, self._plan = ["ssh"], SimpleNamespace(databases=[DUMP])
        self.waiting, self.omitted = {}, {}
        self.running, self.before, self.codes = contextlib.nullcontext, {}, []
        fill(self.mail, MAIL)
        Path(f"{top}/mirror{layout.DIRECTORY}").mkdir(parents=True)

    def send(self, **before):
        self._description, self._changed = Description("alice", 0, self._paths, {}), set()
        self.before = {kind: iter(actions) for kind, actions in before.items()}
        return self.transfer()

    def _describe_machine(self):
        """The packages and the firewalls do not matter here."""

    def _check(self):
        """There is no cluster."""

    def _say(self, text):
        print(text)

    def dump_databases(self, **options):
        self._act("dumps")

    def _data_directories(self):
        return self.waiting

    def _find_omitted(self, directories):
        return self.omitted

    def _act(self, kind):
        if action := next(self.before.get(kind, iter(())), None):
            action()

    def _send_snapshot(self, *arguments):
        self._act(SNAPSHOT)
        return super()._send_snapshot(*arguments)

    def capture(self, argv, environment, stdin=b""):
        if argv[0] == "rsync" and self.codes:
            return ChildResult(self.codes.pop(0), b"", b"rsync: read error\n")
        is_for_new_directories = stdin.startswith(b"+ /")
        if "--relative" in argv and not is_for_new_directories:
            self._act(ADDING if "--ignore-existing" in argv else CHANGES if stdin else FIRST)
        argv = [word.replace(transfer.MIRROR, f"{self._top}/mirror") for word in argv]
        argv[0] = shutil.which(argv[0])  # as systemd-run does
        result = subprocess.run(argv, input=stdin, capture_output=True, env=environment)
        return ChildResult(result.returncode, result.stdout, result.stderr)

    def writing(self, files):
        return lambda: fill(self.mail, files)

    def moving(self, old, new, files={}):
        def move():
            (self.mail / new).parent.mkdir(parents=True, exist_ok=True)
            (self.mail / old).rename(self.mail / new)
            fill(self.mail, files)

        return move

    def relative(self, paths):
        return [os.path.relpath(path, self.mail) for path in paths]


@pytest.fixture
def copy(tmp_path, monkeypatch):
    this_host.require("rsync")
    monkeypatch.setattr(transfer, "DUMPS", f"{tmp_path}/dumps")
    os.mkdir(transfer.DUMPS)
    # A test may run as a user, who cannot give away the copies of root's directories.
    monkeypatch.setattr(os, "fchown", lambda *arguments: None)
    return Copy(tmp_path)


@pytest.fixture
def at_rest(copy, monkeypatch):
    """What a test has written before the copy does not count as changed."""
    monkeypatch.setattr(transfer, "_TIMESTAMP_STEP", 0.015)

    def wait():
        newest = max(path.lstat().st_ctime for path in [copy.mail, *copy.mail.rglob("*")])
        while copy._now() <= newest + 0.001:
            pass

    return wait


@contextlib.contextmanager
def repeated(action):
    """Run an action again and again in the background."""
    stop = threading.Event()

    def work():
        for number in itertools.count():
            action(number)
            if stop.is_set():
                return

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield stop
    finally:
        stop.set()
        thread.join()


def add_contacts(file, count, mode="WAL"):
    database = sqlite3.connect(file, isolation_level=None)
    database.execute(f"PRAGMA journal_mode={mode}")
    database.execute("PRAGMA synchronous=OFF")
    database.execute("CREATE TABLE IF NOT EXISTS contacts (name TEXT UNIQUE)")
    names = [(os.urandom(40).hex(),) for _ in range(count)]
    database.executemany("INSERT INTO contacts VALUES (?)", names)
    return database


def count_contacts(file):
    with contextlib.closing(sqlite3.connect(file)) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return len(database.execute("SELECT * FROM contacts").fetchall())


def test_mail_that_arrives_or_moves_during_the_copy_reaches_the_spare(copy):
    late = {"anna/cur/2": "late", "anna/dovecot.index": "2"}
    copy.send(dumps=[copy.moving("anna/new/1", "anna/cur/1", late)])
    assert tree(copy.mirror).items() >= tree(copy.mail).items()


def test_spare_gets_no_deleted_message_and_no_lock(copy):
    fill(copy.mail, {"bert/new/1": "deleted later"})
    copy.send()
    (copy.mail / "bert/new/1").unlink()
    fill(copy.mail, {"anna/dovecot-uidlist.lock": "14:mailha"})
    copy.send()
    assert tree(copy.mirror) == MAIL


@pytest.mark.parametrize(
    "codes, fails", [([23], False), ([24], False), ([23, 23], True), ([12], True)]
)
def test_copy_with_an_unreadable_file_does_not_count(copy, codes, fails):
    copy.codes = codes
    with pytest.raises(errors.Failed, match="read error") if fails else contextlib.nullcontext():
        copy.send()
    assert copy.codes == []


def test_message_that_is_appended_to_a_file_reaches_the_spare(copy, at_rest):
    fill(copy.mail, {"anna/storage/m.1": "old"})
    at_rest()
    described = copy.send(dumps=[copy.writing({"anna/storage/m.1": "old, new"})])
    assert tree(copy.mirror)["anna/storage/m.1"] == "old, new"
    assert copy.relative(described.changed) == ["anna/storage"]


def test_copy_of_a_site_at_rest_needs_no_repair(copy, at_rest):
    at_rest()
    assert copy.send().changed == []


def test_message_that_moves_once_to_a_quiet_folder_is_not_lost(copy, at_rest):
    fill(copy.mail, {"inbox/1.": "old", "inbox/index": "has 1", "quiet/index": "empty"})
    at_rest()
    described = copy.send(
        changes=[copy.writing({"inbox/2.": "new"})],
        dumps=[copy.writing({"inbox/3.": "new"})],
        snapshot=[copy.moving("inbox/1.", "quiet/1.", {"inbox/index": "1 has left"})],
    )
    assert tree(copy.mirror).items() >= {"inbox/index": "1 has left", "quiet/1.": "old"}.items()
    assert copy.relative(described.changed) == ["inbox", "quiet"] and not described.unsettled


def test_index_is_never_newer_than_the_search_for_its_messages(copy):
    fill(copy.mail, {"inbox/1.": "old", "inbox/index": "has 1"})
    move = copy.moving("inbox/1.", "other/1.", {"inbox/index": "1 has left"})
    copy.send(adding=[None, move])
    assert tree(copy.mirror).items() >= {"inbox/index": "has 1", "inbox/1.": "old"}.items()


@pytest.mark.parametrize("moves, unsettled", [(3, []), (99, ["f8"])])
def test_message_that_keeps_moving_is_followed_or_named(copy, at_rest, moves, unsettled):
    fill(copy.mail, {"inbox/1.": "old", **{f"f{number}/index": "" for number in range(1, 11)}})
    at_rest()
    escapes = [copy.moving(f"f{n}/1.", f"f{n + 1}/1.") for n in range(1, moves + 1)]
    described = copy.send(
        dumps=[copy.writing({"inbox/2.": "new"})],
        snapshot=[copy.moving("inbox/1.", "f1/1.")],
        adding=escapes,
    )
    assert copy.relative(described.unsettled) == unsettled
    assert unsettled or tree(copy.mirror)["f4/1."] == "old"


def test_folder_that_is_renamed_late_arrives_with_all_below_it(copy, at_rest):
    fill(copy.mail, {"anna/old/below\n/1.": "old"})
    at_rest()
    described = copy.send(
        dumps=[copy.writing({"anna/new/2": "new"})], snapshot=[copy.moving("anna/old", "anna/x")]
    )
    assert tree(copy.mirror)["anna/x/below\n/1."] == "old"
    assert "anna/x/below\n" in copy.relative(described.changed)


@pytest.mark.parametrize("moment", [CHANGES, "dumps", SNAPSHOT, ADDING])
def test_sqlite_database_gets_no_log_of_another_moment(copy, moment):
    file = copy.mail / "db"
    add_contacts(file, 300).close()
    requests = [add_contacts(file, 1)]

    def next_requests():
        requests.pop().close()
        add_contacts(file, 50).close()
        if moment == ADDING:
            requests.append(add_contacts(file, 50))

    if moment == ADDING:  # the log appears only after the snapshot
        requests[0].close()
    copy.send(**{moment: [next_requests]})
    assert count_contacts(copy.mirror / "db") == (301 if moment == ADDING else 351)


@pytest.mark.parametrize("mode", ["WAL", "DELETE"])
def test_sqlite_database_in_use_is_intact(copy, mode):
    def request(number):
        add_contacts(copy.mail / "db", 5, mode).close()
        threading.Event().wait(0.05)  # the time between two requests

    add_contacts(copy.mail / "db", 5000, mode).close()
    with repeated(request):
        described = copy.send()
    assert count_contacts(copy.mirror / "db") > 5000 and not described.unsettled


def test_late_index_reaches_only_a_new_folder(copy):
    fill(copy.mail, {"old/dovecot.index.log": "1"})
    late = {"old/dovecot.index": "2", "old/new/dovecot.index": "2", "old/new/u.1": "moved"}
    copy.send(adding=[copy.writing(late)])
    assert set(tree(copy.mirror / "old")) == {"dovecot.index.log", "new/dovecot.index", "new/u.1"}


def test_restore_does_not_miss_a_folder_that_was_made_after_the_last_pass(copy):
    described = copy.send(adding=[None, copy.writing({"late/deep/1": ""})])
    assert copy.relative(described.sample) == [".", "anna", "anna/new"]


def test_folder_that_gets_a_file_in_the_last_pass_is_repaired(copy, at_rest):
    fill(copy.mail, {"anna/quiet/index": ""})
    at_rest()
    described = copy.send(
        dumps=[copy.writing({"anna/1": ""})],
        adding=[copy.writing({"anna/2": ""}), copy.writing({"anna/quiet/1.": ""})],
    )
    assert copy.relative(described.changed) == ["anna", "anna/quiet"]


def test_folder_with_the_name_of_a_journal_is_an_ordinary_folder(copy):
    copy.send(adding=[copy.writing({"anna/my-journal/1.": "late"})])
    assert tree(copy.mirror)["anna/my-journal/1."] == "late"


def test_file_that_changes_while_it_is_copied_is_copied_again(copy, monkeypatch):
    def clone(source, target):
        original(source, target)
        if source.endswith("/index"):
            next(writes, lambda: None)()

    fill(copy.mail, {"inbox/index": "1", "inbox/cache": "1"})
    original, writes = (
        snapshot.clone,
        iter([copy.writing({"inbox/index": "2", "inbox/cache": "2"})]),
    )
    monkeypatch.setattr(snapshot, "clone", clone)
    copy.send()
    assert tree(copy.mirror / "inbox") == {"index": "2", "cache": "2"}


@pytest.mark.parametrize("limit, value", [("PATIENCE", 0), ("MAX_SIZE", 1)])
def test_directory_without_a_snapshot_is_named_unless_it_has_a_dump(
    copy, at_rest, monkeypatch, limit, value
):
    fill(copy.mail, {"inbox/index": "", "sql/PG_VERSION": "15", "sql/wal/1": ""})
    at_rest()
    monkeypatch.setattr(snapshot, limit, value)
    change = copy.writing({"inbox/index": "new", "sql/wal/1": "new"})
    described = copy.send(dumps=[change], changes=[change])
    assert copy.relative(described.unsettled) == ["inbox"]
    assert tree(copy.mirror)["inbox/index"] == "new"


def test_files_that_a_dump_replaces_are_never_sent_and_return_if_it_fails(copy):
    raw = {"sql/ibdata1": "1", "sql/mail/a.ibd": "1"}
    rest = {"sql/performance_schema/db.opt": "1", "sql/key.pem": "1", "sql2/mail": "1"}
    fill(copy.mail, {**raw, **rest})
    copy.waiting = {"mariadb": f"{copy.mail}/sql"}
    dumped = {"mariadb": OmittedFiles(f"{copy.mail}/sql", ["ibdata1", "mail"], 2)}
    write, seen = copy.writing(raw), []

    def note():
        seen.append(raw.items() <= tree(copy.mirror).items())

    for copy.omitted, expected in ((dumped, rest), ({}, {**raw, **rest}), (dumped, rest)):
        described = copy.send(dumps=[note], changes=[write] * 3, adding=[write])
        assert tree(copy.mirror) == {**MAIL, **expected}
        assert all(os.path.isdir(f"{copy._top}/mirror{path}") for path in described.sample)
    assert seen == [False, False, True]


def test_snapshot_keeps_the_modes_and_leaves_no_file_behind(copy):
    (copy.mail / "anna").chmod(0o710)
    (copy.mail / "anna/dovecot.index").chmod(0o640)
    copy.send()
    modes = [(copy.mirror / name).stat().st_mode & 0o777 for name in ("anna", "anna/dovecot.index")]
    assert modes == [0o710, 0o640] and os.listdir(transfer.DUMPS) == ["description.json"]


@pytest.mark.parametrize("moment", [CHANGES, SNAPSHOT, ADDING])
def test_link_of_a_user_is_not_followed(copy, tmp_path, moment):
    def replace():
        (copy.mail / "eve").rename(tmp_path / "gone")
        (copy.mail / "eve").symlink_to(tmp_path / "foreign")

    fill(copy.mail, {"eve/folder/1": "", "eve/.a[1]*\\/cur/1": ""})
    fill(tmp_path, {"foreign/folder/secret": ""})
    with contextlib.suppress(errors.Failed):  # a later pass deletes no directory for a link
        copy.send(**{moment: [replace]})
    assert "secret" not in [name for *_, names in os.walk(tmp_path / "mirror") for name in names]


@pytest.mark.parametrize(
    "code, stderr, reason",
    [
        (-9, b"", "was killed"),
        (-9, b"find: '/mail/a': No such file or directory\n", "was killed"),
        (1, b"", "the search for changes"),
        (1, b"find: '/a': No such file or directory\nfind: '/b': Input/output error\n", "/b"),
        (1, b"Failed to connect to bus: No such file or directory\n", "Failed to connect"),
    ],
)
def test_copy_with_a_failed_search_does_not_count(copy, monkeypatch, code, stderr, reason):
    def capture(argv, *others):
        return ChildResult(code, b"", stderr) if argv[0] == "find" else original(argv, *others)

    original = copy.capture
    monkeypatch.setattr(copy, "capture", capture)
    with pytest.raises(errors.Failed, match=reason):
        copy.send(dumps=[copy.writing({"anna/new/2": "new"})])
    assert not list((copy._top / "mirror").rglob("description.json"))


def test_file_that_vanishes_during_a_search_does_not_fail_the_copy(copy, monkeypatch):
    search = changes.search
    gone = str(copy.mail / "it's\ngone")
    monkeypatch.setattr(changes, "search", lambda paths, since: search([*paths, gone], since))
    copy.send(dumps=[copy.writing({"anna/new/2": "new"})])
    assert tree(copy.mirror)["anna/new/2"] == "new"


@pytest.mark.parametrize(
    "program, peer, stalls_",
    [
        ("import signal; signal.pause()", lambda: None, True),
        ("import signal; signal.pause()", lambda: 1000, True),
        ("import signal; signal.pause()", itertools.count(100, 100).__next__, False),
        ("import os\nif os.fork(): os.wait()\nwhile True: os.urandom(99)", lambda: None, False),
    ],
    ids=["idle", "idle peer", "working peer", "working child"],
)
def test_program_is_ended_only_if_nothing_works_for_it(program, peer, stalls_, monkeypatch):
    machine, now = Machine(), [0.0]
    monkeypatch.setattr(machine.clock, "monotonic", lambda: now[0])
    watch = stalls.Watch(machine, "rsync", peer)
    child = subprocess.Popen([sys.executable, "-c", program], start_new_session=True)

    def work():
        return stalls.work_of(machine, watch._with_children(child.pid))

    try:
        with (
            pytest.raises(errors.Failed, match="rsync has made no progress for 10 min")
            if (stalls_)
            else contextlib.nullcontext()
        ):
            for _ in range(10_000 if stalls_ else 3):
                before = work()
                while "fork" in program and work() < before + 5:
                    pass
                now[0] += stalls.LIMIT
                watch.observe(child.pid)
    finally:
        os.killpg(child.pid, 9)
        child.wait()
