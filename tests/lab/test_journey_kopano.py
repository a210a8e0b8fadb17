# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a site with Postfix, Kopano (the stand-in) and MariaDB.

Setup runs on the machine that has no mail yet.
"""

from __future__ import annotations

import pytest

import bare_machines
import kopano_site
from bare_machines import answer, answer_until_restart, booted, drill, log_in
from journeys import back_up, healthy, messages_to, repeat_until_success, switch_over
from kopano.provision import USERS
from mirrored import active, task
from waiting import wait_for
from whole_sites import check, sh, succeeds, words

pytestmark = pytest.mark.journey


@pytest.fixture(scope="module")
def lab(image):
    with kopano_site.single_server() as lab:
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, USERS[1].email, USERS[1].login, USERS[1].password) as sent:
        yield sent


def message_arrives(lab, subject):
    user = USERS[0]
    bare_machines.message_arrives(lab, subject, user.email, user.login, user.password)


def test_power_cut_after_commit_loses_nothing(lab):
    answer_until_restart(lab, ["disk for the mail", "/dev/san-mail /dev/san-more"])
    assert "commit: from now on" in answer(lab, until=["rename the original directories"]).stdout
    lab.reset("bob")
    wait_for("bob after the power cut", lambda: booted(lab, "bob"))


def test_setup_creates_a_working_pair(lab):
    result = answer(lab)
    assert result.returncode == 0 and "Kopano is running in the cluster, on bob" in result.stdout
    log_in(lab, USERS[0].login, USERS[0].password).logout()
    check_result = check(lab, "alice")
    assert check_result.returncode == 0, check_result.stdout


def test_mail_is_deferred_while_server_restarts(lab, traffic):
    """During the restart, Kopano reports its users as unknown."""
    message_arrives(lab, "before")
    lab.execute("bob", ["killall", "-9", "kopano-server"], timeout=60)
    message_arrives(lab, "meanwhile")


def test_drill_loses_no_message(lab):
    healthy(lab)
    output = drill(lab, USERS[0].login, USERS[0].password, "--mail-to", USERS[0].email,
                   node="alice")
    assert " s  MariaDB\n" in output and " s  first SMTP message accepted again\n" in output


def test_mail_is_delivered_soon_after_switchover(lab):
    healthy(lab)
    drill(lab, USERS[0].login, USERS[0].password, "--mail-to", USERS[0].email, "--switchover",
          node="alice")
    message_arrives(lab, "after")


def test_switchover_moves_the_database(lab, traffic):
    node = healthy(lab)
    switch_over(lab, traffic, node)
    assert not succeeds(lab, node, "pgrep -x mariadbd")


def test_backup_contains_a_dump_of_the_database(lab):
    node = healthy(lab)
    assert "var/lib/kopano/attachments/" in back_up(lab, node)
    assert USERS[1].email in sh(lab, node, "tar -xOf /root/backup.tar --wildcards '*/dumps/*.sql'")


def test_status_reports_that_only_strangers_are_refused(lab):
    node, user = active(lab), USERS[0]
    for name in lab.plan.nodes:
        lab.copy_in(name, "/etc/mailha/watch.conf", f"test-mailbox: {user.email}\ntest-user: "
                    f"{user.login}\ntest-password: {user.password}\n".encode(), 0o600)
    sh(lab, node, "postconf smtpd_helo_restrictions=permit_mynetworks,misspelt; "
       "mailha watch; mailha watch")
    result = task(lab, node, "status")
    sh(lab, node, "postconf -X smtpd_helo_restrictions; postfix reload")
    assert result.returncode == 4 and 'unknown smtpd restriction: "misspelt"' in words(result)
    repeat_until_success(lab, node, "status", "--probe")
    assert "a test message arrives" in words(task(lab, node, "status", "--all"))


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()
