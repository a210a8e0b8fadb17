# SPDX-License-Identifier: GPL-2.0-or-later
"""Failures and interruptions of `mailha switchover`, `takeover` and `replace`.

Messages arrive during each test, and no acknowledged message may be missing at its end.
"""

from __future__ import annotations

import time

import pytest

import dovecot_site
from bare_machines import (ADDRESS, install_again, let_in, machines, set_up_unattended,
                           wait_for_end_of_fencing)
from failing_starts import advised, failing_start
from failover import mailboxes
from failover.mail import MailSender, Smtp
from mailha.products.counters import MIN_UID_GAP
from mailserver.recipe import DOVECOT
from mirrored import Traffic, active, other, replace, task
from waiting import wait_for
from whole_sites import sh, succeeds, wait_for_pair, words

pytestmark = pytest.mark.weekly

USER = "anna@town.example"
UIDLIST = "/var/vmail/town.example/anna/Maildir/dovecot-uidlist"


@pytest.fixture(scope="module")
def lab(image):
    with machines("o", dovecot_site.package_defaults, disks={"mail": 256},
                  layers=(DOVECOT,)) as lab:
        lab.execute("alice", ["sh", "-eux"], input=dovecot_site.VIRTUAL, timeout=120)
        let_in(lab)
        assert set_up_unattended(lab).returncode == 0
        yield lab


@pytest.fixture(autouse=True)
def traffic(lab, monkeypatch):
    def port(number):
        return lambda timeout: lab.connect(ADDRESS, number, timeout)

    wait_for_pair(lab)
    wait_for("a healthy pair", lambda: task(lab, "alice", "status", "--probe").returncode == 0)
    sent = Traffic(monkeypatch, MailSender(port(25), [USER], 1, protocol=Smtp),
                   lambda: mailboxes.by_imap(port(143), [(USER, dovecot_site.PASSWORD)]))
    yield sent
    sent.require_all()


def constraints(lab, node):
    return sh(lab, node, "cibadmin --query --scope constraints")


def test_switchover_continues_without_its_terminal(lab):
    node = active(lab)
    sh(lab, node, "mailha switchover --yes >/run/output 2>&1 & echo $! >/run/pid")
    wait_for("the switchover",
             lambda: succeeds(lab, node, "grep -c '^[a-z]*: switch over' /run/output"))
    sh(lab, node, "kill -9 $(cat /run/pid)")
    for caller in lab.plan.nodes:
        assert "is running on" in task(lab, caller, "maintenance", "on", "--yes").stderr
    result = task(lab, node, "switchover", "--yes")
    assert result.returncode == 0 and "is already running" in result.stdout
    assert active(lab) == other(lab, node) and "cli-" not in constraints(lab, node)


@pytest.mark.parametrize("agent, code", [
    ("mailha/site-mounts", 5), ("mailha/dovecot", 6), ("mailha/postfix", 6)])
def test_maintenance_ends_on_the_old_node_after_a_failed_start(lab, traffic, agent, code):
    node = active(lab)
    with failing_start(lab, other(lab, node), agent, code):
        result = task(lab, node, "maintenance", "on", "--yes")
    assert result.returncode == 1 and f"they are running on {node} again" in words(result)
    traffic.flows("on the old node")
    assert "cli-" not in constraints(lab, node) and not succeeds(lab, node, "mailha status")
    for name in lab.plan.nodes:
        assert not succeeds(lab, name, "journalctl -u pacemaker | grep 'sends no banner'")
    sh(lab, node, *advised(result))


def test_message_names_the_cause_on_each_node_if_none_can_serve(lab, traffic):
    node = active(lab)
    with failing_start(lab, other(lab, node), "heartbeat/IPaddr2", 6), \
            failing_start(lab, node, "mailha/dovecot", 1):
        result = task(lab, node, "switchover", "--yes")
    assert "no node can run" in words(result) and words(result).count("out of order") == 2
    sh(lab, node, *advised(result))
    traffic.flows("after the remedy")


def test_mail_returns_if_a_failing_switchover_is_killed(lab, traffic):
    node = active(lab)
    with failing_start(lab, other(lab, node), "heartbeat/IPaddr2", 6):
        sh(lab, node, "{ while mountpoint -q /var/lib/mailha-disk; do sleep 0.2; done; "
           "systemctl kill --signal=KILL mailha-task; } >/dev/null 2>&1 &")
        result = task(lab, node, "switchover", "--yes")
    assert "the task was" in result.stderr and active(lab) == node
    traffic.flows("on the old node")
    assert "cli-" not in constraints(lab, node)
    sh(lab, node, "crm_resource --cleanup")


