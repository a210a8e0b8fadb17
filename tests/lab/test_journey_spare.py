# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a pair with four databases whose building is lost, and of its spare carol.

carol has a BMC and a disk of her own, because she becomes a node on the way back.
"""

from __future__ import annotations

import contextlib
import json
import re
from pathlib import Path

import pytest

from alert_relay import AlertRelay
from bare_machines import ADDRESS, booted, log_in, message_arrives, set_up_unattended
from journeys import healthy, messages_to, repeat_until_success, succeed, switch_over
from kept_addresses import restart
from mailserver.sites import FOR_OFFICE, OFFICE, PASSWORD
from mirrored import other, task
from restoring import ARCHIVE, DIRECTORY, extract, install_fresh, save
from second_site import (
    COPIES,
    MOVE_TO_SECOND_SITE,
    NODES,
    SPARE,
    copy_and_prove,
    fetch_old_mail,
    finished_copies,
    join,
    join_and_run,
)
from twonode.plan import BMC_OPERATOR, BMC_PASSWORD
from waiting import wait_for
from whole_sites import check, sh, site, subjects, succeeds, words

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

ANNA, BERT, PROBE = "anna@office.example", "bert@office.example", "probe@office.example"
SECOND_MACHINE = "192.0.2.12"

KEYS = "/var/lib/mailha-disk/.mailha-spare"

EXTRAS = f"""
echo '{PROBE}:{{PLAIN}}{PASSWORD}:5000:5000::/var/vmail/probe::' >>/etc/dovecot/users
echo '{PROBE} x' >>/etc/postfix/mailboxes; postfix reload
echo '* * * * * root touch /run/job' >/etc/cron.d/job
echo '* * * * * root touch /run/former-job' >/etc/cron.d/former
adduser --quiet --disabled-password --gecos '' former
adduser --quiet --disabled-password --gecos '' staying
"""

# At each boot, the lab gives carol her old addresses.
RENUMBER = """cd /etc/systemd; mkdir system/systemd-networkd.service.d
printf '%s\\n' [Service] 'ExecStartPre=+ip -4 address flush scope global' \\
    >system/systemd-networkd.service.d/lab.conf
printf '%s\\n' [Match] Name=eth2 [Network] LinkLocalAddressing=no Address=192.0.2.23/24 \\
    Gateway=192.0.2.1 >network/second-site.network
systemctl enable systemd-networkd systemd-networkd-wait-online"""

SSH = (
    f"ssh -i {KEYS}/key -o IdentitiesOnly=yes -o BatchMode=yes -o HostKeyAlias=mailha-spare "
    f"-o UserKnownHostsFile={KEYS}/known_hosts"
)

CONTACTS = """cd /; mariadb -Ne 'SELECT * FROM contacts' webmail; redis-cli get contact
runuser -u postgres -- psql -Atc 'SELECT * FROM contacts' calendar"""

RENAME = """cd /; change="UPDATE contacts SET name='Dora'"; mariadb -e "$change" webmail
runuser -u postgres -- psql -c "$change" calendar; redis-cli set contact Dora"""


class Served:
    """The address at which the users read their mail."""

    address = ADDRESS


@pytest.fixture(scope="module")
def lab(image):
    options = {"mebibytes": 2048, "disks": {"second": 2048}, "nodes": NODES}
    with site("sp", FOR_OFFICE, OFFICE + EXTRAS, **options) as lab:
        sh(lab, "carol", MOVE_TO_SECOND_SITE)
        yield lab


@pytest.fixture(scope="module")
def relay(lab):
    with AlertRelay(lab) as server:
        yield server


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, ANNA, ANNA, PASSWORD, lambda: Served.address) as sent:
        yield sent


@pytest.fixture(scope="module")
def acknowledged():
    """The messages that were acknowledged before the last complete copy began."""
    return set()


def spare_line(lab, node):
    return json.loads(task(lab, node, "status", "--json").stdout)["spare"]


def alerts_after_timer(lab, node, relay, text):
    def run():
        sh(lab, node, "systemctl start mailha-watch.service")
        return [alert for alert in relay.messages if text in alert["Subject"]]

    return wait_for(f"the alert '{text}'", run, timeout=600)


@contextlib.contextmanager
def stalled_copy(lab, node):
    """Begin a copy, and halt the spare's rsync in anna's directory, before bert's files."""
    finished_copies(lab)
    sh(lab, node, "head -c 200M /dev/urandom >/var/vmail/anna/large; sync")
    sh(lab, node, "systemd-run --collect mailha spare --copy")
    receiving = f"{COPIES}/mirror/var/vmail/anna/.large.*"
    sh(lab, "carol", f"until ls {receiving}; do sleep 0.05; done; pkill -STOP -x rsync")
    yield
    sh(lab, "carol", "pkill -CONT -x rsync || :")


