# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a site with BlueMind (the stand-in), on which pip has installed mailha."""

from __future__ import annotations

import json

import pytest

import bluemind_site
from bare_machines import answer, answer_until_restart, drill, let_in
from bluemind.layout import USERS
from journeys import back_up, healthy, messages_to, switch_over
from mirrored import task
from pip_install import ALL_START, INSTALL, PIP, VENV, install
from twonode import package
from waiting import wait_for
from whole_sites import check, sh, wait_for_pair, words

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def lab(image):
    with bluemind_site.single_server(PIP) as lab:
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, USERS[1].email, USERS[1].email, USERS[1].password) as sent:
        yield sent


def test_pip_installs_the_agents_where_pacemaker_finds_them(lab):
    for node in lab.plan.nodes:
        sh(lab, node, f"dpkg --purge {' '.join(package.NAMES)}; {VENV}")
        install(lab, node, f"{INSTALL['wheel']}\n/opt/mailha/bin/mailha install")
        sh(lab, node, ALL_START)


def test_setup_creates_a_working_pair(lab):
    let_in(lab)
    answer_until_restart(lab)
    result = answer(lab)
    assert result.returncode == 0 \
        and "BlueMind is running in the cluster, on alice" in result.stdout
    assert "ran before setup" not in result.stdout and "closes port" not in result.stdout
    bluemind_site.require_whole_site(lab, "alice")
    check_result = check(lab, "alice")
    assert check_result.returncode == 0, check_result.stdout
    assert "[firewall-differs]" not in check_result.stdout
    assert "/opt/mailha" not in sh(lab, "alice", "findmnt --list")


def test_standby_knows_that_setup_has_fenced_both_nodes(lab):
    assert "not been fenced" not in words(check(lab, "bob"))


def test_drill_loses_no_message(lab, traffic):
    drill(lab, USERS[0].email, USERS[0].password)


def test_firewall_backups_and_markers_have_followed_the_mail(lab):
    bluemind_site.require_whole_site(lab, "bob")


def test_switchover_returns_to_the_fenced_node_while_pacemaker_is_throttled(lab, traffic):
    """On a busy node, Pacemaker runs one action at a time. The lab's nodes usually show no load."""
    wait_for_pair(lab)
    for node in lab.plan.nodes:
        sh(lab, node, "echo 9999 9999 9999 1/1 1 >/proc/loadavg")
    caller = healthy(lab)
    for node in lab.plan.nodes:
        wait_for("the throttle",
                 lambda: "High CPU load" in sh(lab, node, "journalctl --unit=pacemaker"))
    switch_over(lab, traffic, caller)


@pytest.mark.weekly
def test_switchover_away_from_the_fenced_node_is_not_called_a_failover(lab, traffic):
    def last_failover():
        sh(lab, healthy(lab), "systemctl start mailha-watch")
        return json.loads(task(lab, "alice", "status", "--json").stdout)["last_failover"]["time"]

    before = last_failover()
    switch_over(lab, traffic, "alice")
    assert last_failover() == before


def test_backup_contains_mail_and_a_dump_of_the_database(lab):
    names = back_up(lab, healthy(lab))
    assert "var/spool/cyrus/" in names and "dumps/postgresql" in names


def test_update_refers_to_the_setup_wizard(lab):
    refused = task(lab, "alice", "update", "--yes")
    assert refused.returncode == 1 and "needs its own setup wizard" in refused.stderr


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()
