# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` looks at what the site has open, and asks whether the standby has it too."""

from __future__ import annotations

import errno
import hashlib
import json
import mmap
import os
import shutil
from dataclasses import asdict

import pytest
from fake_machine import FakeMachine
from fake_pair import serving_pair
from test_check import CYRUS, GUARD, IP, collected, disk, group, primitive, situation, status
from test_site_inventory import Server

from mailha.check import companions, rules, standby_files, used_files, writing
from mailha.check.needs.facts import NeedsFacts
from mailha.check.needs.paths import PathFacts
from mailha.check.needs.programs import ProgramFacts
from mailha.check.node import parse
from mailha.findings.readiness import readiness
from mailha.node import open_files
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.peering import ssh
from mailha.services import contents, records
from mailha.services.contents import Contents
from mailha.site.inventory.packages import PackageDatabase
from mailha.sync.settings import SyncSettings

POSTFIX = primitive("mta", "systemd:postfix")
SYNC = primitive("config", "ocf:mailha:config-sync")
MAIL = group(GUARD, disk("lib"), CYRUS, POSTFIX, IP, SYNC, primitive("db", "ocf:heartbeat:pgsql"))
PLUGIN = "/usr/lib/postfix/postfix-pcre.so"
ROWS = [rule for rule in rules.TABLE if rule.key in ("used", "unwritable")]


class Node(Server):
    """A node whose processes are directories in its /proc."""

    def __init__(self, root):
        super().__init__(root)
        self.machine.clock = FakeMachine().clock
        self.machine.processes.age = lambda process: (
            self.machine.clock.monotonic() - (self._starts[process.pid])
        )
        self._starts = {}
        self.mount("/run", "tmpfs")
        self.put("/tmp/")
        self.install("postfix-pcre", PLUGIN)
        self.has_version("1.0")

    def has_version(self, version):
        record = f"Package: postfix-pcre\nStatus: install ok installed\nVersion: {version}\n"
        self.put("/var/lib/dpkg/status", record if version else "")

    def start(self, unit, *, reads=(), writes=(), directory="/"):
        """Start a process, and return its pid."""
        pid = 100 + len(self._starts)
        self._starts[pid] = self.machine.clock.monotonic()
        self.put(f"/proc/{pid}/cgroup", f"0::/system.slice/{unit}.service\n")
        self.put(f"/proc/{pid}/stat", f"{pid} (x) S 1 {'0 ' * 17}{pid}")
        maps = [f"0-1 r--p 0 08:01 1    {path}\n" for path in reads]
        self.put(f"/proc/{pid}/maps", "".join(maps))
        self.put(f"/proc/{pid}/fd/")
        os.symlink(directory, f"{self.root}/proc/{pid}/cwd")
        for number, path in enumerate(writes):
            os.symlink(path, f"{self.root}/proc/{pid}/fd/{number}")
        for path in (*reads, *writes):
            if not os.path.lexists(f"{self.root}{path}") and not path.endswith("(deleted)"):
                self.put(path, "content")
        return pid

    def end(self, pid):
        shutil.rmtree(f"{self.root}/proc/{pid}")

    def remove(self, path):
        os.remove(f"{self.root}{path}")


class Pair:
    """bob is active, and asks alice."""

    def __init__(self, root, monkeypatch):
        self.bob, self.alice = Node(root / "bob"), Node(root / "alice")
        self.bob.mount("/var/lib/cyrus", "ext4")
        self.resources, self.unknown, self.changes = MAIL, [], {}
        monkeypatch.setattr(ssh, "run_remote", self._run_remote)

    def _run_remote(self, machine, node, command, timeout, stdin):
        assert (node, command) == ("alice", ssh.FILES) and command in ssh.ALLOWED_COMMANDS
        used = standby_files.parse_question(stdin.decode())
        reply = standby_files.answer(self.alice.machine, self.cib, used)
        yield json.dumps(asdict(reply)).encode()

    @property
    def cib(self):
        return situation(self.resources).cib

    def findings(self, here="bob"):
        state = situation(self.resources)
        for name, node in ("bob", self.bob), ("alice", self.alice):
            facts = collected(node.machine, state.cib, name, ROWS)
            assert not facts.unknown
            state.facts[name] = parse(facts.to_json())
        vars(state.facts["alice"]).update(self.changes)
        state.here, state.answer_times = here, {"alice": 0.0}
        state.replies = standby_files.ask(getattr(self, here).machine, state, self.unknown)
        return rules.apply(state, ROWS)

    def texts(self):
        return [finding.found for finding in self.findings()]

    def minute(self):
        used_files.observe(self.bob.machine, self.cib)
        self.bob.machine.clock.sleep(60)


