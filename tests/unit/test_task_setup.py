# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup --answers` makes a pair of a single server and an empty machine."""

from __future__ import annotations

import pytest
from fake_pair import FakePair, disks, interrupted
from fake_pair.fencing import BMCS
from fake_pair.inventory import add_service
from fake_pair.machine import BOOT_TIME, KILLED

from mailha.pair import keys, paths
from mailha.peering.peers import AUTHORIZED_KEYS
from mailha.site.hardware.devices import BMC_PASSWORD
from mailha.tasks.setup import move, plan

DISK, ADDRESS, PASSWORD = "/dev/mapper/san0", "203.0.113.100", "password-of-the-bmc"
MESSAGE, TEXT = "/var/vmail/anna/new/1", "Subject: before the setup\n"

AGENTS = """heartbeat/Filesystem heartbeat/IPaddr2 pacemaker/ping mailha/config-sync mailha/dovecot
mailha/clients mailha/fencing-guard mailha/postfix mailha/site-mounts
mailha/site-services""".split()

SETUP = "setup --answers /root/answers"

ANSWERS = f"""\
disk: {DISK}
address: {ADDRESS}
bmc-user: fencing
bmc-password: {PASSWORD}
bmc.alice: {BMCS["alice"]}
bmc.bob: {BMCS["bob"]}
alert-to: admin@example.net
alert-relay: relay.example.net
test-mailbox: probe@example.com
test-password: secret
"""


@pytest.fixture(autouse=True)
def without_scheduler(monkeypatch):
    """The simulation of faults needs the real Pacemaker."""
    monkeypatch.setattr(plan, "prove", lambda machine, here, site: "No fault was simulated.")


def two_machines(more_answers=""):
    """Return alice with Dovecot and Postfix, and bob without them."""
    pair = FakePair()
    pair.disk = disks.add_shared(pair, DISK)
    add_service(pair.alice, "dovecot.service", "/var/vmail", listens=["0.0.0.0:143"])
    add_service(pair.alice, "postfix.service", listens=["0.0.0.0:25"])
    pair.alice.write("/etc/postfix/main.cf", "biff = no\n")
    pair.alice.write(MESSAGE, TEXT)
    for machine in (pair.alice, pair.bob):
        answers = f"other: {machine.other.address}\n{ANSWERS}{more_answers}"
        machine.write("/root/answers", answers, 0o600)
        for agent in AGENTS:
            machine.write(f"/usr/lib/ocf/resource.d/{agent}", "", 0o755)
    return pair


def assert_is_complete(pair):
    assert pair.result.code == 0, pair.result.out + pair.result.err
    assert pair.reach(ADDRESS) is pair.alice and pair.cluster.online == {"alice", "bob"}
    assert (pair.disk.files / MESSAGE[1:]).read_text() == TEXT
    assert pair.alice.read(MESSAGE.replace("vmail", f"vmail{paths.BACKUP_SUFFIX}")) == TEXT
    assert "biff = no" in pair.bob.read("/etc/postfix/main.cf")
    for machine in (pair.alice, pair.bob):
        assert machine.is_active("mailha-watch.timer") and "admin@example.net" in machine.alerts
        assert keys.COMMENT not in machine.read(AUTHORIZED_KEYS)
        assert not machine.files.exists(paths.KEY) and not machine.files.exists(move.UNIT_FILE)


def assert_is_single(pair):
    assert pair.alice.is_active("dovecot.service") and pair.alice.read(MESSAGE) == TEXT
    assert not pair.applied and not pair.cluster.online


@pytest.mark.parametrize("here", ["alice", "bob"])
def test_setup_continues_after_it_has_reset_its_own_machine(here):
    pair = two_machines()
    result = pair.run(SETUP, on=here)
    assert result.code == KILLED and "This machine is reset now" in result.out, result.err
    pair.clock.sleep(BOOT_TIME)
    pair.run(SETUP, on=here)
    assert_is_complete(pair)
    for machine in (pair.alice, pair.bob):
        assert machine.boots == 1
        assert machine.path(BMC_PASSWORD).stat().st_mode & 0o077 == 0
        assert not any(PASSWORD in " ".join(ran.argv) for ran in machine.children.ran)
    assert "Mail flows, and alice can take over." in pair.run("switchover --yes").out


@pytest.mark.all
def test_setup_is_continued_after_each_step():
    for pair in interrupted(lambda: two_machines("reset.alice: no\n"), SETUP):
        assert_is_complete(pair)
        assert (pair.alice.boots, pair.bob.boots) == (0, 1)


def test_guards_are_not_reported_as_missing_after_setup():
    """After a change without a reload, systemd 257 has NeedDaemonReload=yes for every unit."""
    pair = two_machines("reset.alice: no\n")
    pair.run(SETUP)
    assert_is_complete(pair)
    commands = [" ".join(ran.argv) for ran in pair.alice.children.ran if "systemctl" in ran.argv]
    assert [line for line in commands if "-reload" in line][-1] == "systemctl daemon-reload"


def test_dry_run_leaves_the_single_server():
    pair = two_machines()
    result = pair.run(f"{SETUP} --dry-run")
    assert result.code == 0 and "Nothing was changed." in result.out, result.err
    assert_is_single(pair)
    assert not pair.disk.tags and not pair.bob.files.exists(BMC_PASSWORD)


def test_disk_with_foreign_data_is_refused():
    pair = two_machines()
    pair.disk.format("archive")
    (pair.disk.files / "invoices").write_text("2023")
    result = pair.run(SETUP)
    assert result.code == 1 and DISK in result.err
    assert_is_single(pair)
    assert (pair.disk.files / "invoices").read_text() == "2023"


@pytest.mark.all
def test_first_setup_tests_the_mailbox_and_shows_why_the_standby_is_refused():
    pair = two_machines("reset.alice: no\nreset.bob: no\n")
    pair.bob.functions["local_mail.offer"] = lambda machine, **_: "554 5.7.1 SMTP AUTH is required"
    _, out, err = pair.run(SETUP)
    assert_is_complete(pair)
    assert "A test message has arrived in probe@example.com" in out
    assert "on bob does not reach root@example.com: 554 5.7.1" in " ".join(err.split())
