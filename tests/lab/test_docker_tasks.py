# SPDX-License-Identifier: GPL-2.0-or-later
"""A differently shaped Compose site, with the tasks and faults that its journey leaves out."""

from __future__ import annotations

import pytest

from bare_machines import ADDRESS, STEPWISE, answer, drill, install_again, prompts
from docker_site import (
    PROBE,
    compose_site,
    messages_to_both_addresses,
    reply_to_relaying,
    source_of_outgoing_mail,
)
from journeys import healthy, succeed, switch_over
from mailserver.sites import PASSWORD
from mailserver.suites import STUDIO
from mirrored import other, replace, task
from newer_packages import add_repository, postinst, publish
from waiting import wait_for
from whole_sites import check, sh, succeeds, words

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def lab(image):
    with compose_site("do", STUDIO) as lab:
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to_both_addresses(lab) as sent:
        yield sent


def test_setup_asks_for_a_test_mailbox_and_moves_a_project_in_roots_home(lab, traffic):
    mailbox = [["address of the test mailbox", PROBE], ["IMAP password", PASSWORD]]
    result = answer(lab, *mailbox, STEPWISE, ["^restart bob", "n"], ["^restart alice", "n"])
    assert "Docker is running in the cluster" in words(result), prompts(result)
    assert check(lab, healthy(lab)).returncode == 0


def test_drill_loses_no_message(lab, traffic):
    assert " s  alice fenced\n" in drill(lab, "bert@club.example", PASSWORD)
    assert source_of_outgoing_mail(lab, "bob") == ADDRESS


def test_hung_container_is_named_and_restarted(lab, traffic):
    node = healthy(lab)
    wait_for("the first banner", lambda: succeeds(lab, node, "grep IMAP /run/mailha/docker.json"))
    sh(lab, node, "pkill -STOP -x 'dovecot|imap-login'")
    fault = "the container studio does not answer IMAP"
    wait_for("the finding", lambda: fault in words(task(lab, node, "status")))
    assert healthy(lab) == node


def test_flushed_firewall_does_not_leave_an_open_relay(lab, traffic):
    node = healthy(lab)
    sh(lab, node, "nft flush ruleset")
    wait_for("Docker's rules", lambda: reply_to_relaying(lab) == 454)
    assert source_of_outgoing_mail(lab, node) == ADDRESS
    sh(lab, node, "crm_resource --wait; crm_resource --cleanup")


def test_new_machine_gets_docker_and_takes_over(lab, traffic):
    node = healthy(lab)
    dead = other(lab, node)
    sh(lab, dead, "systemctl stop pacemaker corosync")
    lab.pull_plug(dead)
    install_again(lab, dead)
    assert replace(lab, node, dead, answer=f"{dead}\n").returncode == 0
    switch_over(lab, traffic, node)


def test_update_may_restart_docker(lab, traffic):
    """Docker's own packages do that, and Debian's do not."""
    node = healthy(lab)
    add_repository(lab)
    publish(lab, "runc", script=postinst("systemctl try-restart docker"))
    assert "images are not updated" in succeed(lab, node, "update", "--yes")
    assert healthy(lab) == node


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()
