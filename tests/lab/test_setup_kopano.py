# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` and `mailha drill` from two bare machines with Postfix, Kopano and MariaDB.

Setup runs on the machine that has no mail yet.
"""

from __future__ import annotations

import pytest

import bare_machines
import kopano_faults
from alert_relay import AlertRelay
from bare_machines import answer, answer_until_restart, booted, drill, let_in, log_in, machines
from conftest import SUITE
from kopano import single
from kopano.provision import USERS
from mailserver.recipe import POSTFIX
from waiting import wait_for

pytestmark = pytest.mark.matrix     # test_setup_cyrus covers setup and the drill


@pytest.fixture(scope="module")
def lab(image):
    """Two machines, and a database with users on bob."""
    with machines("k", single.provisioner(SUITE), disks={"mail": 512, "more": 64, **single.DISKS},
                  layers=(POSTFIX,)) as lab:
        lab.execute("bob", ["sh", "-eux"], input=single.SCRIPT, timeout=240)
        let_in(lab)
        yield lab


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
    check_result = lab.execute("alice", ["mailha", "check"], timeout=60, check=False)
    assert check_result.returncode == 0, check_result.stdout


def test_mail_is_deferred_while_server_restarts(lab):
    """During the restart, Kopano reports its users as unknown."""
    message_arrives(lab, "before")
    lab.execute("bob", ["killall", "-9", "kopano-server"], timeout=60)
    message_arrives(lab, "meanwhile")


@pytest.mark.parametrize("has_mailbox", [False, True])
def test_lost_database_sends_one_alert(lab, has_mailbox):
    user = USERS[0]
    mailbox = f"test-mailbox: {user.email}\ntest-user: {user.login}\n" \
        f"test-password: {user.password}\n"

    def status(*options):
        return lab.execute("alice", ["mailha", "status", *options], timeout=240, check=False)

    def alerts():
        """Do not wait for the timer: Pacemaker restarts Kopano after a minute."""
        lab.execute("bob", ["mailha", "watch"], timeout=240, check=False)
        return relay.messages

    # Together with the failures of earlier tests, this one would cause a failover.
    lab.execute("bob", ["sh", "-euc", "crm_resource --cleanup; crm_resource --wait"], timeout=240)
    with AlertRelay(lab) as relay:
        for node in lab.plan.nodes:
            lab.copy_in(node, "/etc/mailha/watch.conf", (
                f"alert-to: admin@elsewhere.example\nalert-relay: {relay.address}\n"
                + mailbox * has_mailbox).encode(), 0o600)
        wait_for("a healthy pair", lambda: status("--probe").returncode == 0)
        lab.execute("bob", ["sh", "-euc", kopano_faults.CUT_OFF], timeout=60)
        wait_for("the alert", alerts, timeout=400)
        assert status().returncode in ((4,) if has_mailbox else (1, 4))
        lab.execute("bob", ["sh", "-euc", kopano_faults.LET_IN], timeout=60)
        # The timer would wait an hour before it repeats a refused login.
        wait_for("the repair", lambda: status("--probe").returncode == 0, timeout=600)
        wait_for("the all-clear", lambda: "all clear" in relay.subjects()[-1], timeout=600)
        assert len(relay.messages) == 2, relay.subjects()


def test_drill_loses_no_message(lab):
    output = drill(lab, USERS[0].login, USERS[0].password, "--mail-to", USERS[0].email,
                   node="alice")
    assert " s  MariaDB\n" in output and " s  first SMTP message accepted again\n" in output


def test_mail_is_delivered_soon_after_switchover(lab):
    wait_for("bob in the cluster", lambda: lab.online("alice") == {"alice", "bob"})
    drill(lab, USERS[0].login, USERS[0].password, "--mail-to", USERS[0].email, "--switchover",
          node="alice")
    message_arrives(lab, "after")