@pytest.fixture
def pair(tmp_path, monkeypatch):
    return Pair(tmp_path, monkeypatch)


def assert_in_doubt(findings):
    ready = readiness(findings, "alice")
    assert ready.takeover and ready.switchover


def test_real_process_shows_its_files(tmp_path):
    for name in ("read", "written", "mapped name", "gone"):
        (tmp_path / name).write_text("x")
    with open(tmp_path / "mapped name", "r+b") as file:
        mapping = mmap.mmap(file.fileno(), 1)
    with mapping, open(tmp_path / "read"), open(tmp_path / "written", "a"), open(tmp_path / "gone"):
        (tmp_path / "gone").unlink()
        opened = set(open_files.of_descriptors(Machine(), os.getpid()))
        mapped = set(open_files.of_memory(Machine(), os.getpid()))
    assert {
        (f"{tmp_path}/read", False, False, False),
        (f"{tmp_path}/written", True, False, False),
        (f"{tmp_path}/gone", False, True, False),
    } <= opened
    assert (f"{tmp_path}/mapped name", True, False, False) in mapped
    assert any(file.is_code and not file.is_written for file in mapped)


def test_undamaged_site_has_no_finding(pair):
    bob = pair.bob
    bob.mount("/srv/archive", "nfs4")
    bob.install("systemd", "/var/lib/systemd/", "/usr/lib/libsystemd.so")
    for node in bob, pair.alice:
        node.put("/opt/filter/rules", "the same")
    reads = [PLUGIN, "/opt/filter/rules", "/usr/lib/libsystemd.so", "/var/lib/sss/mc/passwd"]
    reads += ["/usr/lib/locale/locale-archive", "/etc/ld.so.cache", "/etc/passwd"]
    reads += ["/usr/lib/old.so (deleted)", "/var/lib/systemd/catalog/database"]
    writes = ["/var/lib/cyrus/mailboxes.db", "/srv/archive/1.", "/var/log/mail", "/opt/x/out.log"]
    writes += ["/var/lib/postfix/prng_exch", "/run/x/state", "/var/tmp/x", "/var/cache/x/index"]
    writes += ["/var/lib/x/x.lock", "/memfd:a/../b (deleted)", "/dev/zero (deleted)"]
    bob.start("cyrus-imapd", reads=reads, writes=writes, directory="/var/lib/cyrus")
    bob.start("backup", writes=["/srv/backup/archive"])
    assert pair.texts() == [] and not pair.unknown


@pytest.mark.parametrize("here", ["bob", "alice"])
def test_data_on_the_own_disk_stop_a_switchover_until_they_have_moved(pair, here):
    pair.alice.put("/var/lib/wal/0001", "old")
    pid = pair.bob.start("postfix@-", writes=["/var/lib/wal/0001"])
    [finding] = findings = pair.findings(here)
    assert finding.found == "postfix@-.service writes to /var/lib/wal/0001 on bob's own disk"
    assert_in_doubt(findings)
    pair.bob.end(pid)
    shutil.move(f"{pair.bob.root}/var/lib/wal", f"{pair.bob.root}/var/lib/cyrus/wal")
    os.symlink("/var/lib/cyrus/wal", f"{pair.bob.root}/var/lib/wal")
    pair.bob.start("postfix@-", writes=["/var/lib/cyrus/wal/0001"])
    assert not pair.findings(here)


