# SPDX-License-Identifier: GPL-2.0-or-later
"""The checks of `mailha restore`, and its exchange of the data, on real directories."""

from __future__ import annotations

import errno
import itertools
import json
import os
import shutil
import struct
import subprocess
import time
from pathlib import Path

import pytest

from mailha.common import errors
from mailha.node import packages
from mailha.node.machine import Machine
from mailha.products import dumps
from mailha.services import release
from mailha.site.backup.layout import DIRECTORY
from mailha.steps import runner
from mailha.steps import sudo_rules
from mailha.tasks import description
from mailha.products.kopano.counters import KopanoCounters
from mailha.tasks.restore import counters, extracted, places, queues
from mailha.tasks.restore.extracted import UNDONE, WORK, ExtractedBackup
from mailha.tasks.restore.record import DataPlace, EarlierSite, Restore, RestoreRecord

CIB = """<cib><configuration><crm_config/><nodes><node id="1" uname="alice"/></nodes>
<resources><group id="mail">
<primitive id="disk" class="ocf" provider="heartbeat" type="Filesystem"><instance_attributes id="a">
<nvpair id="b" name="directory" value="/mail"/><nvpair id="c" name="fstype" value="ext4"/>
<nvpair id="d" name="device" value="/dev/sdb"/></instance_attributes></primitive>
<primitive id="imap" class="ocf" provider="mailha" type="dovecot"/>
</group></resources><constraints/></configuration></cib>"""

DUMP = f"{DIRECTORY[1:]}/mariadb.sql"

SAVED = {"anna/1": "saved", "bert/1": "saved", "state/db": "saved", "state/queue/active/A": "left"}
PRESENT = {"anna/2": "today", "-carl/1": "today", "state/db": "today"}
KEPT = {"state/queue/active/B": "waiting", ".mailha-sync-generation": "7"}


def fill(top, files):
    for name, text in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)


def tree(top):
    return {
        str(file.relative_to(top)): file.read_text() for file in top.rglob("*") if file.is_file()
    }


@pytest.fixture
def saved(tmp_path):
    """The directory of an extracted live backup."""
    umask, top = os.umask(0o022), tmp_path / "backup"
    fill(top / "mail", {**SAVED, ".mailha-sync-generation": "1", ".before-restore-1/x": "older"})
    fill(top, {description.CIB[1:]: CIB, DUMP: "-- Dump completed\n", "etc/passwd": ""})
    described = description.Description("alice", 0, ["/mail", "/etc"], {"/mail": ""})
    described.dumps = {"mariadb": description.digest(str(top / DUMP))}
    described.queues = ["/mail/state/queue/active"]
    description.write(Machine(str(top)), described)
    yield top
    os.umask(umask)


def describe(top, **changes):
    file = Path(f"{top}{description.FILE}")
    file.write_text(json.dumps({**json.loads(file.read_text()), **changes}))


def verify(top, *ignored):
    backup = ExtractedBackup(str(top), ignored)
    return [*backup.require_paths(backup.facts.paths), *backup.dumps_to_load()]


def empty_mail(top):
    shutil.rmtree(top / "mail")
    (top / "mail").mkdir()


@pytest.mark.parametrize(
    "damage, message, name",
    [
        (lambda top: shutil.rmtree(top / "etc"), "lacks /etc", "/etc"),
        (empty_mail, "lacks /mail/", "/mail"),
        (lambda top: describe(top, sample={"/mail": [7, 7, 0]}), "--numeric-owner", "/mail"),
        (lambda top: (top / DUMP).write_text("x\n-- Dump completed"), "is damaged", "mariadb"),
        (lambda top: (top / DUMP).unlink(), "no dump of mariadb", "mariadb"),
        (lambda top: describe(top, format=2), "has format 2", ""),
        (lambda top: describe(top, dumps=["mariadb"]), "is damaged", ""),
        (lambda top: Path(f"{top}{description.FILE}").write_text("{"), "is damaged", ""),
        (lambda top: shutil.rmtree(top / "var"), "not a whole backup", ""),
        (shutil.rmtree, "does not exist", ""),
        (lambda top: shutil.rmtree(top) or top.touch(), "is not a directory", ""),
        (lambda top: (top / DUMP).chmod(0o666), "other users than root", ""),
        (lambda top: top.chmod(0o775), "other users than root", ""),
    ],
)
def test_damaged_backup_is_refused(saved, damage, message, name):
    assert verify(saved) == ["mariadb"]
    damage(saved)
    with pytest.raises(errors.Failed, match=message) as refusal:
        verify(saved)
    assert str(refusal.value).partition("--ignore ")[2] == name
    if name:
        assert ("mariadb" in verify(saved, name)) == (name != "mariadb")