def wait_for_end_of_copy(lab, node):
    sh(lab, node, "while systemctl is-active mailha-spare; do sleep 0.2; done")


def test_setup_creates_the_pair(lab, relay):
    alerts = ["alert-to: admin@elsewhere.example", f"alert-relay: {relay.address}"]
    mailbox = [f"test-mailbox: {PROBE}", f"test-password: {PASSWORD}"]
    assert set_up_unattended(lab, *alerts, *mailbox).returncode == 0
    assert "has no spare" in succeed(lab, "bob", "spare")
    assert spare_line(lab, "alice")["host"] is None


def test_one_command_makes_the_spare_and_proves_its_first_copy(lab, traffic):
    traffic.flows("before the first copy")
    assert "run the command on alice" in words(task(lab, "bob", "spare", SPARE, "--yes"))
    plan = join_and_run(lab, "alice", "carol", "spare", SPARE, "--dry-run")
    assert "carol becomes the spare" in plan and not succeeds(lab, "carol", f"test -e {COPIES}")
    assert "last restore test" in succeed(lab, "alice", "spare", SPARE, "--yes")
    assert "mailha-setup" not in sh(lab, "carol", "cat /root/.ssh/authorized_keys")
    assert sh(lab, "carol", CONTACTS).split() == ["Carla"] * 3
    assert healthy(lab) == "alice" and check(lab, "alice").returncode == 0
    status = succeed(lab, "bob", "status")
    assert re.search(rf"ok Spare {SPARE}: copy .* old; last restore test", status)
    metrics = succeed(lab, "alice", "status", "--prometheus")
    assert "mailha_spare_proof_failed 0" in metrics and "mailha_spare_copy_timestamp" in metrics


def test_proved_site_is_isolated_and_only_root_reads_the_copies(lab):
    with pytest.raises(OSError):
        lab.connect(SPARE, 25, 3).close()
    assert not succeeds(lab, "carol", "systemctl is-active cron || test -e /run/job")
    assert not succeeds(lab, "carol", f"runuser -u vmail -- ls {COPIES}")


def test_key_gives_no_shell_and_changes_no_finished_copy(lab):
    [first, *_] = finished_copies(lab)
    state = f"find {first} -printf '%p %m %U %s %T@\\n' | sort | sha256sum"
    before = sh(lab, "carol", state)
    for command in ("id", "''", "'rsync --server --sender . /etc/shadow'"):
        assert "can only send copies" in sh(lab, "alice", f"! {SSH} {SPARE} {command} 2>&1")
    sh(lab, "alice", f"{SSH} {SPARE} begin")
    assert not succeeds(lab, "alice", f"rsync -e '{SSH}' {SPARE}::mirror/etc/passwd /root/read")
    name = Path(first).name
    succeeds(lab, "alice", f"rsync -e '{SSH}' /etc/hostname {SPARE}::mirror/../{name}/etc/passwd")
    sh(lab, "alice", "chmod 600 /etc/cron.d/former; chown staying /etc/cron.d/former")
    succeed(lab, "alice", "spare", "--copy")
    assert sh(lab, "carol", f"stat -c %a {finished_copies(lab)[-1]}/etc/cron.d/former") == "600"
    assert sh(lab, "carol", state) == before


def test_stalled_copy_disturbs_neither_a_backup_nor_a_switchover(lab, traffic):
    with stalled_copy(lab, "alice"):
        save(lab, "alice")
        backup = json.loads(succeed(lab, "alice", "status", "--json"))["last_backup"]
        assert backup["has_failed"] is False
        assert succeeds(lab, "alice", "systemctl is-active mailha-spare")
        switch_over(lab, traffic, "alice")
        wait_for_end_of_copy(lab, "alice")
    assert "the last copy has failed" in words(task(lab, "bob", "spare"))
    assert json.loads(succeed(lab, "bob", "status", "--json"))["last_backup"] == backup
    assert not re.search("Failed|FAILED", sh(lab, "bob", "crm_mon -1"))
    sh(lab, "bob", "rm /var/vmail/anna/large")


