# SPDX-License-Identifier: GPL-2.0-or-later
"""A differently shaped Compose site, with the tasks and faults that its journey leaves out."""

from __future__ import annotations

import contextlib

import pytest

from bare_machines import ADDRESS, STEPWISE, answer, drill, install_again, prompts
from docker_site import (
    ALICE,
    PROBE,
    compose_site,
    messages_to_both_addresses,
    reply_to_relaying,
    source_of_outgoing_mail,
)
from foreign_server import ForeignServer
from journeys import healthy, succeed, switch_over
from mailserver.sites import PASSWORD
from mailserver.suites import STUDIO
from mirrored import other, replace, task
from newer_packages import add_repository, postinst, publish
from restoring import DIRECTORY, extract, lose_everything, save
from waiting import wait_for
from whole_sites import check, sh, succeeds, words

pytestmark = pytest.mark.weekly


@pytest.fixture(scope="module")
def lab(image):
    with compose_site("do", STUDIO) as lab:
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to_both_addresses(lab) as sent:
        yield sent


def has_answered(lab, node):
    return succeeds(lab, node, """grep '"IMAP/POP3"' /run/mailha/docker.json""")


def wait_for_status(lab, node, text):
    wait_for(f"'{text}' in the status", lambda: text in words(task(lab, node, "status")))


@pytest.mark.release
def test_setup_asks_for_a_test_mailbox_and_moves_a_project_in_roots_home(lab, traffic):
    mailbox = [["address of the test mailbox", PROBE], ["IMAP password", PASSWORD]]
    result = answer(lab, *mailbox, STEPWISE, ["^restart bob", "n"], ["^restart alice", "n"])
    assert "Docker is running in the cluster" in words(result), prompts(result)
    assert check(lab, healthy(lab)).returncode == 0


def test_drill_loses_no_message(lab, traffic):
    assert " s  alice fenced\n" in drill(lab, "bert@club.example", PASSWORD)
    assert source_of_outgoing_mail(lab, "bob") == ADDRESS


def test_ban_and_full_postfix_are_named(lab, traffic):
    node = healthy(lab)
    wait_for("the first banner", lambda: has_answered(lab, node))
    inside = "nsenter --net --target $(docker inspect --format '{{.State.Pid}}' studio)"
    rule = f"INPUT -s $({inside} ip route show default | cut -d ' ' -f 3) -j REJECT"
    sh(lab, node, f"{inside} iptables -A {rule}")
    wait_for_status(lab, node, "the container studio has banned this node's address 172.")
    sh(lab, node, f"{inside} iptables -D {rule}")

    limit = "docker exec studio sh -c 'postconf -F smtp/inet/process_limit={}; kill -HUP 1'"
    sh(lab, node, limit.format(1))
    with contextlib.closing(lab.connect(ADDRESS, 25, 30)):
        wait_for_status(lab, node, "Postfix is full")
    sh(lab, node, limit.format("-"))


@pytest.mark.release
def test_hung_container_is_named_and_restarted(lab, traffic):
    node = healthy(lab)
    wait_for("the first banner", lambda: has_answered(lab, node))
    sh(lab, node, "pkill -STOP -x 'dovecot|imap-login'")
    wait_for_status(lab, node, "the container studio does not answer IMAP")
    assert healthy(lab) == node


def test_flushed_firewall_does_not_leave_an_open_relay(lab, traffic):
    node = healthy(lab)
    sh(lab, node, "nft flush ruleset")
    wait_for("Docker's rules", lambda: reply_to_relaying(lab) == 454)
    assert source_of_outgoing_mail(lab, node) == ADDRESS
    sh(lab, node, "crm_resource --wait; crm_resource --cleanup")


def test_flushed_forward_chain_does_not_leave_clients_cut_off(lab, traffic):
    node = healthy(lab)
    sh(lab, node, "iptables -P FORWARD DROP; iptables -F")
    wait_for_status(lab, node, "Docker's FORWARD rules are gone")
    traffic.flows("after Docker's restart")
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


def in_postfix(lab, node, command):
    return sh(lab, node, f"docker exec -i $(docker ps -q --filter publish=25) sh -c '{command}'")


def queue_only(lab, node, subject):
    """Leave one outgoing message in the queue."""
    in_postfix(lab, node, f"postsuper -d ALL; echo Subject: {subject} | sendmail dora@x.example")
    wait_for("the deferral", lambda: "deferred" in in_postfix(lab, node, "postqueue -j"))


def flushed_subjects(lab, node, relay):
    wait_for("an empty queue", lambda: not in_postfix(lab, node, "postqueue -f; postqueue -j"))
    return relay.subjects()


@pytest.fixture(scope="module")
def archive(lab, traffic):
    traffic.require_all()
    queue_only(lab, healthy(lab), "old")
    return save(lab, healthy(lab), "--stop")


@pytest.mark.release
def test_restore_neither_drops_queued_mail_nor_sends_old_mail_again(lab, traffic, archive):
    node = healthy(lab)
    queue_only(lab, node, "new")
    extract(lab, node, archive)
    succeed(lab, node, "restore", DIRECTORY, "--yes")
    with contextlib.closing(ForeignServer(lab)) as relay:
        assert flushed_subjects(lab, node, relay) == ["new"]
    traffic.require_all()
    save(lab, node, "--stop")


@pytest.mark.release
def test_restore_on_a_fresh_machine_isolates_the_containers(lab, archive):
    lose_everything(lab)
    disk = "/dev/san-docker"
    sh(lab, "alice", f"mkfs.ext4 -qF {disk}; mount -o X-mount.mkdir {disk} /data/docker")
    extract(lab, "alice", archive)
    assert "restored, and isolated" in succeed(lab, "alice", "restore", DIRECTORY, "--yes")
    banner = "head -n 1 </dev/tcp/127.0.0.1/143 | grep OK"
    wait_for("the banner", lambda: succeeds(lab, "alice", banner))
    with pytest.raises(TimeoutError):
        lab.connect(ALICE, 143, 3)


@pytest.mark.release
def test_restored_containers_send_their_queue_from_the_floating_address(lab, traffic):
    with contextlib.closing(ForeignServer(lab)) as relay:
        succeed(lab, "alice", "restore", "--pair-is-gone", "--yes")
        wait_for("the queued message", lambda: relay.subjects() == ["old"])
    traffic.require_all()
    assert source_of_outgoing_mail(lab, "alice") == ADDRESS