def test_description_with_fewer_or_more_facts_is_not_called_damaged(saved):
    file = Path(f"{saved}{description.FILE}")
    file.write_text(file.read_text().replace('"networks"', '"fact_of_a_later_release"'))
    assert verify(saved) == ["mariadb"]


def test_mailbox_that_was_deleted_during_the_backup_is_only_a_warning(saved):
    shutil.rmtree(saved / "mail/bert")
    assert verify(saved) == ["warning: the backup lacks /mail/bert", "mariadb"]


def test_copy_without_the_dump_of_a_cache_is_restored_with_a_warning(saved):
    dumps = {"mariadb": description.digest(str(saved / DUMP)), "redis": ""}
    describe(saved, dumps=dumps, failed_dumps={"redis": "NOAUTH"})
    warning, *loaded = verify(saved)
    assert loaded == ["mariadb"]
    assert warning.startswith("warning: redis gets the files") and warning.endswith("NOAUTH")


def test_older_dump_does_not_replace_the_files_of_a_stopped_database(saved):
    describe(saved, is_stopped=True)
    assert verify(saved) == []


def test_backup_without_description_is_usable_unless_its_dump_is_cut_off(saved):
    Path(f"{saved}{description.FILE}").unlink()
    assert verify(saved) == ["mariadb"]
    assert ExtractedBackup(str(saved)).facts.points == {"/mail": ""}
    (saved / DUMP).write_text("CREATE DATA")
    with pytest.raises(errors.Failed, match="is damaged"):
        verify(saved)


def test_other_release_does_not_open_the_data_unasked(saved, monkeypatch):
    ran = release.Record("dovecot", packages.Version("2.3.19"), "alice", 0)
    (saved / "mail" / release.RECORD_FILE_NAME).write_bytes(ran.content())

    def converts(installed, *ignored):
        monkeypatch.setattr(
            "mailha.products.dovecot.product.DovecotProduct.installed_version",
            lambda *arguments: packages.Version(installed),
        )
        return bool(ExtractedBackup(str(saved), ignored).newer_products(Machine()))

    assert not converts("2.3.21") and converts("2.4.1", "version")
    with pytest.raises(errors.Failed, match="--ignore version"):
        converts("2.4.1")
    with pytest.raises(errors.Failed, match="update Dovecot"):
        converts("2.3.13", "version")


def test_version_is_checked_after_the_package_has_given_the_record_to_mysql(saved, monkeypatch):
    ran = release.Record("mariadb", packages.Version("10.11.14"), "alice", 0)
    path, uid = f"/mail/state/{release.RECORD_FILE_NAME}", os.geteuid() + 1
    fill(saved, {path[1:]: ran.content().decode(), "etc/passwd": f"mysql:x:{uid}:9:::\n"})
    fill(saved, {f"mail/anna/{release.RECORD_FILE_NAME}": "?"})
    os.mkfifo(saved / "mail/bert" / release.RECORD_FILE_NAME)
    monkeypatch.setattr(extracted, "_owner", lambda machine, path: uid)

    def converts(installed, *ignored):
        monkeypatch.setattr(packages, "version", lambda *arguments: packages.Version(installed))
        return bool(ExtractedBackup(str(saved), ignored).newer_products(Machine()))

    assert not converts("10.11.6") and converts("11.8.3", "version")
    with pytest.raises(errors.Failed, match="--ignore version"):
        converts("11.8.3")
    with pytest.raises(errors.Failed, match=f"update MariaDB.*--ignore {path}"):
        converts("10.6.1", "version")
    assert not converts("10.6.1", path)
    uid += 1  # another user has written it
    assert not converts("10.6.1") and not converts("11.8.3")


