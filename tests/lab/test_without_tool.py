# SPDX-License-Identifier: GPL-2.0-or-later
"""A cluster that is made by hand needs only the packages of the agents."""

import os
import time

import pytest

from labs import SUITE, keep
from serving_cluster import ServingCluster
from twonode.chassislog import POWER
from whole_sites import sh

pytestmark = pytest.mark.weekly


@pytest.fixture(scope="module")
def kopano(image):
    serving = ServingCluster(f"t{os.getpid()}-w", SUITE)
    with keep(serving.lab):
        serving.lab.up()
        for node in serving.lab.plan.nodes:
            sh(serving.lab, node, "dpkg --purge mailha; [ ! -e /usr/lib/ocf/lib/mailha/site ]")
        serving.up(print)
        serving.cluster.guard()
        yield serving


@pytest.mark.release
def test_kopano_fails_over_and_loses_no_message(kopano):
    kopano.begin()
    node = kopano.active
    kopano.lab.poweroff(node)
    kopano.wait_until(f"{node} is fenced", lambda: kopano.fenced() == [node])
    kopano.mail_is_accepted()
    assert kopano.active == kopano.other(node)
    kopano.end()  # reads every message back


def test_stonith_admin_reboots_with_only_the_fence_agents(kopano):
    lab = kopano.lab
    sh(lab, "alice", "crm_attribute --name stop-all-resources --update true; crm_resource --wait")
    for xpath in ("//constraints/*", "//resources/*[not(@class='stonith')]"):
        kopano.run("cibadmin", "--delete-all", "--force", "--xpath", xpath)
    for node in lab.plan.nodes:
        sh(lab, node, "dpkg --purge resource-agents-mailha; [ ! -e /usr/sbin/mailha ]")
    refused = lab.execute("alice", ["dpkg", "-r", "fence-agents-mailha"], timeout=120, check=False)
    assert refused.returncode != 0 and "could no longer fence" in refused.stderr
    since = time.time()
    sh(lab, "alice", "stonith_admin --reboot bob")
    power = [entry.what for entry in lab.chassis_log("bob", since) if entry.who == POWER]
    assert power[:2] == ["off", "on"]
