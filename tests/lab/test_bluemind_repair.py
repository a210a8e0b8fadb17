# SPDX-License-Identifier: GPL-2.0-or-later
"""Release 1.1 made a BlueMind pair without its firewall and its backups. Setup repairs that."""

from __future__ import annotations

import pytest

import bluemind_site
from bare_machines import answer, let_in, set_up_unattended
from bluemind.releases import COMPANIONS
from journeys import back_up, repeat_until_success, succeed
from twonode import package
from whole_sites import check, sh, wait_for_pair, words

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]

RELEASE_1_1 = "34698dcf"
QUEUES = "/var/cache/bm-core"


@pytest.fixture(scope="module")
def lab(image):
    with bluemind_site.single_server(version="5.1.0", address="127.0.0.1") as lab:
        for node in lab.plan.nodes:
            # The stand-in's package database lacks mailha, so dpkg would not replace these files.
            sh(lab, node, "rm -r /etc/needrestart/conf.d/mailha.conf /usr/lib/ocf/lib/mailha")
            lab.install(node, package.ensure(lab.plan.suite, commit=RELEASE_1_1))
        companions = " ".join(COMPANIONS.values())
        sh(lab, "alice", f"systemctl start bluemind.target postfix bm-nginx {companions}")
        sh(lab, "bob", "rm /etc/bm/*.disabled")  # with them, the rehearsal of 1.1 fails
        let_in(lab)
        set_up_unattended(lab)
        wait_for_pair(lab)
        for node in lab.plan.nodes:
            lab.install(node, package.ensure(lab.plan.suite))
        yield lab


def test_check_reports_the_damage(lab):
    assert bluemind_site.is_open(lab, 5432)
    result = check(lab, "bob")
    assert result.returncode == 1
    for name in ("bm-iptables.service", "bm-forest-node.service", "/var/backups/bluemind", QUEUES):
        assert name in words(result)


def test_setup_repairs_the_pair(lab):
    sh(lab, "alice", f"echo listed >{QUEUES}/sds-sync-queue/today.cq4")
    assert answer(lab).returncode == 0
    bluemind_site.require_whole_site(lab, "alice")
    core = "/proc/$(systemctl show --property=MainPID --value bm-core)"
    assert f"{QUEUES}/sds-sync-queue/" in sh(lab, "alice", f"ls -l {core}/fd")
    repeat_until_success(lab, "alice", "check")


def test_repair_holds_on_the_other_node(lab):
    succeed(lab, "alice", "switchover", "--yes")
    bluemind_site.require_whole_site(lab, "bob")
    sh(lab, "bob", f"grep listed {QUEUES}/sds-sync-queue/today.cq4")
    repeat_until_success(lab, "alice", "check")


def test_backup_dumps_the_database_that_bm_postgresql_runs(lab):
    assert "dumps/bm-postgresql.sql" in back_up(lab, "bob")