class Exchange(Restore):
    """The steps for /mail, whose source is DISK/mail. The power fails after `moves` renames."""

    def __init__(self, saved, disk, moves=-1, ignored=()):
        super().__init__(Machine())
        self.saved, self.mail = ExtractedBackup(str(saved), ignored), disk / "mail"
        self.lines = []
        self.aside = disk / ".before-restore-today/mail"
        fill(self.mail, {**PRESENT, **KEPT})
        place = DataPlace("/mail", "/mail", str(disk), str(self.mail), ["/mail/state/queue/active"])
        self.record = RestoreRecord(str(saved), "", [], "today", places=[place])
        run, count = self.node.run, itertools.count()

        def run_until_power_cut(argv, **options):
            if argv[0] == "mv" and next(count) == moves:
                raise KeyboardInterrupt
            return "" if argv[0] == "sync" else run(argv, **options)

        self.node.run = run_until_power_cut

    def save(self):
        """The record stays in memory."""

    def finishes(self, stop=lambda: None):
        steps = [places.copy_step(self, self.saved), *counters.steps_before_stop(self, self.saved)]
        steps += [self.step("", "stop", stop), *places.exchange_steps(self, self.saved)]
        try:
            runner.run(steps, self.lines.append)
        except KeyboardInterrupt:
            return False
        return True


@pytest.mark.parametrize("moves", range(6))
def test_interrupted_exchange_can_continue_or_go_back(saved, tmp_path, monkeypatch, moves):
    monkeypatch.setattr(places, "_NAMES_PER_COMMAND", 1)
    onward, back = (Exchange(saved, tmp_path / name, moves) for name in ("one", "two"))
    assert not onward.finishes() and onward.finishes()
    assert tree(onward.mail) == {"anna/1": "saved", "bert/1": "saved", "state/db": "saved", **KEPT}
    assert tree(onward.aside) == PRESENT
    assert not back.finishes()
    if places.SET_ASIDE in back.record.done:
        places.move_out(back.node, back.record, UNDONE)
    places.move_back(back.node, back.record)
    assert tree(back.mail) == {**PRESENT, **KEPT}


def test_link_of_a_user_leads_nowhere(saved, tmp_path):
    exchange, foreign = Exchange(saved, tmp_path / "disk"), tmp_path / "foreign"
    (exchange.mail / "state").rename(foreign)
    (exchange.mail / "state").symlink_to(foreign)
    before = tree(foreign)
    assert exchange.finishes() and tree(foreign) == before
    (tmp_path / WORK).symlink_to(foreign)
    with pytest.raises(errors.Failed, match="not a directory of root"):
        places.remove_work(exchange.node, [str(tmp_path)])
    assert tree(foreign) == before


def test_private_data_stay_private_when_they_are_set_aside(saved, tmp_path):
    exchange = Exchange(saved, tmp_path / "disk")
    exchange.mail.chmod(0o710)
    assert exchange.finishes() and exchange.aside.stat().st_mode & 0o777 == 0o710


def test_database_outside_the_restored_data_is_not_emptied(saved, tmp_path, monkeypatch):
    exchange = Exchange(saved, tmp_path / "disk")
    exchange.record.dumps = ["mariadb"]
    kind = dumps.kind_of("mariadb")._replace(script=f"[ $1 = locate ] && echo {tmp_path}")
    monkeypatch.setattr(dumps, "kind_of", lambda name: kind)
    with pytest.raises(errors.Failed, match="has not come from the backup"):
        exchange.finishes()


