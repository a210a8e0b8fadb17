# SPDX-License-Identifier: GPL-2.0-or-later
"""Refusals and an interruption of `mailha replace`, while messages arrive."""

from __future__ import annotations

import time

import pytest

from bare_machines import ADDRESS, install_again, set_up_unattended, wait_for_end_of_fencing
from failover import mailboxes
from failover.mail import MailSender, Smtp
from journeys import healthy
from mailserver.sites import FOR_TOWN, PASSWORD, TOWN
from mirrored import Traffic, active, other, replace, task
from waiting import wait_for
from whole_sites import sh, site, succeeds, words

pytestmark = pytest.mark.release

ANNA = "anna@town.example"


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


@pytest.mark.parametrize("takeover", [False, True])
def test_new_machine_is_not_reset_for_the_old_one(lab, takeover):
    """The manual's two ways to end the fencing of a standby that died with its BMC."""
    node = healthy(lab)
    dead, main_pid = other(lab, node), "systemctl show --property=MainPID dovecot"
    before = sh(lab, node, main_pid)
    lab.pull_plug(dead)
    wait_for("the loss", lambda: succeeds(lab, node, "crm_mon -1 | grep -c UNCLEAN"))
    if takeover:
        assert task(lab, node, "takeover", "--yes", answer=f"{dead}\n").returncode == 0
        wait_for_end_of_fencing(lab, dead)
    begin = time.time()
    install_again(lab, dead)
    assert replace(lab, node, dead, "--dry-run").returncode == 0
    assert [entry.what for entry in lab.chassis_log(dead, begin) if entry.who == "power"] == ["on"]
    assert replace(lab, node, dead).returncode == 0 and sh(lab, node, main_pid) == before
