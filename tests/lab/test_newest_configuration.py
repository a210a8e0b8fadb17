# SPDX-License-Identifier: GPL-2.0-or-later
"""A node that has missed changes starts the mail, in a pair of release 1.1 that was updated."""

from __future__ import annotations

import json
import re

import pytest

from bare_machines import (
    ADDRESS,
    booted,
    message_arrives,
    set_up_unattended,
    wait_for_end_of_fencing,
)
from mailserver.sites import FOR_TOWN, PASSWORD, SHOP
from mirrored import active, other, task
from recipients import reply_code
from twonode import package
from waiting import wait_for
from whole_sites import (
    power_cut,
    sh,
    site,
    succeeds,
    switchover,
    wait_for_pair,
    wait_for_site,
    words,
)

pytestmark = pytest.mark.weekly

RELEASE_1_1 = "34698dcf"

MAILBOXES = "/etc/postfix/mailboxes"
HASHED = f"postmap {MAILBOXES}; postconf virtual_mailbox_maps=hash:{MAILBOXES}; postfix reload"


@pytest.fixture(scope="module")
def lab(image):
    with site("n", FOR_TOWN, SHOP + HASHED) as lab:
        for node in lab.plan.nodes:
            lab.install(node, package.ensure(lab.plan.suite, commit=RELEASE_1_1))
        assert set_up_unattended(lab).returncode == 0
        for node in lab.plan.nodes:
            lab.install(node, package.ensure(lab.plan.suite, commit=package.RELEASE_1_5))
        lab.reinstall()
        sh(lab, "alice", "crm_resource --restart --resource dovecot_config")
        yield lab


@pytest.fixture(autouse=True)
def is_healthy_before_and_after(lab):
    wait_for_health(lab)
    yield
    wait_for_health(lab)


def wait_for_health(lab):
    wait_for_pair(lab)
    wait_for("a comparison", lambda: succeeds(lab, active(lab) or "alice", "mailha sync push"))
    wait_for("a healthy pair", lambda: task(lab, "alice", "status", "--probe").returncode == 0)


def add_user(lab, node, name):
    """Add a mailbox, a system user with a file, a host name and a setting."""
    sh(
        lab,
        node,
        f"""
        echo '{name}@shop.example:{{PLAIN}}{PASSWORD}:5000:5000::/var/vmail/{name}::' \\
            >>/etc/dovecot/users
        echo '{name}@shop.example x' >>{MAILBOXES}; postmap {MAILBOXES}; postconf mail_name={name}
        useradd {name}; install -o {name} /dev/null /etc/{name}.conf
        echo '203.0.113.9 {name}.example' >>/etc/hosts""",
    )
    export = f"grep {name}.example /var/lib/mailha-site/accounts && sync"
    wait_for("the export of the accounts", lambda: succeeds(lab, node, export))


def require_user(lab, node, name):
    address = f"{name}@shop.example"
    message_arrives(lab, name, address, address, PASSWORD)
    sh(lab, node, f"id {name}; ls /etc/{name}.conf; grep {name} /etc/hosts")


def old_configuration(lab, node):
    """Return the text and the remedy of that finding, or ""."""
    for finding in json.loads(task(lab, node, "status", "--json").stdout)["findings"]:
        if finding["check"] == "old-configuration":
            return f"{finding['found']}; {finding['remedy']}"
    return ""


def wait_for_sender(lab, node):
    wait_for_site(lab, node)
    wait_for("the sender", lambda: succeeds(lab, node, "mailha sync status | grep -c ' sends '"))


def reply(lab, name):
    return reply_code(lab, ADDRESS, f"{name}@shop.example")


def first_reply(lab, name):
    return wait_for("a reply", lambda: reply(lab, name))


def take_over(lab, node, lost):
    """Boot a node while its peer has no power, and start the mail there."""
    lab.poweron(node)
    wait_for("the boot", lambda: booted(lab, node))
    wait_for("the finding", lambda: "mailha takeover" in task(lab, node, "status").stdout)
    assert task(lab, node, "takeover", "--yes", answer=f"{lost}\n").returncode == 0


def bring_back(lab, node):
    wait_for_end_of_fencing(lab, node)
    lab.plug_in(node)
    lab.poweron(node)
    wait_for_pair(lab)