def test_timer_sends_the_copies_from_the_other_node_after_a_failover(lab, traffic):
    node = healthy(lab)
    succeed(lab, other(lab, node), "spare", "--interval", "1")
    traffic.cut_power(lab, node)
    node, now = healthy(lab), float(sh(lab, "carol", "date +%s"))
    wait_for("a copy", lambda: spare_line(lab, node)["time"] > now, timeout=600)
    succeed(lab, node, "spare", "--interval", "60")


def test_failed_proof_causes_one_alert_and_its_remedy_ends_it(lab, relay):
    node = healthy(lab)
    sh(lab, node, "cp -p /etc/dovecot/local.conf /root; echo wrong >>/etc/dovecot/local.conf")
    assert "nothing listens on port 143" in words(copy_and_prove(lab, node))
    sh(lab, node, "cp -p /root/local.conf /etc/dovecot")
    succeed(lab, node, "spare", "--copy")
    alerts_after_timer(lab, node, relay, "has not passed its restore test")
    assert len(alerts_after_timer(lab, node, relay, "has not passed its restore test")) == 1
    assert "mailha_spare_proof_failed 1" in succeed(lab, node, "status", "--prometheus")
    assert copy_and_prove(lab, node).returncode == 0
    succeed(lab, node, "spare", "--copy")
    repeat_until_success(lab, node, "status", "--probe")


def test_spare_forgets_what_the_pair_has_deleted_and_keeps_older_copies(lab):
    node, leftovers = healthy(lab), "ls -d /.before-restore-* /var/lib/mailha/restore/*"
    before = sh(lab, "carol", leftovers)
    sh(lab, "carol", "id former; test -d /home/former; mkdir /home/own")
    sh(lab, node, "userdel -r former; rm /etc/cron.d/former")
    assert copy_and_prove(lab, node).returncode == 0
    assert not succeeds(lab, "carol", "id former || test -e /etc/cron.d/former")
    assert sh(lab, "carol", "ls /home").split() == ["own", "staying"]
    assert sh(lab, "carol", leftovers) == before
    first, *later = finished_copies(lab)
    assert succeeds(lab, "carol", f"test -d {first}/home/former") and len(later) <= 4


def test_new_user_with_a_former_uid_and_a_name_of_the_spare_harms_no_file(lab):
    node = healthy(lab)
    uid = sh(lab, node, "id -u staying")
    sh(lab, "carol", "touch /home/own/precious")
    sh(lab, node, f"userdel -r staying; useradd --create-home --uid {uid} own")
    assert copy_and_prove(lab, node).returncode == 0
    assert sh(lab, "carol", "stat -c %u /home/own") == uid
    assert sh(lab, "carol", f"stat -c %u {finished_copies(lab)[0]}/home/staying") == uid
    assert succeeds(lab, "carol", "test -e /.before-restore-*/home/own/precious")


def test_undo_ends_the_copies_and_the_machine_can_be_the_spare_again(lab):
    node = healthy(lab)
    succeed(lab, node, "spare", "--undo", "--yes")
    assert "mailha-spare" not in sh(lab, "carol", "cat /root/.ssh/authorized_keys")
    assert not succeeds(lab, node, f"test -e {KEYS}") and spare_line(lab, node)["host"] is None
    succeed(lab, "carol", "spare", "--undo", "--yes")
    assert sh(lab, "carol", f"ls -A {COPIES}") == ""
    assert "last restore test" in join_and_run(
        lab, node, "carol", "spare", SPARE, "--yes", "--interval=60"
    )


def test_spare_refuses_while_the_pair_serves(lab):
    result = task(lab, "carol", "spare", "--pair-is-gone", "--yes")
    assert result.returncode == 1 and "the pair still serves" in result.stderr


def test_building_is_lost_during_a_transfer(lab, traffic, acknowledged):
    node = healthy(lab)
    message_arrives(lab, "moved", BERT, BERT, PASSWORD)
    sh(lab, node, f"doveadm mailbox create -u {BERT} Archive; {RENAME}")
    traffic.flows("before the last complete copy")
    acknowledged.update(traffic.acknowledged())
    with stalled_copy(lab, node):
        sh(lab, node, f"doveadm move -u {BERT} Archive mailbox INBOX subject moved")
    wait_for_end_of_copy(lab, node)
    assert "warning" not in words(task(lab, node, "spare"))
    message_arrives(lab, "only-on-the-pair", ANNA, ANNA, PASSWORD)
    with stalled_copy(lab, node):
        traffic.stop()
        for name in ("alice", "bob"):
            lab.pull_plug(name)


