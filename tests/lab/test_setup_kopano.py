# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` and `mailha drill` from two bare machines with Postfix, Kopano and MariaDB.

Setup is called on the one that has no mail yet.
"""

from __future__ import annotations

import time

import pytest

import bare_machines
import kopano_faults
from alert_relay import AlertRelay
from bare_machines import (answer, answer_until_restart, booted, drill, let_in, log_in,
                           machines)
from conftest import SUITE
from kopano import single
from kopano.provision import USERS
from mailserver.recipe import POSTFIX
from waiting import wait_for

pytestmark = pytest.mark.matrix     # test_setup_cyrus shows the setup, and the drill


@pytest.fixture(scope="module")
def lab(image):
    """Two machines, and a database with users on bob."""
    with machines("k", single.provisioner(SUITE), disks={"mail": 512, "more": 64, **single.DISKS},
                  layers=(POSTFIX,)) as made:
        made.execute("bob", ["sh", "-eux"], input=single.SCRIPT, timeout=240)
        let_in(made)
        yield made


def letter_arrives(lab, subject):
    user = USERS[0]
    bare_machines.letter_arrives(lab, subject, user.email, user.login, user.password)


def test_a_power_cut_after_the_commit_loses_nothing(lab):
    answer_until_restart(lab, ["disk for the mail", "/dev/san-mail /dev/san-more"])
    assert "commit: from now on" in answer(lab, until=["rename the original directories"]).stdout
    lab.reset("bob")
    wait_for("bob after the power cut", lambda: booted(lab, "bob"))


def test_two_bare_machines_keep_mail_available(lab):
    done = answer(lab)
    assert done.returncode == 0 and "Kopano runs in the cluster, on bob" in done.stdout
    log_in(lab, USERS[0].login, USERS[0].password).logout()
    checked = lab.execute("alice", ["mailha", "check"], timeout=60, check=False)
    assert checked.returncode == 0, checked.stdout


def test_letters_wait_while_the_server_is_restarted(lab):
    """Kopano then says of its users that they do not exist."""
    letter_arrives(lab, "before")
    lab.execute("bob", ["killall", "-9", "kopano-server"], timeout=60)
    letter_arrives(lab, "meanwhile")


@pytest.mark.parametrize("has_mailbox", [False, True])
def test_a_kopano_without_its_database_sends_one_alert(lab, has_mailbox):
    user = USERS[0]
    mailbox = f"test-mailbox: {user.email}\ntest-user: {user.login}\n" \
        f"test-password: {user.password}\n"

    def status(*options):
        return lab.execute("alice", ["mailha", "status", *options], timeout=240, check=False)

    with AlertRelay(lab) as relay:
        for node in lab.plan.nodes:
            lab.copy_in(node, "/etc/mailha/watch.conf", (
                f"alert-to: admin@elsewhere.example\nalert-relay: {relay.address}\n"
                + mailbox * has_mailbox).encode(), 0o600)
        wait_for("a healthy pair", lambda: status("--probe").returncode == 0)
        lab.execute("bob", ["sh", "-euc", kopano_faults.CUT_OFF], timeout=60)
        print(time.ctime(), "cut off")
        wait_for("the alert", lambda: relay.messages, timeout=400)
        print(time.ctime(), relay.subjects())
        assert status().returncode in ((4,) if has_mailbox else (1, 4))
        lab.execute("bob", ["sh", "-euc", kopano_faults.LET_IN], timeout=60)
        wait_for("the all-clear", lambda: "all clear" in relay.subjects()[-1], timeout=600)
        assert len(relay.messages) == 2, relay.subjects()


def test_the_drill_shows_that_nothing_is_lost(lab):
    said = drill(lab, USERS[0].login, USERS[0].password, "--mail-to", USERS[0].email,
                 node="alice")
    assert " s  MariaDB\n" in said and " s  first SMTP message accepted again\n" in said


def test_letters_arrive_soon_after_a_switchover(lab):
    wait_for("bob in the cluster", lambda: lab.online("alice") == {"alice", "bob"})
    drill(lab, USERS[0].login, USERS[0].password, "--mail-to", USERS[0].email, "--switchover",
          node="alice")
    letter_arrives(lab, "after")