@pytest.mark.parametrize("name", ["mariadb", "postgresql"])
def test_script_does_not_empty_a_database_for_the_dump_of_another(tmp_path, name):
    files = {"PG_VERSION": "15", "ibdata1": "data"}
    fill(tmp_path, files)
    variables = {"PATH": os.defpath, "origin": f"{tmp_path}/other", "options": "", "instance": ""}
    command = dumps.kind_of(name).command("load", str(tmp_path))
    result = subprocess.run(command, cwd=tmp_path, env=variables, input=b"", capture_output=True)
    assert result.returncode == 1 and b"the dump is of the server in" in result.stderr
    assert tree(tmp_path) == files


@pytest.mark.parametrize("is_stopped", [False, True])
def test_bluemind_does_not_drop_a_queued_message_that_its_dump_lacks(
    saved, tmp_path, monkeypatch, is_stopped
):
    monkeypatch.setattr(places.bluemind, "DELIVERED_IDS", "/mail/lmtpd/dedup")
    fill(saved / "mail", {"lmtpd/dedup/000004.log": "delivered after the dump"})
    describe(saved, is_stopped=is_stopped)
    exchange = Exchange(saved, tmp_path / "disk")
    assert exchange.finishes()
    assert os.listdir(exchange.mail / "lmtpd/dedup") == (["000004.log"] if is_stopped else [])


def test_old_queued_message_does_not_expire_at_once(tmp_path):
    fill(tmp_path, {"old/deferred/A/A1": "mail", "new/maildrop/B": "local"})
    os.utime(tmp_path / "old/deferred/A/A1", (1, 1))
    queues.copy(Machine(), f"{tmp_path}/old/deferred", f"{tmp_path}/new/deferred")
    assert tree(tmp_path / "new") == {"maildrop/A1": "mail", "maildrop/B": "local"}
    assert (tmp_path / "new/maildrop/A1").stat().st_mtime > 1


UIDLIST = "3 V7 N2 Gab\n1 :first\n"


def restore_uidlists(saved, tmp_path, in_backup, present=()):
    fill(saved / "mail", {f"{name}/dovecot-uidlist": text for name, text in in_backup.items()})
    exchange = Exchange(saved, tmp_path / "disk")
    fill(exchange.mail, {f"{name}/dovecot-uidlist": text for name, text in dict(present).items()})
    assert exchange.finishes()
    return {name: (exchange.mail / name / "dovecot-uidlist").read_text() for name in in_backup}


@pytest.fixture
def settled(monkeypatch):
    """Treat the files as old enough to show their next change."""
    monkeypatch.setattr(counters, "_TIMESTAMP_STEP", -1)


def test_present_data_that_are_behind_do_not_tell_the_last_uid(saved, tmp_path, settled):
    describe(saved, time=time.time() + 3600)
    present = {
        "same": UIDLIST,
        "ahead": f"{UIDLIST}8 :later\n",
        "behind": "3 V7 N1\n",
        "made again": "3 V9 N5\n",
        "damaged": "\0\0",
    }
    restored = restore_uidlists(saved, tmp_path, dict.fromkeys(present, UIDLIST), present)
    assert restored.pop("same") == UIDLIST and restored.pop("ahead") == UIDLIST.replace("N2", "N9")
    assert set(restored.values()) == {UIDLIST.replace("N2", "N10004")}


@pytest.mark.parametrize(
    "days, used, least, most",
    [
        (1, 2, 24_000, 25_000),
        (365, 2, 290_000, 291_000),
        (1, 90_000, 114_000, 115_000),
        (7, 50_000_000, 248_000, 249_000),
        (1, 2**31 - 100, 50, 50),
    ],
)
def test_gap_is_larger_for_a_busy_folder_but_never_huge(saved, tmp_path, days, used, least, most):
    describe(saved, time=time.time() - days * 86400)
    restored = restore_uidlists(saved, tmp_path, {"anna": f"3 V7 N{used}\n"})["anna"]
    assert least <= int(restored.partition("N")[2]) - used <= most