@pytest.mark.parametrize(
    ("born", "reloaded", "check"),
    [
        ([1003], 1001, "site-file"),
        ([999.993], 1001, "site-file"),
        ([5002], 5000, "site-file"),
        ([999], 1001, "site-data"),
        ([3000], 5000, "site-data"),
        ([None], 1001, "site-data"),
        ([1003, 999], 1001, "site-data"),
    ],
    ids=["start", "first clock tick", "reload", "older", "later", "unknown", "next to data"],
)
def test_file_that_a_service_creates_at_its_start_stops_no_switchover(pair, born, reloaded, check):
    """The unit began to start 1000 s after the boot."""
    machine = pair.bob.machine
    boot = machine.clock.wall() - machine.clock.monotonic()
    times = {f"/var/lib/amavis/db/{at}.db": boot + at if at else 0 for at in born}
    pair.bob.start("postfix", writes=list(times))
    unit = (
        "Id=postfix.service\nInactiveExitTimestampMonotonic=1000000000\n"
        f"ActiveEnterTimestampMonotonic=1001000000\nStateChangeTimestampMonotonic={reloaded}000000\n"
    )
    machine.children.answer(["systemctl", "show"], stdout=unit.encode())
    listing = "".join(f"{time:.3f} {machine.root}{path}\0" for path, time in times.items())
    machine.children.answer(["stat"], stdout=listing.encode())
    [finding] = pair.findings()
    assert finding.check == check
    assert bool(readiness([finding], "alice").switchover) == (check == "site-data")


def test_unit_file_that_differs_on_the_standby_is_reported_until_it_is_copied(pair):
    """No process has its unit file open, and systemd names it through the link /lib."""
    path = "/usr/lib/systemd/system/postfix.service"
    pair.bob.put(path, "ExecStart=/usr/sbin/postfix")
    pair.alice.put(path, "ExecStart=/usr/sbin/old")
    os.symlink("usr/lib", f"{pair.bob.root}/lib")
    pair.bob.start("postfix")
    unit = b"Id=postfix.service\nFragmentPath=/lib/systemd/system/postfix.service\n"
    pair.bob.machine.children.answer(["systemctl", "show"], stdout=unit)
    [finding] = findings = pair.findings()
    assert finding.found == f"alice has another version of {path}, which postfix.service uses"
    assert_in_doubt(findings)
    pair.alice.put(path, "ExecStart=/usr/sbin/postfix")
    assert not pair.findings()


@pytest.mark.parametrize("is_reloaded", [False, True])
def test_unit_file_that_both_nodes_have_lost_puts_the_takeover_in_doubt(pair, is_reloaded):
    path = "/usr/lib/systemd/system/postfix.service"
    pair.bob.put(path, "[Service]")
    pair.bob.start("postfix")
    unit = f"Id=postfix.service\nFragmentPath={path}\n".encode()
    pair.bob.machine.children.answer(["systemctl", "show"], stdout=unit)
    pair.minute()
    pair.bob.remove(path)
    if is_reloaded:
        forgotten = b"Id=postfix.service\nFragmentPath=\n"
        pair.bob.machine.children.answer(["systemctl", "show"], stdout=forgotten)
    assert pair.texts() == [
        f"{node} lacks {path}, with which postfix.service was started" for node in ("bob", "alice")
    ]
    assert_in_doubt(pair.findings())
    for node in pair.bob, pair.alice:
        node.put(path, "[Service]")
    assert not pair.findings()


def test_deleted_log_directory_stops_a_switchover_only_if_the_standby_lacks_it_too(pair):
    rotated, temporary = "/var/log/mail.log.1 (deleted)", "/tmp/job/x.log (deleted)"
    pair.bob.put("/var/log/")
    pair.bob.start("postfix", writes=["/var/log/filter/main.log (deleted)", rotated, temporary])
    assert_in_doubt(pair.findings())
    pair.alice.put("/var/log/filter/")
    [finding] = findings = pair.findings()
    assert finding.found == "bob lacks /var/log/filter, with which postfix.service was started"
    assert not readiness(findings, "alice").switchover
    pair.bob.put("/var/log/filter/")
    assert not pair.findings()