def test_switchover_ends_and_names_a_resource_that_is_degraded_at_once(lab):
    node = active(lab)
    target = other(lab, node)
    sh(lab, target, "mailha sync pause")
    result = task(lab, node, "switchover", "--yes")
    sh(lab, target, "mailha sync resume")
    assert result.returncode == 0 and f"'dovecot_config' is degraded on {target}" in words(result)


def test_node_that_boots_alone_fences_the_other_one_and_takes_over(lab, traffic):
    """In test_newest_configuration, the BMC of the other node is dead too."""
    node = active(lab)
    dead = other(lab, node)
    lab.poweroff(node)
    lab.poweroff(dead)
    lab.poweron(node)
    # The administrator runs the command before the cluster has started.
    wait_for("the boot", lambda: succeeds(lab, node, "systemctl is-active basic.target"))
    result = task(lab, node, "takeover", "--yes")
    assert result.returncode == 0 and "has not been fenced. If" not in result.stdout
    traffic.flows("after the takeover")
    wait_for_end_of_fencing(lab, dead)
    lab.plug_in(dead)
    lab.poweron(dead)
    wait_for_pair(lab)
    assert active(lab) == node and 'admin_epoch="0"' not in sh(lab, dead, "cibadmin --query")


HOLD_SERVICES = """
from mailha.cluster import cib
from mailha.node.machine import Machine
from mailha.site.backup import layout
from mailha.site.model import mail_service
from mailha.tasks.takeover import hold
configuration = cib.read(Machine(), 30)
resources = layout.resources(configuration, mail_service.find(configuration).server)
hold.place(Machine(), [*resources.services, *resources.jobs], None)
"""
"""Leaves what a takeover with DRBD leaves if it is killed while it fences the other node."""


def last_uid(lab, node):
    return int(sh(lab, node, f"tail -n 1 {UIDLIST}").split()[0])


def test_unfinished_takeover_raises_the_uids_before_the_services_start(lab, traffic):
    dead = active(lab)
    node = other(lab, dead)
    traffic.flows("before the fault")
    lab.pull_plug(dead)
    wait_for("the loss", lambda: succeeds(lab, node, "crm_mon -1 | grep -c UNCLEAN"))
    sh(lab, node, f"PYTHONPATH=/usr/lib/ocf/lib python3 - <<'END'{HOLD_SERVICES}END")
    result = task(lab, node, "takeover", "--yes", answer=f"{dead}\n")
    assert result.returncode == 0 and "raise the message numbers" in result.stdout, words(result)
    assert "warning: " not in result.stdout.partition("raise the message numbers")[2]
    traffic.flows("after the takeover")
    wait_for("a UID after the gap", lambda: last_uid(lab, node) > MIN_UID_GAP)
    first = last_uid(lab, node)
    wait_for_end_of_fencing(lab, dead)
    lab.plug_in(dead)
    lab.poweron(dead)
    wait_for_pair(lab)

    sh(lab, node, f"PYTHONPATH=/usr/lib/ocf/lib python3 - <<'END'{HOLD_SERVICES}END")
    wait_for("the finding", lambda: "until a takeover" in words(task(lab, node, "status")))
    result = task(lab, node, "takeover", "--yes")
    assert result.returncode == 0, words(result)
    traffic.flows("after the second takeover")
    wait_for("a UID after the gap", lambda: last_uid(lab, node) > first + MIN_UID_GAP)


def test_new_machine_is_not_reset_and_stays_out_until_replace_has_finished(lab):
    """As the manual says, a takeover ends the fencing of a standby that died with its BMC."""
    node = active(lab)
    dead, main_pid = other(lab, node), "systemctl show --property=MainPID dovecot"
    before = sh(lab, node, main_pid)
    assert "is this node" in task(lab, node, "replace", node, "--yes").stderr
    lab.pull_plug(dead)
    wait_for("the loss", lambda: succeeds(lab, node, "crm_mon -1 | grep -c UNCLEAN"))
    assert task(lab, node, "takeover", "--yes", answer=f"{dead}\n").returncode == 0
    wait_for_end_of_fencing(lab, dead)
    begin = time.time()
    install_again(lab, dead)
    assert replace(lab, node, dead, "--dry-run").returncode == 0
    assert [entry.what for entry in lab.chassis_log(dead, begin) if entry.who == "power"] == ["on"]

    sh(lab, node, f"mailha replace {dead} --yes >/run/replace 2>&1 </dev/null &")
    wait_for("the copy", lambda: succeeds(lab, node, f"grep -c '^{dead}: copy /etc' /run/replace"))
    sh(lab, node, "systemctl kill --signal=KILL mailha-task")
    wait_for("the end of the task",
             lambda: succeeds(lab, node, "grep -c 'was interrupted' /run/replace"))
    assert f"mailha replace {dead}" in words(task(lab, node, "maintenance", "off", dead, "--yes"))
    assert replace(lab, node, dead).returncode == 0 and sh(lab, node, main_pid) == before
