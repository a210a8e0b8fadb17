# SPDX-License-Identifier: GPL-2.0-or-later
"""However the move of a site is interrupted, it ends as the single server or as the pair."""

from __future__ import annotations

import itertools

import pytest
import sample_sites
from fake_pair import FakePair, disks, openssh
from fake_pair.interruptions import kill
from fake_pair.inventory import add_service
from fake_pair.machine import BOOT_TIME
from fake_pair.program_settings import ADJUSTED
from fake_pair.rehearsal import TABLE

from mailha.common import errors
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.products.product import Volume
from mailha.services import contents
from mailha.services.contents import SiteUnit
from mailha.steps import packages, runner, state
from mailha.tasks.setup import move
from mailha.tasks.setup.steps import accepted_mail

DISK, PLACE = "/dev/mapper/san0", "/var/lib/mailha-disk"
INBOX, MAIN_CF, SETTINGS = "/var/vmail/anna/new", "/etc/postfix/main.cf", "biff = no\n"
GATEWAY = "203.0.113.53"
SERVICES = {"dovecot.service": "dovecot_imapd", "postfix.service": "postfix"}


def _site():
    directories = ["/var/spool/postfix", "/var/vmail"]
    volumes = [Volume(DISK, PLACE, directories, "dovecot_disk")]
    site = sample_sites.site(nodes=["alice", "bob"], active="alice", volumes=volumes, database=None)
    site.contents = site.contents._replace(
        units=[SiteUnit(name, "", True) for name in SERVICES],
        guarded=SERVICES,
        mounts={path: PLACE + path for path in directories},
        both=["unbound.service"],
    )
    return site


def single_server():
    """Return the machines just before the move. pair.mail: the accepted messages."""
    pair = FakePair()
    pair.site, pair.mail, pair.disk = _site(), {}, disks.add_shared(pair, DISK)
    pair.disk.format()
    add_service(pair.alice, "dovecot.service", listens=["0.0.0.0:143"])
    add_service(pair.alice, "postfix.service", listens=["0.0.0.0:25"])
    add_service(pair.alice, "unbound.service")
    pair.alice.write(MAIN_CF, SETTINGS)
    pair.alice.write("/etc/resolv.conf", f"nameserver {GATEWAY}\n")
    receive(pair, INBOX)
    receive(pair, "/var/spool/postfix/deferred")
    with pair.nodes() as (alice, bob):
        runner.run([packages.InstallPackages(bob, alice, [], [])], print)
        openssh.pair_for_sync(pair.alice, pair.bob)
        for machine in (pair.alice, pair.bob):
            machine.execute("systemctl", "enable", "--now", "pacemaker")
    return pair


def receive(pair, directory=INBOX):
    path = f"{directory}/{len(pair.mail)}"
    pair.mail[path] = f"Subject: number {len(pair.mail)}\n"
    pair.alice.write(path, pair.mail[path])


def run_move(pair, on="alice"):
    """Begin or resume the move, as `mailha setup` does. Return its error, or ""."""
    plan = move.MigrationPlan(pair.site, pair.alice.address, pair.bob.address, "id")
    try:
        with pair.nodes(on) as nodes:
            [alice] = [node for node in nodes if node.name == "alice"]
            if not alice.exists(state.PLAN):
                move.begin(alice, plan, debug=False)
            move.follow(alice, print)
    except errors.Failed as error:
        return str(error)
    return ""


def after_step(pair, number, action):
    """Call action(pair) once, when so many steps have been applied."""
    steps = itertools.count(1)

    def at_moment(kind, text):
        if kind == "step" and text.startswith("after ") and next(steps) == number:
            print(f"interrupted {text}")
            action(pair)

    pair.at_moment = at_moment


def files_below(root):
    files = [path for path in root.rglob("*") if path.is_file()]
    return {f"/{path.relative_to(root)}": path.read_text() for path in files}


def assert_move_has_ended(pair):
    for machine in (pair.alice, pair.bob):
        assert not machine.glob("/run/systemd/system/*.d/*"), "clients are locked out"
        for path in (state.PLAN, move.UNIT_FILE, contents.REHEARSAL, TABLE):
            assert machine.read(path) is None


def assert_single_server(pair):
    assert_move_has_ended(pair)
    for name in SERVICES:
        assert pair.alice.is_active(name) and not pair.bob.is_active(name)
    assert not pair.alice.glob("/etc/systemd/system/*.d/*"), "the next boot would start no mail"
    assert pair.alice.read(MAIN_CF) == SETTINGS
    assert {path: pair.alice.read(path) for path in pair.mail} == pair.mail
    assert not pair.cluster.active and not pair.reach(pair.site.ip)
    assert not disks.mount_points(pair.alice, DISK) + disks.mount_points(pair.bob, DISK)