def test_second_local_disk_is_no_mail_disk_but_a_pool_of_the_cluster_is(pair):
    pair.bob.mount("/srv/fast", "xfs")
    pair.bob.start("cyrus-imapd", writes=["/srv/fast/index"])
    assert "/srv/fast/index" in pair.texts()[0]
    pair.resources = group(GUARD, disk("lib"), primitive("m", "systemd:srv-fast.mount"), CYRUS)
    assert not pair.texts()


def test_table_must_be_the_same_on_the_standby(pair):
    pair.bob.start("postfix", reads=["/srv/conf/users"])
    assert pair.texts() == ["alice lacks /srv/conf/users, which postfix.service uses"]
    pair.alice.put("/srv/conf/users", "CONTENT")
    assert pair.texts()[0].startswith("alice has another version of /srv/conf/users,")
    assert_in_doubt(pair.findings())
    pair.alice.put("/srv/conf/users", "content")
    assert not pair.texts()


def test_compiled_table_is_compared_by_its_source(pair):
    for node in pair.bob, pair.alice:
        node.put("/etc/aliases", "root: anna")
        node.put("/etc/aliases.db", str(node.root))
    pair.bob.start("postfix", reads=["/etc/aliases.db"])
    assert not pair.texts()
    pair.alice.put("/etc/aliases", "root: bert")
    assert "has another version of /etc/aliases.db" in pair.texts()[0]
    pair.alice.remove("/etc/aliases.db")
    assert "lacks /etc/aliases.db" in pair.texts()[0]


@pytest.mark.parametrize("profile", ["", "site"])
@pytest.mark.parametrize("parameter", ["include", "exclude"])
def test_remedy_with_config_sync_is_one_of_its_parameters(pair, profile, parameter):
    if profile:
        pair.bob.put(contents.FILE, Contents().to_json())
    pair.bob.start("postfix", reads=["/srv/conf/users"], writes=["/srv/conf/state"])
    written, read = pair.findings()
    assert f"add it to '{parameter}' of config" in read.remedy
    assert "add it to 'exclude' of config" in written.remedy
    settings = SyncSettings("config", "bob", 1, profile=profile, **{parameter: ["/srv/conf/"]})
    settings.write(pair.bob.machine)
    assert not pair.texts()


def test_remedy_without_config_sync_is_a_copy_or_a_line_in_the_list(pair):
    pair.resources = group(GUARD, disk("lib"), CYRUS, POSTFIX, IP)
    pair.bob.start("postfix", reads=["/srv/users", "/srv/key"], writes=["/srv/state"])
    written, read = pair.findings()
    assert read.remedy.startswith("copy it from bob; ")
    assert all(companions.ONE_NODE_FILE in finding.remedy for finding in (written, read))
    pair.alice.put("/srv/users", "content")
    pair.bob.put(companions.ONE_NODE_FILE, "/srv/key\n/srv/state\n")
    assert not pair.texts()


def test_directory_that_setup_has_left_on_the_machine_is_not_reported(pair):
    pair.bob.start("postfix", reads=["/srv/conf/users"], writes=["/srv/conf/state"])
    pair.bob.put(contents.FILE, Contents(machine=["/srv/conf"]).to_json())
    assert not pair.texts()


def test_file_that_another_rule_reports_is_no_second_finding(pair):
    pair.bob.start("postfix", reads=["/srv/users"], writes=["/ssd/wal/0001"])
    facts = collected(pair.bob.machine, pair.cib, "bob", ROWS)
    facts.linked_data = {"/var/lib/cyrus/pg_wal": "/ssd/wal"}
    facts.needs = NeedsFacts(paths=PathFacts(digests={"/srv/users": "1"}))
    state = situation(MAIL, bob=facts)
    state.replies = [standby_files.Reply({"/srv/users": "2"}, node="alice", active="bob")]
    rows = [rule for rule in rules.TABLE if rule.key in ("used", "linked_data")]
    assert [finding.check for finding in rules.apply(state, rows)] == ["linked-data"]


