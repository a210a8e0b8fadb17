# SPDX-License-Identifier: GPL-2.0-or-later
"""Variants, refusals and failures of `mailha update`, with newer builds of the installed packages.

Messages arrive during each test, and no acknowledged message may be missing at its end.
"""

from __future__ import annotations

import json
import re

import pytest

import dovecot_site
from alert_relay import AlertRelay
from bare_machines import ADDRESS, booted, let_in, machines, set_up_unattended
from failing_starts import advised
from failover import mailboxes
from failover.mail import MailSender, Smtp
from mailserver.recipe import DOVECOT
from mirrored import Traffic, active, other, query, task
from newer_packages import (add_repository, boots, finish, packages, postinst, publish,
                            require_finished, starts)
from waiting import wait_for
from whole_sites import sh, succeeds, wait_for_pair, words

pytestmark = pytest.mark.weekly

USER = "anna@town.example"


@pytest.fixture(scope="module")
def lab(image):
    with machines("u", dovecot_site.package_defaults, disks={"mail": 256},
                  layers=(DOVECOT,)) as lab:
        lab.execute("alice", ["sh", "-eux"], input=dovecot_site.VIRTUAL, timeout=120)
        let_in(lab)
        assert set_up_unattended(lab).returncode == 0
        yield lab


@pytest.fixture(scope="module")
def relay(lab):
    add_repository(lab)
    with AlertRelay(lab) as server:
        for node in lab.plan.nodes:
            sh(lab, node, "printf 'alert-to: admin@elsewhere.example\\nalert-relay: "
               f"{server.address}\\n' >/etc/mailha/watch.conf")
        assert task(lab, "alice", "alert", "test").returncode == 0
        yield server


@pytest.fixture(autouse=True)
def traffic(lab, relay, monkeypatch):
    def port(number):
        return lambda timeout: lab.connect(ADDRESS, number, timeout)

    wait_for_pair(lab)
    wait_for("a healthy pair", lambda: succeeds(lab, "alice", "mailha status --probe"))
    relay.messages.clear()
    sender = MailSender(port(25), [USER], 1, protocol=Smtp)
    sent = Traffic(monkeypatch, sender,
                   lambda: mailboxes.by_imap(port(143), [(USER, dovecot_site.PASSWORD)]))
    yield sent
    sent.require_all()
    times = [receipt.when for receipt in sender.receipts]
    print("seconds without mail:", [round(later - earlier) for earlier, later
                                    in zip(times, times[1:]) if later - earlier > 3])


def test_site_packages_and_mailha_need_no_switchover(lab, relay):
    node, before, started = active(lab), boots(lab), starts(lab)
    standby = other(lab, node)
    automatic = sh(lab, node, "apt-mark showauto")
    sh(lab, node, "mkdir -p /etc/dbconfig-common; "
       "echo \"dbc_upgrade='true'\" >/etc/dbconfig-common/webmail.conf")
    sshd = sh(lab, standby, "systemctl show -p MainPID ssh")
    # The last three packages restart programs that the update itself uses.
    for name in ("postfix", "zlib1g", "mailha", "openssh-server", "systemd"):
        publish(lab, name)
    # Dovecot is down for longer than two monitor intervals.
    publish(lab, "dovecot-core", script="sed -i '2i cp /etc/dbconfig-common/webmail.conf /root; "
            "[ $1 != configure ] || ! mailha here || { systemctl stop dovecot; sleep 25; }' "
            "DEBIAN/postinst")
    sh(lab, standby, "systemctl mask --runtime dovecot")
    refused = task(lab, node, "update", "--yes")
    sh(lab, standby, "systemctl unmask --runtime dovecot")
    assert refused.returncode == 1 and "systemctl unmask" in refused.stderr
    old = packages(lab, standby)
    plan = words(task(lab, standby, "update", "--dry-run"))
    assert re.search(r"restart\): dovecot-core .* postfix .* last: mailha openssh-server .*"
                     "Switchover: none", plan)
    assert packages(lab, standby) == old
    assert task(lab, node, "update", "--yes").returncode == 0
    assert packages(lab, standby) != old and sh(lab, node, "apt-mark showauto") == automatic
    assert sh(lab, standby, "systemctl show -p MainPID ssh") != sshd
    assert (active(lab), boots(lab), starts(lab)) == (node, before, started)
    assert [sh(lab, name, "cat /root/webmail.conf /etc/dbconfig-common/webmail.conf").split()
            for name in (standby, node)] == [["dbc_upgrade='false'", "dbc_upgrade='true'"],
                                             ["dbc_upgrade='true'"] * 2]
    require_finished(lab, relay)