def require_deferral_until_forced(lab, node, name):
    """Check the deferral of a node that lacks a user, and end it as for a lost peer."""
    master = sh(lab, node, "pgrep -x master")
    assert "defers the mail that it would reject" in old_configuration(lab, node)
    assert sh(lab, node, "postconf -h soft_bounce") == "no"
    sh(lab, node, "echo | sendmail no-such-user@localhost")
    waiting = "postqueue -j | grep no-such-user | grep 'unknown user'"
    wait_for("the deferred bounce", lambda: succeeds(lab, node, waiting))
    sh(lab, node, "sed -i '' /etc/postfix/main.cf; postfix reload")  # as an editor replaces it
    assert first_reply(lab, name) == 450

    assert "'mailha sync push --force'" in old_configuration(lab, node)
    assert "rejects unknown recipients again" in words(task(lab, node, "sync", "push", "--force"))
    wait_for("the rejection", lambda: reply(lab, name) == 550)
    wait_for("the bounce", lambda: not succeeds(lab, node, waiting))
    assert sh(lab, node, "pgrep -x master") == master and not old_configuration(lab, node)


@pytest.mark.release
def test_node_that_was_off_accepts_mail_for_a_new_user(lab):
    lab.shutdown("alice")
    wait_for_sender(lab, "bob")
    assert not old_configuration(lab, "bob")
    add_user(lab, "bob", "carla")
    lab.poweroff("bob")
    lab.poweron("bob")
    lab.poweron("alice")
    wait_for_site(lab, "alice")
    require_user(lab, "alice", "carla")
    assert not old_configuration(lab, "alice")


@pytest.mark.release
def test_advice_leads_to_the_files_of_a_node_that_returns_late(lab):
    newer = active(lab)
    older = other(lab, newer)
    lab.shutdown(older)
    add_user(lab, newer, "dora")
    lab.shutdown(newer)
    lab.pull_plug(newer)
    take_over(lab, older, newer)
    assert first_reply(lab, "dora") == 450
    wait_for_sender(lab, older)
    assert f"start {newer}" in old_configuration(lab, older)
    assert "runs with the configuration of 2" in words(task(lab, older, "why"))
    require_deferral_until_forced(lab, older, "dora")
    sh(lab, older, "touch /etc/postfix/meanwhile; systemctl restart postfix")

    bring_back(lab, newer)
    wait_for("the new deferral", lambda: reply(lab, "dora") == 450)
    advice = wait_for(
        "the advice", lambda: re.search(r"'mailha (switchover \w+)'", old_configuration(lab, older))
    )
    assert task(lab, older, *advice[1].split(), "--yes").returncode == 0
    wait_for_health(lab)
    for node in lab.plan.nodes:
        require_user(lab, node, "dora")
        sh(lab, node, "ls /etc/postfix/meanwhile; ! ls /run/mailha/deferral/active")
    assert first_reply(lab, "zoe") == 550


@pytest.mark.release
def test_node_that_was_off_and_has_missed_nothing_rejects_an_unknown_user(lab):
    lost = active(lab)
    standby = other(lab, lost)
    lab.shutdown(standby)
    lab.pull_plug(lost)
    take_over(lab, standby, lost)
    assert first_reply(lab, "zoe") == 550 and not old_configuration(lab, standby)
    bring_back(lab, lost)


def test_change_that_was_not_sent_just_before_a_switchover_arrives(lab):
    node = active(lab)
    standby = other(lab, node)
    sh(lab, standby, "systemctl kill --signal=KILL ssh; systemctl stop ssh")
    sh(lab, node, "for socket in /run/mailha/sync/.ssh-*; do ssh -S $socket -O exit x || :; done")
    add_user(lab, node, "emil")
    sh(lab, node, "crm_resource -r dovecot_config --ban; crm_resource --wait")
    sh(lab, standby, "test ! -e /etc/emil.conf; systemctl start ssh")
    switchover(lab, "dovecot", standby)
    sh(lab, node, "crm_resource -r dovecot_config --clear")
    require_user(lab, standby, "emil")


def test_advice_leads_from_a_kept_copy_to_a_working_table(lab):
    node = active(lab)
    standby = other(lab, node)
    sh(lab, standby, f"echo 'fritz@shop.example x' >>{MAILBOXES}")
    sh(lab, node, "mailha sync push")
    restore = re.search(r"'(mailha sync restore .*?)'", words(task(lab, node, "sync", "status")))
    output = sh(lab, node, restore[1].replace("PATH", MAILBOXES))
    sh(lab, node, re.search("postmap .*", output)[0])
    sh(lab, node, f"postmap -q fritz@shop.example {MAILBOXES}")
    command, place = re.search(r"run '(.*?)' on (\w+)", " ".join(output.split())).groups()
    sh(lab, place, command)


def test_ordinary_failover_reports_no_old_configuration(lab):
    node = active(lab)
    since = sh(lab, node, "date +@%s")
    power_cut(lab, node, other(lab, node))
    assert not succeeds(
        lab, other(lab, node), f"journalctl -S {since} | grep -c 'runs with the config'"
    )
    assert not old_configuration(lab, other(lab, node)) and first_reply(lab, "zoe") == 550
    lab.poweron(node)