@pytest.mark.parametrize(
    ("version", "remedy"),
    [("1.0", "reinstall the package postfix-pcre"), ("", "install the package postfix-pcre")],
)
def test_standby_needs_the_files_of_packages(pair, version, remedy):
    pair.bob.start("postfix", reads=[PLUGIN])
    pair.alice.remove(PLUGIN)
    pair.alice.has_version(version)
    assert [(finding.remedy, finding.node) for finding in pair.findings()] == [(remedy, "alice")]


HELPER = "/usr/lib/postfix/helper"


def with_helper(pair, *more):
    """The package of an open file has a program that runs only for moments, and a manual."""
    pair.bob.start("postfix", reads=[PLUGIN])
    for node in pair.bob, pair.alice:
        paths = [PLUGIN, HELPER, "/usr/share/man/helper.8", *more]
        node.put("/var/lib/dpkg/info/postfix-pcre.list", "\n".join(paths))
        for path in paths:
            node.put(path)


def test_standby_needs_the_other_programs_of_a_used_package(pair):
    with_helper(pair)
    pair.alice.remove("/usr/share/man/helper.8")
    assert not pair.findings()
    pair.alice.remove(HELPER)
    [finding] = findings = pair.findings()
    assert finding.found == f"alice lacks {HELPER}, which the package postfix-pcre uses"
    assert finding.remedy == "reinstall the package postfix-pcre"
    assert_in_doubt(findings)
    pair.alice.put(HELPER)
    assert not pair.findings()


def test_changed_program_counts_unless_both_nodes_have_the_change(pair, monkeypatch):
    with_helper(pair)
    monkeypatch.setattr(PackageDatabase, "is_modified", lambda _, path, status: status.st_size > 0)
    pair.alice.put(HELPER, "patched")
    [text] = pair.texts()
    assert text.startswith(f"alice has another version of {HELPER}")
    pair.bob.put(HELPER, "patched")
    assert not pair.findings()


def test_packaged_setting_that_is_read_only_at_a_start_is_compared(pair, monkeypatch):
    setting = "/usr/share/postfix/modules.conf"
    with_helper(pair, setting)
    monkeypatch.setattr(PackageDatabase, "is_modified", lambda _, path, status: status.st_size > 0)
    pair.alice.put(setting, "garbled")
    [text] = pair.texts()
    assert text.startswith(f"alice has another version of {setting}")


def test_program_that_both_nodes_lack_is_not_needed(pair):
    with_helper(pair)
    for node in pair.bob, pair.alice:
        node.remove(HELPER)
    assert not pair.findings()


def test_missing_program_is_no_second_finding(pair):
    pair.bob.start("postfix", reads=["/opt/filter"])
    state = situation(MAIL, bob=collected(pair.bob.machine, pair.cib, "bob", ROWS))
    state.facts["bob"].needs = NeedsFacts(programs=ProgramFacts(present=["/opt/filter"]))
    state.facts["alice"].needs = NeedsFacts(programs=ProgramFacts(missing={"/opt/filter": "a"}))
    state.replies = [standby_files.Reply({"/opt/filter": "absent"}, node="alice", active="bob")]
    rows = [rule for rule in rules.TABLE if rule.key in ("used", "needs")]
    assert [finding.check for finding in rules.apply(state, rows)] == ["program-missing"]


def test_update_of_one_node_causes_no_finding(pair):
    pair.bob.start("postfix", reads=[PLUGIN])
    pair.alice.remove(PLUGIN)
    pair.alice.has_version("2.0")
    assert not pair.texts()
    pair.bob.start("postfix", reads=["/usr/lib/postfix/generated"])
    pair.changes = {"versions": {"Postfix": "4.0"}}
    assert not pair.texts()


def test_file_of_a_short_process_is_remembered_until_its_service_restarts(pair):
    master = pair.bob.start("postfix")
    helper = pair.bob.start("postfix", reads=["/srv/conf/users"])
    pair.minute()
    pair.bob.end(helper)
    pair.minute()
    assert len(pair.texts()) == 1
    pair.bob.end(master)
    pair.bob.start("postfix")
    assert not pair.texts()