def with_folders(saved, tmp_path, *names):
    describe(saved, time=time.time() + 3600)
    exchange = Exchange(saved, tmp_path / "disk")
    for top in (saved / "mail", exchange.mail):
        fill(top, {f"{name}/dovecot-uidlist": UIDLIST for name in names})
    return exchange


def next_uids(exchange):
    files = exchange.mail.glob("*/dovecot-uidlist")
    return {file.parent.name: int(file.read_text().split()[2][1:]) for file in files}


def deliver(exchange, name, uid):
    fill(exchange.mail, {f"{name}/dovecot-uidlist": f"{UIDLIST}{uid} :later\n"})


def test_mail_does_not_stay_stopped_for_unchanged_folders(saved, tmp_path, monkeypatch, settled):
    exchange, read = with_folders(saved, tmp_path, "same", "early", "late", "lost"), []
    deliver(exchange, "early", 5)
    shutil.rmtree(exchange.mail / "lost")

    def stop(real=counters.read):
        deliver(exchange, "late", 8)
        monkeypatch.setattr(counters, "read", lambda *path: read.append(path[1]) or real(*path))
        monkeypatch.delattr(counters.FolderTree, "find")

    assert exchange.finishes(stop) and read == ["/late"]
    assert next_uids(exchange) == {"same": 2, "early": 6, "late": 9, "lost": 10004}


@pytest.mark.parametrize("trouble", ["interruption", "coarse timestamps", "timeout"])
def test_uid_of_the_last_delivery_is_not_used_again(saved, tmp_path, monkeypatch, trouble):
    exchange, state = with_folders(saved, tmp_path, "anna"), (time.time_ns() * 2, 1, 1)
    if trouble == "coarse timestamps":
        monkeypatch.setattr(counters, "_state", lambda top, file: state)
    elif trouble == "timeout":
        monkeypatch.setattr(counters, "REREAD_TIMEOUT", -1)

    def stop():
        deliver(exchange, "anna", 8)
        if trouble == "interruption":
            exchange.counter_files.clear()

    assert exchange.finishes(stop)
    assert next_uids(exchange) == {"anna": 10004 if trouble == "timeout" else 9}


def log_with(kind, size, count):
    """Return a dovecot.index.log whose records are full of zeros."""
    length = bytes(0x80 | size >> shift & 0x7F for shift in (23, 16, 9, 2))
    record = length + struct.pack("=I", kind) + bytes(size - 8)
    return struct.pack("=BBHII12xQ", 1, 3, 32, 1, 1, 1) + record * count


@pytest.mark.parametrize(
    "kind, size, count", [(0x20, 2 << 20, 1), (0x20, 1024, 40_000), (0x4, 8, 7_000_000)]
)
@pytest.mark.all
def test_log_of_a_user_does_not_stall_the_restore(saved, tmp_path, kind, size, count):
    (saved / "mail/anna/dovecot.index.log").write_bytes(log_with(kind, size, count))
    fill(saved / "mail", {"bert/dovecot-uidlist": UIDLIST})
    exchange, start = Exchange(saved, tmp_path / "disk", ignored=["counters"]), time.process_time()
    planned = "".join(counters.plan(exchange, exchange.saved))
    assert time.process_time() - start < 5 and ("/mail/anna is damaged" in planned) == (count > 1)


def test_files_of_a_user_do_not_fill_the_disk(saved, tmp_path):
    mail, name = saved / "mail", "dovecot-uidlist"
    fill(mail, {f"anna/{name}": UIDLIST, f"bert/{name}": UIDLIST + "1 :first\n" * 200_000})
    fill(mail, {"deep/" * 110 + name: UIDLIST})
    os.truncate(mail / "anna" / name, 8 << 20)
    for number in range(10, 30):
        (mail / f"bert/{number}").mkdir()
        os.link(mail / "bert" / name, mail / f"bert/{number}" / name)
    exchange = Exchange(saved, tmp_path / "refused")
    with pytest.raises(errors.Failed, match="/mail/bert.*--ignore counters"):
        exchange.finishes(stop=pytest.fail)
    exchange = Exchange(saved, tmp_path / "disk", ignored=["counters"])
    assert exchange.finishes() and next_uids(exchange) == {"anna": 2, "bert": 2}
    assert all(word in "".join(exchange.lines) for word in ("/anna", "/bert", "(too deep)"))


