# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a site with Exim and Courier, system users, and their mail in /home."""

from __future__ import annotations

import pytest

from alert_relay import AlertRelay
from bare_machines import ADDRESS, drill, log_in, message_arrives, set_up_unattended
from journeys import messages_to, succeed
from mailserver.sites import FOR_SCHOOL, PASSWORD, SCHOOL
from mirrored import task
from recipients import reply_code
from restoring import DIRECTORY, extract, lose_everything, save
from waiting import wait_for
from whole_sites import check, sh, site, subjects, succeeds, switchover, wait_for_pair, words

pytestmark = pytest.mark.release

WATCH_CONF = "/etc/mailha/watch.conf"

ADMINISTRATOR = """
adduser --quiet --disabled-password --gecos '' admin; adduser --quiet admin sudo
ssh-keygen -q -t ed25519 -N '' -f /root/admin
install -d -o admin -m 700 /home/admin/.ssh
install -o admin -m 600 /root/admin.pub /home/admin/.ssh/authorized_keys
printf 'Subject: old\\n\\nx\\n' | sendmail anna
printf 'Subject: waiting\\n\\nx\\n' | exim4 -odq far@elsewhere.example
"""

# The test's sender keeps its connection. From the eleventh message on, Exim would deliver only in
# its next queue run, within half an hour.
DELIVER_AT_ONCE = """
echo 'smtp_accept_queue_per_connection = 0' >>/etc/exim4/exim4.conf.localmacros
update-exim4.conf; systemctl restart exim4
"""


@pytest.fixture(scope="module")
def lab(image):
    with site("u", FOR_SCHOOL, SCHOOL + DELIVER_AT_ONCE + ADMINISTRATOR) as lab:
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, "anna@town.example", "anna", PASSWORD) as sent:
        yield sent


def logs_in(lab, node):
    return succeeds(
        lab,
        "alice",
        "ssh -i /root/admin -o BatchMode=yes -o StrictHostKeyChecking=no "
        f"-o UserKnownHostsFile=/dev/null admin@{node} true",
    )


def test_setup_reports_limits_of_generic_protection(lab):
    result = set_up_unattended(lab)
    assert result.returncode == 0 and "mailha has no agent for Courier" in words(result)
    assert words(result).count("is stored in the mailbox") == 2
    assert "the standby's mail was not tested" not in words(result)
    assert subjects(lab, "anna") == ["old"]
    assert check(lab, "alice").returncode == 0
    assert "dirsync" in sh(lab, "alice", "findmnt -no OPTIONS /var/lib/mailha-disk")
    assert "dirsync" in sh(lab, "alice", "crm_resource -r mail_disk -g options")


def test_administrator_can_log_in_on_both_nodes(lab):
    assert logs_in(lab, "alice") and logs_in(lab, "bob")


def test_local_mail_of_standby_is_delivered(lab):
    sh(lab, "bob", "printf 'Subject: a disk is failing\\n\\nx\\n' | sendmail anna@town.example")
    wait_for("the message", lambda: "a disk is failing" in subjects(lab, "anna"))


def test_new_users_passwords_and_the_queue_survive_a_power_cut(lab, traffic):
    sh(
        lab,
        "alice",
        "adduser --quiet --disabled-password --gecos '' carl; "
        f"runuser -u carl maildirmake /home/carl/Maildir; echo carl:{PASSWORD} | chpasswd; "
        "echo bert:changed | chpasswd; sync",
    )
    wait_for("the new user on the standby", lambda: succeeds(lab, "bob", "id carl"))
    drill(lab, "anna", PASSWORD, "--mail-to", "anna@town.example")
    message_arrives(lab, "welcome", "carl@town.example", "carl", PASSWORD)
    log_in(lab, "bert", "changed")
    assert "far@elsewhere.example" in sh(lab, "bob", "exim4 -bp")
    wait_for_pair(lab)
    assert logs_in(lab, "alice") and logs_in(lab, "bob")