@pytest.mark.parametrize("is_removed", [True, False])
def test_removed_or_long_unused_file_is_forgotten(pair, is_removed):
    pair.bob.start("postfix")
    helper = pair.bob.start("postfix", writes=["/srv/state"])
    pair.minute()
    pair.bob.end(helper)
    if is_removed:
        pair.bob.remove("/srv/state")
    else:
        pair.bob.machine.clock.sleep(used_files.MEMORY)
    assert not pair.texts()


def test_package_database_is_read_only_for_new_files(pair):
    pair.bob.start("postfix", reads=[PLUGIN])
    pair.findings()
    pair.bob.machine.children.answer(["dpkg-query"], code=1)
    assert not pair.findings()


def test_daemon_of_another_agent_counts_but_pacemaker_does_not(pair):
    pair.bob.start("pacemaker", writes=["/srv/of-pacemaker"])
    pair.bob.start("pacemaker", writes=["/var/lib/cyrus/base", "/srv/wal"])
    assert not pair.texts()  # so far it may be a monitor
    pair.minute()
    assert pair.texts() == ["a service of the cluster writes to /srv/wal on bob's own disk"]


def test_database_that_runs_apart_from_the_mail_server_counts(pair):
    pair.resources = MAIL + primitive("sql", "ocf:mailha:mariadb")
    pair.alice.put(records.path_of("sql"))
    pair.alice.start("mariadb", writes=["/srv/redo/ib_logfile0"])
    seen = status(others='<resource id="sql"><node name="alice"/></resource>')
    facts = collected(pair.alice.machine, pair.cib, "alice", ROWS)
    [finding] = rules.apply(situation(pair.resources, alice=facts, seen=seen), ROWS)
    assert finding.found == "mariadb.service writes to /srv/redo/ib_logfile0 on alice's own disk"


def test_services_of_a_site_count_but_its_jobs_do_not(pair):
    guarded = {"app@.service": "g_site_services", "cron.service": "g_site_jobs"}
    pair.bob.put(contents.FILE, Contents("g", guarded=guarded).to_json())
    parts = [primitive(part, contents.SERVICES_AGENT, part=part) for part in ("services", "jobs")]
    pair.resources = group(GUARD, disk("lib"), CYRUS, *parts)
    pair.bob.start("cron", writes=["/root/dump.sql"])
    pair.bob.start("app@1", directory="/root/app", reads=["/root/app/key"])
    assert pair.texts() == ["alice lacks /root/app and /root/app/key, which app@1.service uses"]


def test_shared_files_of_bluemind_on_the_own_disk_are_reported(pair):
    pair.resources = group(GUARD, disk("lib"), primitive("imapd", "ocf:mailha:bluemind"))
    pair.bob.put(records.path_of("imapd"))
    pair.bob.put("/var/spool/bm-filehosting/example.com/")
    pair.bob.put("/var/backups/bluemind/dump")
    assert not pair.texts()
    pair.bob.put("/var/spool/bm-filehosting/example.com/offer.pdf")
    assert pair.texts() == ["'imapd' writes to /var/spool/bm-filehosting on bob's own disk"]


def test_older_standby_is_not_asked(pair, monkeypatch):
    pair.bob.start("postfix", reads=["/srv/conf/users"], writes=["/srv/state"])
    pair.changes = {"used": None}
    monkeypatch.setattr(ssh, "run_remote", None)
    assert pair.texts() == ["postfix.service writes to /srv/state on bob's own disk"]


def test_data_on_the_own_disk_need_no_login_on_the_standby(pair):
    pair.bob.start("postfix", writes=["/srv/state"])
    state = situation(MAIL, bob=collected(pair.bob.machine, pair.cib, "bob", ROWS))
    del state.facts["alice"]
    assert [finding.check for finding in rules.apply(state, ROWS)] == ["site-data"]


def test_missing_reply_is_unknown(pair, monkeypatch):
    def fail(*arguments):
        raise ChildFailed("ssh has failed", command=["ssh"])

    pair.bob.start("postfix", reads=["/srv/conf/users"])
    monkeypatch.setattr(ssh, "run_remote", fail)
    assert not pair.texts()
    assert pair.unknown == ["whether alice has the files that the site uses: ssh has failed"]