@pytest.mark.parametrize("name", ["dovecot-uidlist", "dovecot.index.log", "cyrus.index"])
def test_odd_file_of_a_user_needs_consent_and_is_not_followed(saved, tmp_path, name):
    foreign = tmp_path / "foreign"
    foreign.write_text(UIDLIST)
    (saved / "mail/\x1b").mkdir()
    (saved / "mail/\x1b" / name).symlink_to("missing")
    fill(saved / "mail", {"healthy/dovecot-uidlist": UIDLIST})
    (saved / "mail/anna" / name).symlink_to(foreign)
    os.mkfifo(saved / "mail/bert" / name)
    exchange = Exchange(saved, tmp_path / "disk", ignored=["counters"])
    with pytest.raises(errors.Failed, match="is damaged.*--ignore counters"):
        list(counters.plan(exchange, ExtractedBackup(str(saved))))
    _, warning = counters.plan(exchange, exchange.saved)
    assert r"/mail/\x1b, /mail/anna and /mail/bert is damaged" in warning
    assert exchange.finishes() and foreign.read_text() == UIDLIST


@pytest.mark.parametrize(
    "agent, files, problem",
    [
        ("dovecot", {"anna/courierimapuiddb": "1 7 2\n"}, "finds no folder of Dovecot or Cyrus"),
        ("dovecot", {"anna/inbox": "From a\nX-IMAPbase: 7 1\n\n"}, "finds no folder of Dovecot"),
        ("dovecot", {"anna/dovecot.index.log": "a later format"}, "/mail/anna is damaged"),
        ("dovecot", {"anna/dovecot-uidlist": "3 V1 N99999999999\n"}, "/mail/anna is damaged"),
        ("dovecot", {"anna/dovecot-uidlist": UIDLIST, "bert/dovecot-uidlist": ""}, "/mail/bert is"),
        ("bluemind", {"anna/dovecot-uidlist": UIDLIST}, "BlueMind's database is not in the backup"),
        ("bluemind", {}, "BlueMind's database is not in the backup"),
        ("kopano", {}, "Kopano's database is not in the backup"),
    ],
)
def test_store_whose_counters_stay_behind_is_refused(saved, tmp_path, agent, files, problem):
    fill(saved, {description.CIB[1:]: CIB.replace("dovecot", agent)})
    fill(saved / "mail", files)
    describe(saved, dumps={})
    exchange = Exchange(saved, tmp_path / "disk")
    with pytest.raises(errors.Failed, match=f"{problem}.*--ignore counters"):
        list(counters.plan(exchange, exchange.saved))
    accepted = ExtractedBackup(str(saved), ["counters"])
    assert problem in "".join(counters.plan(exchange, accepted))
    exchange.record.earlier = EarlierSite()  # a spare learns it from its restore test
    with pytest.raises(errors.Failed, match="--ignore counters"):
        list(counters.plan(exchange, exchange.saved))


@pytest.mark.parametrize("ignored", [[], ["counters"], ["mariadb"]])
def test_server_without_the_database_of_the_mail_needs_consent(
    saved, tmp_path, monkeypatch, ignored
):
    def raise_all(*arguments):
        raise errors.Failed("because ERROR 1049 (42000) at line 1: Unknown database 'kopano'")

    fill(saved, {description.CIB[1:]: CIB.replace("dovecot", "kopano")})
    monkeypatch.setattr(KopanoCounters, "raise_all", raise_all)
    exchange = Exchange(saved, tmp_path / "disk", ignored=ignored)
    [step] = counters.steps(exchange, exchange.saved)
    if ignored:
        assert "cannot raise Kopano's counters" in step.apply()
    else:
        with pytest.raises(errors.Failed, match="Unknown database.*--ignore counters"):
            step.apply()