def assert_pair(pair):
    assert_move_has_ended(pair)
    assert pair.reach(pair.site.ip).name == pair.cluster.active
    assert files_below(pair.disk.files) == {**pair.mail, f"/{state.MOVED}": "id\n"}
    assert not pair.alice.glob("/var/vmail/*")
    assert pair.alice.read(f"/var/vmail{BACKUP_SUFFIX}/anna/new/0")
    assert pair.alice.read(MAIN_CF + BACKUP_SUFFIX) == SETTINGS
    for machine in (pair.alice, pair.bob):
        assert machine.read(MAIN_CF) == f"{SETTINGS}{ADJUSTED}\n"
        assert machine.is_active("unbound.service") and machine.is_active("mailha-watch.timer")


@pytest.fixture(scope="module")
def steps():
    """The names of the steps of an undisturbed move."""
    pair = single_server()
    pair.applied.clear()
    assert run_move(pair) == ""
    assert_pair(pair)
    return pair.applied


@pytest.mark.all
def test_move_is_rolled_back_or_finished_after_each_step(steps):
    for number in range(1, len(steps) + 1):
        pair = single_server()
        after_step(pair, number, kill)
        error = run_move(pair)
        if "Commit" in steps[:number]:
            assert "alice keeps trying" in error
            assert not any(map(pair.alice.is_active, SERVICES)), "the old data are served"
        else:
            assert error.endswith("The single server is running on alice as before")
            assert_single_server(pair)
            receive(pair)
        assert run_move(pair) == ""
        assert_pair(pair)


def test_message_that_arrives_after_the_first_copy_is_moved(steps):
    pair = single_server()
    after_step(pair, steps.index("StopSingleServer"), receive)
    assert run_move(pair) == ""
    assert len(pair.mail) == 3
    assert_pair(pair)


def test_single_server_returns_after_a_power_cut(steps):
    pair = single_server()
    after_step(pair, steps.index("Commit"), lambda pair: pair.alice.reboot())
    assert "rolls it back automatically" in run_move(pair, on="bob")
    pair.clock.sleep(BOOT_TIME)
    assert run_move(pair).startswith("alice restarted during the migration")
    assert_single_server(pair)


@pytest.mark.parametrize("node", ["alice", "bob"])
def test_failed_rehearsal_leads_back_to_the_single_server(node):
    pair = single_server()
    pair.cluster.broken["postfix", node] = "no such table"
    assert run_move(pair).startswith(f"postfix failed to start on {node}: no such table")
    assert_single_server(pair)


def test_name_server_is_locked_out_whenever_the_copy_is_served():
    pair, tables = single_server(), set()
    pair.bob.missing_programs.add("nft")

    def note_tables(kind, text):
        for machine in (pair.alice, pair.bob):
            if machine.files.exists(contents.REHEARSAL) and machine.is_active("postfix.service"):
                tables.add(machine.read(TABLE))

    pair.at_moment = note_tables
    assert run_move(pair) == ""
    [table] = tables
    assert f"saddr {pair.bob.address} accept" in table and GATEWAY not in table
    assert "nft" not in pair.bob.missing_programs and not pair.bob.is_active("nftables.service")
    assert_pair(pair)


def test_kernel_without_nftables_is_found_before_the_mail_stops():
    pair = single_server()
    pair.bob.children.answer(["nft"], code=1, stderr=b"Protocol not supported")
    assert run_move(pair).startswith("nft cannot lock clients out on bob")
    assert "StopSingleServer" not in pair.applied
    pair.alice.write("/etc/resolv.conf", "nameserver 127.0.0.1\n")
    assert run_move(pair) == ""


def test_rollback_does_not_need_the_standby(steps):
    pair = single_server()
    after_step(pair, steps.index("Rehearse") + 1, lambda pair: pair.bob.power_off())
    assert run_move(pair).startswith("bob does not answer")
    assert_single_server(pair)
    assert f"keep {DISK} until the next 'mailha setup'" in pair.alice.read(move.LOG)


def test_rollback_saves_a_message_that_only_the_copy_has(steps):
    def accept_and_die(pair):
        (pair.disk.files / INBOX[1:] / "late").write_text("Subject: late\n")
        kill(pair)

    pair = single_server()
    after_step(pair, steps.index("SaveAcceptedMail"), accept_and_die)
    run_move(pair)
    assert_single_server(pair)
    assert list(files_below(pair.alice.path(accepted_mail.SAVED)).values()) == ["Subject: late\n"]