def fail_writes(monkeypatch, directory, number):
    def create_file(path, uid):
        if path.startswith(directory):
            raise OSError(number, os.strerror(number))

    monkeypatch.setattr(writing, "_create_file", create_file)


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EROFS])
def test_standby_that_cannot_write_to_run_is_in_doubt(pair, monkeypatch, number):
    fail_writes(monkeypatch, f"{pair.alice.root}/run", number)
    assert pair.texts() == [f"alice cannot create a file in /run: {os.strerror(number)}"]
    assert_in_doubt(pair.findings())


def test_full_disk_of_the_active_node_stops_no_switchover(pair, monkeypatch):
    fail_writes(monkeypatch, f"{pair.bob.root}/run", errno.ENOSPC)
    [finding] = pair.findings()
    assert not readiness([finding], "alice").switchover


def test_standby_tests_where_the_site_keeps_its_temporary_files(pair, monkeypatch):
    for node in pair.bob, pair.alice:
        node.mount("/srv/scratch", "ext4")
    fail_writes(monkeypatch, f"{pair.alice.root}/srv/scratch", errno.ENOSPC)
    assert not pair.texts()
    pair.bob.put("/srv/scratch/sql/")
    pair.bob.start("cyrus-imapd", writes=["/srv/scratch/sql/ib1 (deleted)"])
    assert pair.texts() == ["alice cannot create a file in /srv/scratch: No space left on device"]


def test_mount_point_of_the_mail_disk_is_not_tested(pair, monkeypatch):
    pair.resources = group(GUARD, disk("lib"), disk("queue", "/var/spool/postfix"), CYRUS)
    pair.alice.mount("/var/spool/postfix", "tmpfs")
    fail_writes(monkeypatch, f"{pair.alice.root}/var/spool/postfix", errno.EROFS)
    assert not pair.texts()


def test_write_test_leaves_nothing_behind(pair):
    before, caller = sorted(pair.alice.root.rglob("*")), os.geteuid()
    assert writing.collect(pair.alice.machine, pair.cib) == {}
    assert (sorted(pair.alice.root.rglob("*")), os.geteuid()) == (before, caller)


def test_timer_asks_the_standby_and_a_switchover_waits_for_the_remedy():
    pair = serving_pair()
    digest = hashlib.sha256(b"5 anna\n").hexdigest()[:16]
    table = standby_files.UsedFile("postfix.service", False, digest)
    pair.alice.facts = {"used": standby_files.UsedFacts({"/opt/conf/users": table})}
    pair.bob.facts = {"used": standby_files.UsedFacts()}
    assert pair.run("watch", on="alice").code == 0
    takeover = json.loads(pair.run("status --json").out)["takeover"]["text"]
    assert takeover.startswith("in doubt: bob lacks /opt/conf/users")
    assert "--ignore path-missing" in " ".join(pair.run("switchover --dry-run").err.split())
    pair.bob.write("/opt/conf/users", "anna\n")
    assert pair.run("switchover --dry-run").code == 0


@pytest.mark.parametrize("is_known", [True, False], ids=["this release", "an earlier one"])
def test_standby_is_asked_about_facts_and_files_in_one_call(monkeypatch, is_known):
    pair, requests, run_remote = serving_pair(), [], ssh.run_remote
    table = standby_files.UsedFile("postfix.service", False, "digest")
    pair.alice.facts = {"used": standby_files.UsedFacts({"/opt/conf/users": table})}
    pair.bob.facts = {"used": standby_files.UsedFacts()}

    def record(machine, node, request, *arguments, **options):
        requests.append(request)
        if request == ssh.FACTS_AND_FILES and not is_known:
            raise ChildFailed("bob does not support the request", command=[])
        return run_remote(machine, node, request, *arguments, **options)

    monkeypatch.setattr(ssh, "run_remote", record)
    assert "bob lacks /opt/conf/users" in " ".join(pair.run("switchover --dry-run").err.split())
    assert requests == [ssh.FACTS_AND_FILES, *([] if is_known else [ssh.FACTS, ssh.FILES])]
