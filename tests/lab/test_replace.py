# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha replace` adds an empty machine to a pair with a whole site, while messages arrive."""

from __future__ import annotations

import pytest

from bare_machines import ADDRESS, install_again, set_up_unattended
from failover import mailboxes
from failover.mail import MailSender, Smtp
from mailserver.sites import FOR_TOWN, PASSWORD, TOWN
from mirrored import Traffic, active, replace, task
from waiting import wait_for
from whole_sites import check, sh, site, subjects, succeeds, wait_for_site, words

pytestmark = pytest.mark.matrix

ANNA, BERT = "anna@town.example", "bert@town.example"
MAIL = "systemctl show --property=MainPID --value dovecot postfix@-"
BOOT = "systemctl show --property=UserspaceTimestamp"


@pytest.fixture(scope="module")
def lab(image):
    with site("r", FOR_TOWN, TOWN) as lab:
        assert set_up_unattended(lab).returncode == 0
        yield lab


@pytest.fixture(autouse=True)
def traffic(lab, monkeypatch):
    def port(number):
        return lambda timeout: lab.connect(ADDRESS, number, timeout)

    sent = Traffic(monkeypatch, MailSender(port(25), [ANNA], 1, protocol=Smtp),
                   lambda: mailboxes.by_imap(port(143), [(ANNA, PASSWORD)]))
    yield sent
    sent.require_all()


def test_running_node_is_not_replaced(lab):
    assert "bob is online" in task(lab, "alice", "replace", "bob", "--yes").stderr
    assert "is this node" in task(lab, "alice", "replace", "alice", "--yes").stderr


def test_new_machine_takes_over_and_old_keys_are_refused(lab, traffic):
    old = {path: sh(lab, "bob", f"cat {path}") + end for path, end in (
        ("/etc/corosync/authkey", ""), ("/etc/mailha/sync/key", "\n"))}
    before = sh(lab, "alice", f"{MAIL}; {BOOT}")
    lab.pull_plug("bob")
    assert "cannot connect to the SSH server" in wait_for("the loss", lambda: (
        error := task(lab, "alice", "replace", "bob", "--yes").stderr) and "is online" not in error
        and error)
    install_again(lab, "bob")
    sh(lab, "bob", f"useradd --system --uid {sh(lab, 'alice', 'id -u dovecot')} printer")
    assert "not on the new machine" in task(lab, "bob", "replace", "bob").stderr

    wrong = replace(lab, "alice", "bob", "--bmc", lab.plan.bmc_address("alice"))
    assert wrong.returncode == 1 and "powers off alice, not bob" in wrong.stderr
    planned = replace(lab, "alice", "bob", "--dry-run")
    assert "[open] bob: install the same package" in planned.stdout
    assert not succeeds(lab, "bob", "id vmail")

    result = replace(lab, "alice", "bob", answer="bob\n")
    assert result.returncode == 0 and "Mail is accepted, and bob can take over" in result.stdout
    assert sh(lab, "alice", f"{MAIL}; {BOOT}") == before
    wait_for("a clean check", lambda: check(lab, "alice").returncode == 0)
    assert not succeeds(lab, "bob", "grep mailha-setup /root/.ssh/authorized_keys")

    sh(lab, "bob", f"echo x | sendmail -f root {BERT}")
    wait_for("the standby's local mail", lambda: succeeds(
        lab, "alice", f"doveadm search -u {BERT} all | grep ."))

    lab.copy_in("bob", "/root/old", old["/etc/mailha/sync/key"].encode(), 0o600)
    assert "Permission denied" in sh(lab, "bob", "ssh -i /root/old -o BatchMode=yes -o "
                                     "StrictHostKeyChecking=no alice true 2>&1 || :")
    sh(lab, "bob", "systemctl stop pacemaker corosync; mv /etc/corosync/authkey /root")
    lab.copy_in("bob", "/etc/corosync/authkey", old["/etc/corosync/authkey"].encode(), 0o400)
    since = sh(lab, "alice", "date +@%s")
    sh(lab, "bob", "systemctl start corosync")
    wait_for("the refusal", lambda: succeeds(
        lab, "alice", f"journalctl -u corosync --since {since} | grep -c 'Digest does not match'"))
    assert "bob" not in sh(lab, "alice", "corosync-quorumtool -l || :")
    sh(lab, "bob", "systemctl stop corosync; mv /root/authkey /etc/corosync; "
       "systemctl start corosync pacemaker")
    wait_for("a clean check", lambda: check(lab, "alice").returncode == 0)

    traffic.cut_power(lab, "alice")
    wait_for_site(lab, "bob")
    assert sh(lab, "bob", "curl -s localhost:8080") == "open today" and subjects(lab, BERT)


def test_interrupted_replace_keeps_node_out_and_resumes(lab, traffic):
    wait_for("both nodes", lambda: lab.online("bob") == {"alice", "bob"})
    assert task(lab, "bob", "maintenance", "on", "alice", "--yes").returncode == 0
    lab.shutdown("alice")
    install_again(lab, "alice")
    replace(lab, "bob", "alice", "--dry-run")
    sh(lab, "bob", "mailha replace alice --yes >/run/output 2>&1 </dev/null &")
    wait_for("the copy", lambda: succeeds(lab, "bob", "grep -c '^alice: copy /etc' /run/output"))
    sh(lab, "bob", "systemctl kill --signal=KILL mailha-task")
    wait_for("the end of the task",
             lambda: succeeds(lab, "bob", "grep -c 'was interrupted' /run/output"))
    assert "mailha replace alice" in words(task(lab, "bob", "maintenance", "off", "--yes"))
    result = task(lab, "bob", "replace", "alice", "--yes")
    assert result.returncode == 0 and "[done] alice: install the same package" in result.stdout
    assert task(lab, "alice", "switchover", "--yes").returncode == 0 and active(lab) == "alice"
    traffic.flows("on the new machine")
    assert sh(lab, "bob", "ls /etc/postfix/mailha-nodes.cidr")
