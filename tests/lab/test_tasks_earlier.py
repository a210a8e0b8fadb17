# SPDX-License-Identifier: GPL-2.0-or-later
"""The tasks on an unconverted pair of an earlier release, while messages arrive."""

from __future__ import annotations

import pytest

import dovecot_site
from bare_machines import ADDRESS, install_again
from earlier_pair import earlier_pair
from failover import mailboxes
from failover.mail import MailSender, Smtp
from mirrored import Traffic, active, replace, task
from waiting import wait_for
from whole_sites import check, sh, succeeds, tar_succeeded, words

pytestmark = pytest.mark.weekly

USER = "anna@town.example"


@pytest.fixture(scope="module")
def lab(image):
    with earlier_pair("e") as lab:
        yield lab


@pytest.fixture(autouse=True)
def traffic(lab, monkeypatch):
    def port(number):
        return lambda timeout: lab.connect(ADDRESS, number, timeout)

    sent = Traffic(monkeypatch, MailSender(port(25), [USER], 1, protocol=Smtp),
                   lambda: mailboxes.by_imap(port(143), [(USER, dovecot_site.PASSWORD)]))
    yield sent
    sent.require_all()


def test_backup_contains_the_mailboxes(lab):
    backup = task(lab, "alice", "backup", "--", "tar", "-cf", "/root/mail.tar")
    assert tar_succeeded(backup), backup.stderr
    assert succeeds(lab, "alice", "tar -tf /root/mail.tar | grep -c 'vmail/.*anna'")


def test_node_in_maintenance_is_replaced(lab, traffic):
    sh(lab, "bob", "echo '* * * * * root true' >/etc/cron.d/nightly")
    assert task(lab, "alice", "maintenance", "on", "--yes").returncode == 0 and active(lab) == "bob"
    lab.shutdown("alice")
    install_again(lab, "alice")
    result = replace(lab, "bob", "alice")
    assert result.returncode == 0 and "gets no cron jobs" in words(result)
    assert not succeeds(lab, "alice", "ls /etc/mailha/site.json || ls /etc/cron.d/nightly")
    assert "degraded" not in result.stdout
    sh(lab, "bob", "rm /etc/cron.d/nightly")
    wait_for("a clean check", lambda: check(lab, "bob").returncode == 0)
    assert task(lab, "bob", "switchover", "--yes").returncode == 0 and active(lab) == "alice"
    traffic.flows("on the new machine")


def test_undo_leaves_one_working_machine(lab, traffic):
    assert task(lab, "bob", "setup", "--undo", "--yes").returncode == 0
    traffic.flows("on one machine")
