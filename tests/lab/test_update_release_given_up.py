# SPDX-License-Identifier: GPL-2.0-or-later
"""The administrator gives up the upgrade to Debian 13 before the switchover."""

import re

import pytest
from bare_machines import install_again
from journeys import healthy, switch_over
from mailserver import next_release
from mirrored import replace
from test_update_release import MANUAL, lab, traffic, upgrade  # noqa: F401
from whole_sites import sh

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]


def test_way_back_of_the_manual_ends_with_a_green_pair(lab, traffic):  # noqa: F811
    assert healthy(lab) == "alice"
    sh(lab, "alice", "cp /etc/apt/sources.list /root")
    for node in lab.plan.nodes:
        sh(lab, node, next_release.NEW_SOURCES)
    upgrade(lab, "alice", 0)

    sh(lab, "alice", "cp /root/sources.list /etc/apt")
    lab.shutdown("bob")
    install_again(lab, "bob")
    section = MANUAL.read_text().partition("## The way back")[2].partition("\n## ")[0]
    *commands, last = re.findall(r"(?m)^    (.*)", section)
    for command in commands:
        sh(lab, "alice", command)
    assert last == "mailha replace bob"
    assert replace(lab, "alice", "bob", answer="bob\n").returncode == 0

    switch_over(lab, traffic, healthy(lab))
    assert sh(lab, "bob", "cat /etc/debian_version").startswith("12.")
    traffic.require_all()
    assert traffic.rejections() == []