def test_site_whose_mail_has_no_numbers_yet_is_not_refused(saved, tmp_path):
    fill(saved / "mail", {"anna/new/1": "From a\nX-IMAP: 7\n", "root": "From a\n\nX-IMAP: 7\n"})
    os.mkfifo(saved / "mail/pipe")
    exchange = Exchange(saved, tmp_path / "disk")
    assert "warning" not in "".join(counters.plan(exchange, exchange.saved))


@pytest.mark.parametrize("number, warns", [(errno.EIO, True), (errno.ENAMETOOLONG, False)])
def test_directory_that_cannot_be_listed_needs_consent(saved, tmp_path, monkeypatch, number, warns):
    def scandir(path, real=os.scandir):
        if str(path).endswith("/anna"):
            raise OSError(number, os.strerror(number))
        return real(path)

    fill(saved / "mail", {"anna/dovecot-uidlist": UIDLIST, "bert/dovecot-uidlist": UIDLIST})
    exchange = Exchange(saved, tmp_path / "disk", ignored=["counters"] if warns else [])
    fill(exchange.mail, {"anna/dovecot-uidlist": UIDLIST, "bert/dovecot-uidlist": UIDLIST})
    exchange.aside.mkdir(parents=True)
    monkeypatch.setattr(os, "scandir", scandir)
    for action in (counters.plan, counters._raise_folders) if warns else ():
        with pytest.raises(errors.Failed, match="cannot list /mail/anna.*--ignore counters"):
            list(action(exchange, ExtractedBackup(str(saved))))
    planned = "".join(counters.plan(exchange, exchange.saved))
    for warning in planned, counters._raise_folders(exchange, exchange.saved):
        assert ("/mail/anna (Input/output error)" in warning) if warns else "warning" not in warning
    assert (exchange.mail / "bert/dovecot-uidlist").read_text() != UIDLIST


def test_sudo_rule_of_an_older_backup_is_only_named_for_visudo(saved):
    rule, file = "web ALL=(vmail) /usr/bin/doveadm", "/etc/sudoers.d/web"
    passwd = "web:x:33:33::/:/bin/false\nadmin:x:1000:1000::/home/admin:/bin/sh\n"
    fill(saved, {"etc/passwd": passwd, "etc/group": "", file[1:]: f"admin ALL=ALL\n{rule}\n"})
    rules = ExtractedBackup(str(saved)).sudo_rules
    [planned], [warning] = sudo_rules.describe(rules), sudo_rules.install(Machine("/none"), rules)
    assert planned.endswith(f"with visudo: the rules for web (from {file})") and planned in warning
    assert ExtractedBackup(str(saved), [file]).sudo_rules == {}


def test_sudo_rights_that_a_backup_records_are_restored_unless_ignored(saved):
    file, described = "/etc/sudoers.d/web", description.read(Machine(str(saved)))
    rights = {"rules": ["/bin/a"], "defaults": "env_reset"}
    described.sudo = {"web": {"files": [file], "is_of_site": True, "rights": rights}}
    description.write(Machine(str(saved)), described)
    rules = ExtractedBackup(str(saved)).sudo_rules
    assert sudo_rules.describe(rules) == [f"web ALL=/bin/a (from {file})"]
    assert ExtractedBackup(str(saved), [file]).sudo_rules == {}


def test_sudo_rule_that_1_4_recorded_from_sudo_rs_is_only_named_for_visudo(saved):
    file, described = "/etc/sudoers.d/web", description.read(Machine(str(saved)))
    described.sudo = {"web": {"files": [file], "is_of_site": True, "rights": {"rules": ["/bin/a"]}}}
    description.write(Machine(str(saved)), described)
    [warning] = sudo_rules.install(Machine("/none"), ExtractedBackup(str(saved)).sudo_rules)
    assert "defaults; check this, and add it with visudo: the rules for web (from" in warning
