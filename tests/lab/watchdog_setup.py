# SPDX-License-Identifier: GPL-2.0-or-later
"""Helpers for the tests in which `mailha setup` configures the watchdogs of a pair."""

from __future__ import annotations

import contextlib
import itertools
import re
import time

from bare_machines import ADDRESS, booted
from failover import mailboxes
from failover.mail import MailSender, Smtp
from mailserver.sites import FOR_WITNESSED_TOWN, PASSWORD, SHOP
from mirrored import LONG_TIMEOUT, Traffic, active, other, query, task
from waiting import wait_for
from whole_sites import sh, site, succeeds

WITNESS = "carol"
WITH_WITNESS = ("watchdog: witness", f"witness: {WITNESS}")

HANDED_OVER = 3

ANNA = "anna@shop.example"


def hide_hypervisor(lab, node):
    """Hide the hypervisor on which the lab may run."""
    sh(lab, node, "printf '#!/bin/sh\\necho none; exit 1\\n' >/usr/bin/systemd-detect-virt")


@contextlib.contextmanager
def shop(suffix, **options):
    """Start a site on alice, an empty bob, a small shared disk, and a third machine."""
    with site(suffix, FOR_WITNESSED_TOWN, SHOP, disks={"sbd": 16}, watchdogs=("alice", "bob"),
              witness=WITNESS, **options) as lab:
        for node in lab.plan.nodes:
            hide_hypervisor(lab, node)
        yield lab


@contextlib.contextmanager
def messages(lab, monkeypatch):
    """Send messages. At the end, assert that none is lost and no disk was mounted twice."""
    def port(number):
        return lambda timeout: lab.connect(ADDRESS, number, timeout)

    sent = Traffic(monkeypatch, MailSender(port(25), [ANNA], 1, protocol=Smtp),
                   lambda: mailboxes.by_imap(port(143), [(ANNA, PASSWORD)]))
    begin = time.time()
    yield sent
    sent.require_all()
    require_one_mount_at_a_time(lab, begin)


def require_one_mount_at_a_time(lab, since):
    mounts = [mount for mount in lab.mounts("mail") if mount.end > since]
    assert all(first.end <= second.begin for first, second in itertools.combinations(mounts, 2))


def write_answers(lab, node, *lines):
    sh(lab, node, "cat >/root/watchdog <<'END'\n" + "\n".join(lines) + "\nEND")
    return "--answers", "/root/watchdog"


def prepare_witness(lab, result):
    """Run the command that setup has printed on the witness, and return that command."""
    line = re.search(r"mailha witness .*'", result.stdout)
    assert line, result
    assert "This machine is the witness" in sh(lab, WITNESS, line.group())
    return line.group()


def change(lab, node, *lines):
    """Run setup with some answers, and prepare the witness if setup asks for it."""
    result = task(lab, node, "setup", *write_answers(lab, node, *lines))
    if "mailha witness" in result.stdout:
        prepare_witness(lab, result)
        result = task(lab, node, "setup", "--answers", "/root/watchdog")
    return result


def follow(lab, node, result):
    """Follow a change from node to node, and return the result of the last run."""
    while result.returncode == HANDED_OVER:
        node = other(lab, node)
        result = task(lab, node, "setup")
    return result


def resets(lab, since):
    """Return the nodes that their watchdogs have reset, in that order."""
    return [entry.node for entry in lab.chassis_log(since=since)
            if (entry.who, entry.what) == ("watchdog", "reset")]


def mounted(lab, since):
    """Return the nodes that have mounted the mail disk, in that order."""
    return [mount.node for mount in lab.mounts("mail") if mount.begin > since]


def wait_for_both(lab):
    wait_for("both nodes", lambda: all(
        booted(lab, node) and lab.online(node) == set(lab.plan.nodes) for node in lab.plan.nodes),
        timeout=LONG_TIMEOUT)
    sh(lab, "alice", "crm_resource --wait")


def wait_for_votes(lab):
    wait_for("three votes", lambda: all(
        re.search(r"Total votes: +3", query(lab, node, "corosync-quorumtool -s"))
        for node in lab.plan.nodes), timeout=LONG_TIMEOUT)


def has_sbd(lab):
    """Return the nodes on which sbd runs or is enabled."""
    return [node for node in lab.plan.nodes if succeeds(
        lab, node, "systemctl is-active sbd || ls /etc/systemd/system/*.requires/sbd.service")]


def pull_plug(lab, traffic):
    """Cut the power of the active node and its BMC; return that node when mail flows again."""
    node = active(lab)
    traffic.flows("before the plug is pulled")
    lab.pull_plug(node)
    print(f"{node}: {traffic.pause_since(time.time()):.0f} s without mail")
    assert active(lab) == other(lab, node)
    return node


def plug_in(lab, node):
    lab.plug_in(node)
    lab.poweron(node)
    wait_for_both(lab)
