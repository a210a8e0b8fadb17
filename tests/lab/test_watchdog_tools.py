# SPDX-License-Identifier: GPL-2.0-or-later
"""check, status, the alerts, prove, why, drill and the refusals, on a pair with a witness."""

from __future__ import annotations

import json
import time

import pytest
import watchdog_pair
from alert_relay import AlertRelay
from bare_machines import drill
from mirrored import task
from waiting import wait_for
from whole_sites import words

from failover.replication import Pairing
from failover.watchdogs import NODES, WITNESS, WatchdogCluster
from mailserver.dovecot import DOMAIN, PASSWORD

pytestmark = pytest.mark.weekly

USER = f"anna@{DOMAIN}"

ALONE = "corosync-cmapctl -s quorum.device.votes u32 0; corosync-quorumtool -e 1"


@pytest.fixture(scope="module")
def pair(image, tmp_path_factory):
    class Paired(WatchdogCluster):
        def _provision(self, node, disk):
            super()._provision(node, disk)
            self._pairing = self._pairing or Pairing(tmp_path_factory.mktemp("keys"), {
                name: self.lab.plan.address(name) for name in NODES})
            self._pairing.provision(node, disk)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(watchdog_pair, "WatchdogCluster", Paired)
        with watchdog_pair.running() as pair:
            for node in NODES:
                pair.sh(node, "mailha guards on dovecot_imapd; mailha guards on postfix")
            yield pair


def mailha(pair, node, *arguments):
    return task(pair.lab, node, *arguments)


def findings(pair, node, command="check"):
    document = json.loads(mailha(pair, node, command, "--json").stdout)
    return {finding["check"]: finding for finding in document.get("findings", ())
            if finding["level"] != "note"}


def chassis(pair):
    return [(entry.node, entry.who, entry.what) for entry in pair.lab.chassis_log(since=pair.start)]


def test_healthy_pair_has_no_findings_and_passes_prove(pair):
    with pair.fault(bmcs=True):
        assert not findings(pair, pair.active)
        assert "ready: fence_ipmi, watchdog; the witness" in words(mailha(pair, "bob", "status"))
        assert mailha(pair, "bob", "prove").returncode == 0


def test_watchdog_drill_restores_bmc_fencing(pair):
    with pair.fault(bmcs=True):
        before = pair.sh(pair.standby, "cibadmin --query --scope configuration")
        drill(pair.lab, USER, PASSWORD, "--watchdog", node=pair.standby)
        assert (pair.active, "watchdog", "reset") in chassis(pair)
        assert (pair.active, "ipmi", "power off") not in chassis(pair)
        assert pair.sh(pair.standby, "cibadmin --query --scope configuration") == before
        assert f"counted {pair.active} as fenced after its watchdog timeout" in words(
            mailha(pair, pair.standby, "why"))
        pair.sh(pair.standby, f"stonith_admin --reboot {pair.active}")
        assert (pair.active, "ipmi", "power off") in chassis(pair)


def test_lost_witness_alerts_once_and_allows_only_switchover(pair):
    def run_timer():
        return pair.sh(pair.lab.mounts("dovecot")[-1].node, "mailha watch; echo ran")

    with pair.fault(bmcs=True), AlertRelay(pair.lab) as relay:
        for node in NODES:
            pair.lab.copy_in(node, "/etc/mailha/watch.conf", "alert-to: admin@example.net\n"
                             f"alert-relay: {relay.address}\n".encode(), 0o600)
        pair.lab.separate(pair.standby, WITNESS)
        finding = wait_for("the lost vote", lambda: findings(pair, pair.active, "status").get(
            "witness-away"))
        assert finding["found"] == f"the witness does not vote for {pair.standby}"
        pair.lab.poweroff(WITNESS)
        wait_for("both lost votes", lambda: "The witness does not vote:" in mailha(
            pair, pair.active, "status").stdout)
        wait_for("the alert", lambda: run_timer() and relay.messages)
        for command in ("maintenance", "on", "--yes"), ("drill",), ("drill", "--watchdog"):
            assert "the witness does not vote, so" in words(mailha(pair, pair.standby, *command))
        assert mailha(pair, pair.active, "switchover", "--yes").returncode == 0
        output = words(mailha(pair, pair.active, "why", "--all"))
        assert "could not reach the witness" in output and "was moved by a switchover" in output
        run_timer()
        pair.repair()
        wait_for("the all-clear", lambda: run_timer() and relay.messages[1:], timeout=400)
        alert, all_clear = relay.subjects()
        assert "the witness does not vote: do not stop or restart a node" in alert
        assert "all clear" in all_clear and not pair.deaths()


def test_why_explains_reset_after_lost_quorum(pair):
    with pair.fault():
        pair.lab.separate(pair.active, WITNESS)
        pair.lab.separate(*NODES)
        pair.wait_for_new_mount()
    output = words(mailha(pair, pair.standby, "why"))
    assert f"{pair.active} reset itself at" in output and "because it had lost the quorum" in output


def test_cluster_stopped_under_running_mail_is_critical(pair):
    with pair.fault():
        pair.sh(pair.active, "crm_attribute --name maintenance-mode --update true; "
                             "crm_resource --wait; systemctl stop pacemaker corosync")
        for node in NODES:
            for command in "check", "status":
                assert findings(pair, node, command)["watchdog-disarmed"]["level"] == "critical"


def test_node_without_second_vote_shows_how_to_take_over(pair):
    with pair.fault():
        pair.lab.pull_plug(pair.standby)
        wait_for("the fencing", lambda: pair.seen(pair.active, "fenced"))
        assert "do not restart it" in words(mailha(pair, pair.active, "status"))
        pair.lab.poweroff(WITNESS)
        wait_for("the reset", lambda: pair.active in pair.deaths())
        wait_for("the node alone", lambda: pair.active in pair.lab.online(pair.active))
        alone = time.time()
        assert ALONE in words(mailha(pair, pair.active, "takeover", "--yes"))
        output = words(mailha(pair, pair.active, "why"))
        assert "because it had lost the quorum" in output \
            and "could not reach the witness" in output
        pair.sh(pair.active, ALONE)
        assert mailha(pair, pair.active, "takeover", "--yes").returncode == 0
        pair.wait_for_mail(alone - pair.start)
        pair.lab.plug_in(pair.standby)
        for machine in WITNESS, pair.standby:
            pair.lab.poweron(machine)
        wait_for("both nodes", lambda: pair.lab.online(pair.active) == set(NODES))
        pair.sh(pair.active, "corosync-cfgtool -R; systemctl restart corosync-qdevice")
        wait_for("three votes", pair.cluster.witness_votes)
        assert len(pair.mounts()) == 2
