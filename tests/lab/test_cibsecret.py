# SPDX-License-Identifier: GPL-2.0-or-later
"""Fence devices whose address, user and password are in Pacemaker's `cibsecret`."""

from __future__ import annotations

import json
import time

import pytest
from chassis import orders
from waiting import wait_for

from failover.replication import Pairing
from twonode.chassislog import POWER
from twonode.plan import BMC_PASSWORD, BMC_USER, Plan

pytestmark = pytest.mark.weekly

SECRETS = "/var/lib/pacemaker/lrm/secrets"

DEVICE = """
primitive fence_{node} stonith:fence_ipmi params node={node} pcmk_host_list={node} race_delay=8s \
    meta target-role=Stopped op start timeout=60s op monitor interval=120s timeout=60s
location fence_{node}_not_there fence_{node} -inf: {node}
"""


def sh(lab, node, script, text=""):
    return lab.execute(node, ["/bin/sh", "-euc", script], input=text, timeout=150).stdout


@pytest.fixture(scope="module")
def lab(make_lab, tmp_path_factory):
    """Two paired nodes. Root on alice may log in to bob, as cibsecret requires."""
    plan = Plan("plan", "bookworm", "", ("alice", "bob"), {}, 0)
    addresses = {node: plan.address(node) for node in plan.nodes}
    pairing = Pairing(tmp_path_factory.mktemp("keys"), addresses)
    lab = make_lab(provision=[pairing.provision], post_seconds=1.0)
    key = sh(lab, "alice", "cd /root/.ssh; ssh-keygen -qN '' -f id_rsa; cat id_rsa.pub")
    sh(lab, "bob", "cat >>/root/.ssh/authorized_keys", key)
    devices = "".join(DEVICE.format(node=node) for node in addresses)
    sh(lab, "alice", "crm -F configure load update -", f"property stonith-enabled=true{devices}")
    for node in addresses:
        login = {"ip": lab.bmc(node).address, "username": BMC_USER, "password": BMC_PASSWORD}
        for name, value in login.items():
            sh(lab, "alice", f"cibsecret set fence_{node} {name} {value}")
        sh(lab, "alice", f"crm_resource -r fence_{node} --meta -d target-role")
    wait_for("both devices", lambda: sh(lab, "alice", "crm_mon -1").count("Started") == 2)
    return lab


def check(lab):
    """Return the warnings about fencing as (name, node). No output may have a secret."""
    result = lab.execute("alice", ["mailha", "check", "--json"], timeout=150, check=False)
    output = result.stdout + result.stderr + sh(lab, "bob", "mailha check --facts")
    assert BMC_PASSWORD not in output and lab.bmc("bob").address not in output
    report = json.loads(result.stdout)
    assert report["compared"] == ["bob"] and report["unknown"] == []
    warnings = [finding for finding in report["findings"] if finding["level"] != "note"]
    return [(found["check"], found["node"]) for found in warnings if "fenc" in found["check"]]


def test_password_in_cibsecret_causes_no_finding_and_no_failed_login(lab):
    begin = time.time()
    assert check(lab) == []
    assert "read on" in [entry.what for entry in lab.chassis_log("bob", begin)]
    for node in ("alice", "bob"):
        assert "wrong password" not in sh(lab, node, "journalctl --no-pager")


def test_node_that_has_lost_a_secret_is_reported_until_cibsecret_sync(lab):
    sh(lab, "bob", f"rm {SECRETS}/fence_alice/password.sign")
    assert check(lab) == [("fence-secret", "bob")]
    sh(lab, "alice", "cibsecret sync")
    assert check(lab) == []


def test_pacemaker_fences_with_the_same_values(lab):
    begin = time.time()
    sh(lab, "alice", "stonith_admin --reboot bob")
    assert (POWER, "off") in orders(lab, "bob", begin)
