# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair with a real DRBD follows docs/upgrading.md from the previous release, and back.

The tests build on each other, and messages arrive during all of them.
"""

from __future__ import annotations

import re

import pytest
from dovecot_site import PASSWORD
from drbd_pair import USER, set_up, single_server, slow_operations
from journeys import messages_to, repeat_until_success, succeed, switch_over
from ledger.recorder import CHECKOUT_SUMS, INSTALLED_SUMS
from mirrored import LONG_TIMEOUT, other, wait_for_both_copies
from newer_packages import offer_this_release
from test_journey_previous import MAIL, PREVIOUS_RELEASE, failures, go_back
from whole_sites import sh

from twonode import package

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]


@pytest.fixture(scope="module")
def lab(image):
    with single_server() as lab:
        for node in lab.plan.nodes:
            lab.install(node, package.ensure(lab.plan.suite, commit=PREVIOUS_RELEASE))
        with slow_operations(lab):
            set_up(lab)
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    wait_for_both_copies(lab)
    with messages_to(lab, USER, USER, PASSWORD, per_second=0.1) as sent:
        sent.flows("before the upgrade")
        yield sent


def install_this_release(lab, node):
    offer_this_release(lab, node)
    sh(lab, node, "apt-get update; apt-get --yes install mailha")
    sh(lab, node, f"cmp {INSTALLED_SUMS} {CHECKOUT_SUMS}")


def restart_config_sync(lab, node):
    advice = succeed(lab, node, "sync", "status")
    [command] = re.findall(r"run '(crm_resource --restart [^']+)'", advice)
    sh(lab, node, command)


def test_upgrade_restarts_no_mail_service(lab, traffic):
    node = wait_for_both_copies(lab)
    before = sh(lab, node, MAIL)
    install_this_release(lab, other(lab, node))
    install_this_release(lab, node)
    restart_config_sync(lab, node)
    succeed(lab, node, "setup", "--yes")
    repeat_until_success(lab, node, "check", timeout=LONG_TIMEOUT)
    traffic.flows("after the upgrade")
    assert sh(lab, node, MAIL) == before and failures(lab) == ""


def test_upgraded_pair_fails_over(lab, traffic):
    traffic.cut_power(lab, wait_for_both_copies(lab))


def test_way_back_takes_one_switchover(lab, traffic):
    node = wait_for_both_copies(lab)
    standby = other(lab, node)
    go_back(lab, standby)
    repeat_until_success(lab, standby, "switchover", "--dry-run", timeout=LONG_TIMEOUT)
    switch_over(lab, traffic, standby)
    go_back(lab, node)
    repeat_until_success(lab, standby, "check", timeout=LONG_TIMEOUT)


def test_previous_release_fails_over_again(lab, traffic):
    traffic.cut_power(lab, wait_for_both_copies(lab))


def test_no_acknowledged_message_is_lost(lab, traffic):
    wait_for_both_copies(lab)
    traffic.require_all()