def test_reboot_that_a_package_requests_takes_one_switchover(lab, relay):
    node, before, started = active(lab), boots(lab), starts(lab)
    publish(lab, "procps", script="echo '# newer' >>etc/sysctl.conf; "
            + postinst("touch /run/reboot-required"))
    result = task(lab, node, "update", "--yes")
    assert result.returncode == 3 and "to follow the remaining steps" in words(result)
    assert "Switchover: one" not in result.stdout
    followed = task(lab, other(lab, node), "update")
    assert followed.returncode == 0 and f"{node}: reboot" in followed.stdout
    assert sh(lab, node, "tail -n 1 /etc/sysctl.conf") == "# newer"
    finish(lab)
    assert active(lab) == other(lab, node) and starts(lab) == started + 1
    assert all(boots(lab)[name] != before[name] for name in before)
    require_finished(lab, relay)


def test_advice_of_the_status_ends_the_pause_that_an_update_has_left(lab):
    def remedies():
        findings = json.loads(task(lab, node, "status", "--json").stdout)["findings"]
        return [finding["remedy"] for finding in findings if finding["check"] == "degraded"]

    node = active(lab)
    standby, started = other(lab, node), starts(lab)
    publish(lab, "ssl-cert", script=postinst("doveadm reload") + "; "
            + postinst("[ ! -e /run/broken ]", "preinst"))
    sh(lab, node, "touch /run/broken")
    result = task(lab, node, "update", "--yes")
    assert result.returncode == 1 and f"{standby} is in service" in words(result)
    assert not succeeds(lab, standby, "pgrep -x dovecot")
    assert wait_for("the finding", remedies) == advised(result) == ["mailha update"]
    sh(lab, node, "rm /run/broken")
    assert task(lab, node, "update", "--yes").returncode == 0
    assert active(lab) == standby and starts(lab) == started + 1
    require_finished(lab)


def test_advised_option_finishes_a_vital_package_that_needs_the_mail_server(lab):
    node = active(lab)
    publish(lab, "rsync", script=postinst("doveadm reload"))
    assert "'mailha update --ignore unconfigured'" in words(task(lab, node, "update", "--yes"))
    assert task(lab, node, "update", "--ignore", "unconfigured", "--yes").returncode == 0
    assert active(lab) == other(lab, node)
    require_finished(lab)


def test_advised_hold_ends_an_update_whose_package_cannot_be_unpacked(lab):
    node = active(lab)
    publish(lab, "ssl-cert", script=postinst("doveadm reload", "preinst"))
    publish(lab, "zlib1g")
    message = words(task(lab, node, "update", "--yes"))
    assert "'apt-mark hold PACKAGE'" in message and f"{other(lab, node)} is in service" in message
    for name in lab.plan.nodes:
        sh(lab, name, "apt-mark hold ssl-cert")
    assert task(lab, node, "update", "--yes").returncode == 0
    require_finished(lab)


def test_second_run_waits_for_apt_of_killed_task(lab):
    node = active(lab)
    standby = other(lab, node)
    publish(lab, "rsync", script=postinst("[ ! -p /root/pipe ] || cat /root/pipe"))
    sh(lab, standby, "mkfifo /root/pipe")
    sh(lab, node, "mailha update --yes >/dev/null 2>&1 &")
    wait_for("dpkg", lambda: succeeds(lab, standby, "pgrep -fx 'cat /root/pipe'"))
    sh(lab, node, "systemctl stop mailha-task; "
       "{ set +e; mailha update --yes; echo code $?; } >/root/output 2>&1 &")
    wait_for("the second run",
             lambda: succeeds(lab, node, "grep 'apt is still running' /root/output"))
    sh(lab, standby, "echo >/root/pipe; rm /root/pipe")
    assert wait_for("the exit code",
                    lambda: query(lab, node, "grep ^code /root/output")) == "code 0\n"
    require_finished(lab)


def test_second_run_continues_after_power_cut_in_dpkg(lab):
    node = active(lab)
    standby = other(lab, node)
    publish(lab, "rsync", script=postinst("! mv /root/hang /root/hangs || { sync; sleep 999; }"))
    sh(lab, standby, "touch /root/hang; mailha update --yes >/dev/null 2>&1 &")
    wait_for("dpkg", lambda: succeeds(lab, standby, "ls /root/hangs"))
    assert f"is running on {standby}" in task(lab, node, "switchover", "--yes").stderr
    lab.reset(standby)
    wait_for("the boot", lambda: booted(lab, standby))
    wait_for_pair(lab)
    assert task(lab, node, "update", "--yes").returncode == 0 and active(lab) == node
    require_finished(lab)


def test_failing_script_on_active_node_keeps_mail_running(lab, traffic):
    node = active(lab)
    publish(lab, "postfix", script="sed -i '2i [ ! -e /root/broken ] || exit 1' DEBIAN/postinst")
    sh(lab, node, "touch /root/broken")
    result = task(lab, other(lab, node), "update", "--yes")
    assert result.returncode == 1 and f"apt failed on {node} at postfix" in words(result)
    traffic.flows("after the failure")
    sh(lab, node, "rm /root/broken")
    assert task(lab, node, "update", "--yes").returncode == 0 and active(lab) == node
    require_finished(lab)
