# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha switchover`, `maintenance` and `takeover` on a pair that setup has made.

Messages arrive during each test, and no acknowledged message may be missing at its end.
"""

from __future__ import annotations

import pytest

import dovecot_site
import runbooks
from bare_machines import ADDRESS, booted, let_in, machines, set_up_unattended
from failover import mailboxes
from failover.mail import MailSender, Smtp
from mailserver.recipe import DOVECOT
from mirrored import Traffic, active, other, task
from waiting import wait_for
from whole_sites import sh, succeeds, wait_for_pair, words

pytestmark = pytest.mark.matrix     # test_cluster_switchover covers Pacemaker's commands

USER = "anna@town.example"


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


@pytest.mark.parametrize("on_the_standby", [False, True])
def test_switchover_waits_for_mail_and_leaves_no_constraint(lab, on_the_standby):
    node = active(lab)
    before = constraints(lab, node)
    sh(lab, node, f"echo {node} >/etc/dovecot/just-written")
    result = task(lab, other(lab, node) if on_the_standby else node, "switchover", "--yes")
    assert result.returncode == 0 and f"Mail is accepted, and {node} can take over" in result.stdout
    assert active(lab) == other(lab, node) and constraints(lab, node) == before
    assert sh(lab, other(lab, node), "cat /etc/dovecot/just-written") == node


def test_dry_run_and_answer_no_change_nothing(lab):
    node = active(lab)
    assert "[open]" in task(lab, node, "switchover", "--dry-run").stdout
    assert task(lab, node, "switchover", answer="n\n").returncode == 1
    assert "--yes" in task(lab, node, "maintenance", "on").stderr
    assert task(lab, node, "switchover", node, "--yes").returncode == 0 and active(lab) == node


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


def test_unsuitable_target_is_refused(lab):
    node = active(lab)
    sh(lab, other(lab, node), "systemctl mask --runtime dovecot")
    result = task(lab, node, "switchover", "--yes")
    sh(lab, other(lab, node), "systemctl unmask --runtime dovecot")
    assert result.returncode == 1 and "systemctl unmask" in result.stderr and active(lab) == node


@pytest.mark.parametrize("unit", ["dovecot.service", "postfix@-.service"])
def test_mail_returns_if_start_on_target_fails(lab, traffic, unit):
    node = active(lab)
    drop_in = f"/run/systemd/system/{unit}.d"
    sh(lab, other(lab, node), f"mkdir -p {drop_in}; printf '[Service]\\nExecStartPre=/bin/false\\n'"
       f" >{drop_in}/broken.conf; systemctl daemon-reload")
    result = task(lab, node, "switchover", "--yes")
    try:
        assert result.returncode == 1 and f"they are running on {node} again" in result.stderr
        traffic.flows("on the old node")
        assert "cli-" not in constraints(lab, node)
    finally:
        sh(lab, other(lab, node), f"rm {drop_in}/broken.conf; systemctl daemon-reload; "
           "systemctl reset-failed; crm_resource --cleanup")


def test_maintenance_survives_reboot_and_refuses_last_node(lab, traffic):
    node = active(lab)
    survivor = other(lab, node)
    output = runbooks.run(lab, node, "maintenance.on", "mailha-dovecot", on="on --yes")
    assert active(lab) == survivor and "no failover is possible" in output
    for command in (["maintenance", "on"], ["switchover"]):
        refused = task(lab, survivor, *command, "--yes")
        assert refused.returncode == 1 and f"mailha maintenance off {node}" in refused.stderr
    lab.shutdown(node)
    assert "is not online yet" in task(lab, survivor, "maintenance", "off", "--yes").stderr
    lab.poweron(node)
    wait_for_pair(lab)
    runbooks.run(lab, survivor, "maintenance.off", "mailha-dovecot", off="off --yes")
    assert active(lab) == survivor and not succeeds(lab, survivor, "crm_mon -1 | grep standby")


def test_takeover_is_refused_while_other_node_responds(lab):
    node = active(lab)
    standby = other(lab, node)
    assert "is online" in task(lab, standby, "takeover", "--yes").stderr
    sh(lab, standby, "systemctl stop pacemaker corosync")
    result = task(lab, node, "takeover", "--yes", answer=f"{standby}\n")
    sh(lab, standby, "systemctl start corosync pacemaker")
    assert result.returncode == 1 and f"{standby} may still be running" in result.stderr


def test_takeover_after_pulled_plug_needs_typed_name(lab, traffic):
    node = active(lab)
    survivor = other(lab, node)
    lab.pull_plug(node)
    wait_for("the finding", lambda: "mailha takeover" in task(lab, survivor, "status").stdout)
    refused = task(lab, survivor, "takeover", "--yes", answer="yes\n")
    assert refused.returncode == 1 and "unplugged all power cables" in words(refused) \
        and not active(lab)
    assert task(lab, survivor, "takeover", "--yes", answer=f"{node}\n").returncode == 0
    traffic.flows("after the takeover")
    wait_for("the end of all fencing", lambda: not succeeds(lab, survivor, "pgrep fence_ipmi"))
    lab.plug_in(node)
    lab.poweron(node)


@pytest.mark.parametrize("has_bmc", [True, False])
def test_node_that_boots_alone_takes_over(lab, traffic, has_bmc):
    node = active(lab)
    dead = other(lab, node)
    lab.poweroff(node)
    (lab.poweroff if has_bmc else lab.pull_plug)(dead)
    lab.poweron(node)
    if has_bmc:
        # The administrator runs the command before the cluster has started.
        wait_for("the boot", lambda: succeeds(lab, node, "systemctl is-active basic.target"))
    else:
        wait_for("the boot", lambda: booted(lab, node))
        wait_for("the finding", lambda: "mailha takeover" in task(lab, node, "status").stdout)
    result = task(lab, node, "takeover", "--yes", answer="" if has_bmc else f"{dead}\n")
    assert result.returncode == 0 and ("cannot be fenced. If" in result.stdout) != has_bmc
    traffic.flows("after the takeover")
    wait_for("the end of all fencing", lambda: not succeeds(lab, node, "pgrep fence_ipmi"))
    lab.plug_in(dead)
    lab.poweron(dead)
    wait_for_pair(lab)
    assert active(lab) == node and 'admin_epoch="0"' not in sh(lab, dead, "cibadmin --query")