def test_dead_mail_server_is_restarted(lab):
    sh(lab, "bob", "systemctl kill --signal=KILL courier-imap")
    wait_for("Courier", lambda: subjects(lab, "carl") == ["welcome"])


def test_shell_in_home_does_not_block_switchover(lab):
    sh(lab, "bob", "systemd-run --working-directory=/home/admin sleep 9999")
    switchover(lab, "mail", "alice")
    assert subjects(lab, "carl") == ["welcome"]
    assert lab.online("alice") == {"alice", "bob"}


def add_user(lab, node, name, uid):
    sh(
        lab,
        node,
        f"adduser --quiet --disabled-password --gecos '' --uid {uid} {name}; "
        f"runuser -u {name} maildirmake /home/{name}/Maildir; echo {name}:{PASSWORD} | chpasswd",
    )


def reply(lab, name):
    return wait_for("a reply", lambda: reply_code(lab, ADDRESS, f"{name}@town.example"))


def require_deferral(lab, name):
    assert [reply(lab, user) for user in (name, "zoe", "anna")] == [451, 451, 250]


def require_end_of_deferral(lab, name):
    wait_for("the rejection", lambda: reply(lab, "zoe") == 550)
    message_arrives(lab, "at last", f"{name}@town.example", name, PASSWORD)


@pytest.mark.weekly
def test_exim_defers_while_the_configuration_is_old(lab):
    succeed(lab, "alice", "sync", "pause")
    add_user(lab, "alice", "dora", 2000)
    switchover(lab, "mail", "bob")
    require_deferral(lab, "dora")
    assert "[old-configuration]" in words(task(lab, "bob", "status"))
    switchover(lab, "mail", "alice")
    succeed(lab, "alice", "sync", "resume")
    require_end_of_deferral(lab, "dora")
    wait_for("the new user on the standby", lambda: succeeds(lab, "bob", "id dora"))


@pytest.mark.weekly
def test_conflict_of_uids_defers_mail_and_is_reported(lab):
    problem = "lacks the user emil, and defers the mail that it would reject"

    def is_alerted():
        task(lab, "bob", "watch")
        texts = [message.get_content() for message in relay.messages]
        return any(problem in " ".join(text.split()) for text in texts)

    sh(lab, "bob", "useradd --uid 2001 --gid users ben")
    add_user(lab, "alice", "emil", 2001)
    wait_for("the conflict", lambda: "usermod" in words(task(lab, "alice", "sync", "status")))
    switchover(lab, "mail", "bob")
    require_deferral(lab, "emil")
    wait_for("the finding", lambda: problem in words(task(lab, "bob", "status")))
    with AlertRelay(lab) as relay:
        settings = f"alert-to: admin@elsewhere.example\nalert-relay: {relay.address}\n"
        before = sh(lab, "bob", f"cat {WATCH_CONF} || :")
        lab.copy_in("bob", WATCH_CONF, settings.encode(), 0o600)
        wait_for("the alert", is_alerted)
        lab.copy_in("bob", WATCH_CONF, f"{before}\n".encode(), 0o600)
    status = words(task(lab, "bob", "status"))
    sh(lab, "bob", "usermod -u 2002 ben")
    require_end_of_deferral(lab, "emil")
    wait_for("the end of the finding", lambda: problem not in words(task(lab, "bob", "status")))
    switchover(lab, "mail", "alice")
    assert "uid 2001 belongs to ben" in status


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()


def test_one_command_restores_the_site_after_both_machines_and_the_disk_are_lost(lab, traffic):
    archive = save(lab, "alice", "--stop")
    lose_everything(lab)
    extract(lab, "alice", archive)
    options = ("--pair-is-gone", "--ignore", "counters", "--yes")  # mailha cannot raise Courier's
    succeed(lab, "alice", "restore", DIRECTORY, *options)
    traffic.require_all()
    log_in(lab, "bert", "changed")
    message_arrives(lab, "restored", "carl@town.example", "carl", PASSWORD)
    assert "far@elsewhere.example" in sh(lab, "alice", "exim4 -bp")