def test_one_command_serves_each_message_of_the_last_complete_copy(lab, traffic, acknowledged):
    assert "old" in succeed(lab, "carol", "spare", "--pair-is-gone", "--dry-run")
    output = succeed(lab, "carol", "spare", "--pair-is-gone", "--yes")
    assert f"mail.office.example, and each other name that has {ADDRESS}, gets {SPARE}" in output
    Served.address = SPARE
    wait_for("the queued messages", lambda: acknowledged.isdisjoint(traffic.missing()))
    print(f"{len(acknowledged)} messages were acknowledged before the copy, none is missing")
    client = log_in(lab, BERT, PASSWORD, SPARE)
    assert client.select("Archive")[1] == [b"1"]
    assert sh(lab, "carol", CONTACTS).split() == ["Dora"] * 3
    message_arrives(lab, "new", BERT, BERT, PASSWORD, SPARE)
    wait_for("the job", lambda: succeeds(lab, "carol", "test -e /run/job"), timeout=300)
    assert not succeeds(lab, "carol", "test -e /run/former-job")
    assert "MX" in succeed(lab, "carol", "spare", "--pair-is-gone")


def test_pair_that_comes_back_alerts_and_the_manual_fetches_its_mail(lab, traffic, relay):
    before = finished_copies(lab)
    for name in ("alice", "bob"):
        lab.plug_in(name)
        lab.poweron(name)
    node = healthy(lab)
    succeed(lab, node, "spare", "--interval", "1")
    alerts_after_timer(lab, node, relay, "has taken over")
    assert finished_copies(lab) == before and spare_line(lab, node)["is_serving"]
    assert "only-on-the-pair" not in subjects(lab, ANNA, SPARE)
    sh(lab, node, "rm /var/vmail/anna/large")
    fetch_old_mail(lab, node, before[-1])
    assert subjects(lab, ANNA, SPARE).count("only-on-the-pair") == 1
    traffic.wait_for_all()
    for name in ("alice", "bob"):
        lab.pull_plug(name)


def test_backup_of_the_single_server_is_restored_on_a_fresh_machine(lab):
    sh(lab, "carol", "rm /var/vmail/anna/large")
    assert "/var/vmail" in succeed(lab, "carol", "backup", "--dry-run")
    save(lab, "carol", "--stop")
    message_arrives(lab, "after-the-stop", BERT, BERT, PASSWORD, SPARE)
    archive = save(lab, "carol")
    sh(lab, "carol", f"rm {ARCHIVE}")
    install_fresh(lab, "alice")
    extract(lab, "alice", archive)
    assert "isolated" in succeed(lab, "alice", "restore", DIRECTORY, "--yes")
    assert sh(lab, "alice", CONTACTS).split() == ["Dora"] * 3
    assert sh(lab, "alice", f"doveadm search -u {BERT} subject after-the-stop")
    lab.pull_plug("alice")


def test_setup_with_a_new_second_machine_is_the_way_back(lab, traffic):
    install_fresh(lab, "bob")
    wait_for("the new machine", lambda: booted(lab, "bob"))
    sh(lab, "bob", MOVE_TO_SECOND_SITE)
    answers = [f"other: {SECOND_MACHINE}", f"address: {SPARE}", "disk: /dev/san-second"]
    answers += [f"bmc-user: {BMC_OPERATOR}", f"bmc-password: {BMC_PASSWORD}"]
    answers += ["reset.carol: no", "reset.bob: no", ""]
    lab.copy_in("carol", "/root/answers", "\n".join(answers).encode(), 0o600)
    setup = ("setup", "--answers", "/root/answers")
    join(lab, "carol", "bob", *setup)
    assert "carol must boot with only an address of its own" in words(task(lab, "carol", *setup))
    sh(lab, "carol", RENUMBER)
    restart(lab, "carol")
    assert "Dovecot is running in the cluster, on carol" in succeed(lab, "carol", *setup)
    repeat_until_success(lab, "carol", "switchover", "--yes")
    traffic.require_all()
    assert sh(lab, "bob", CONTACTS).split() == ["Dora"] * 3
