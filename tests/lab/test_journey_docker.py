# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a mail server in Docker Compose. test_docker_tasks.py has the slower tasks."""

from __future__ import annotations

import pytest

from bare_machines import ADDRESS, log_in
from docker_site import (
    ANNA,
    compose_site,
    has_containers,
    messages_to_both_addresses,
    reply_to_relaying,
    set_up,
    source_of_outgoing_mail,
)
from journeys import healthy, succeed
from mail_programs import wait_until_listed
from mailserver.sites import PASSWORD
from mailserver.suites import CLUB, CLUB_DIRECTORY, IMAGE_FILE
from mirrored import task
from waiting import wait_for
from whole_sites import check, sh, succeeds, wait_for_site, words

pytestmark = pytest.mark.release

RELAY_DENIED = 454
LOCK = "/var/lib/docker/volumes/club_mail/_data/club.example/anna/Maildir/dovecot-uidlist.lock"


@pytest.fixture(scope="module")
def lab(image):
    with compose_site("jo", CLUB) as lab:
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to_both_addresses(lab) as sent:
        yield sent


def set_live_restore(lab, node, value):
    settings = f"""echo '{{"live-restore": {value}}}' >/etc/docker/daemon.json"""
    sh(lab, node, f"{settings}; systemctl reload docker")
    wait_for("the reload", lambda: f"Live Restore Enabled: {value}" in sh(lab, node, "docker info"))


@pytest.mark.weekly
def test_live_restore_is_refused_before_any_change(lab):
    set_live_restore(lab, "alice", "true")
    assert "remove 'live-restore' from /etc/docker/daemon.json" in set_up(lab)
    assert not succeeds(lab, "bob", "command -v dockerd")
    set_live_restore(lab, "alice", "false")


def test_setup_moves_docker_while_messages_arrive(lab, traffic):
    traffic.flows("before the setup")
    source_of_outgoing_mail(lab, "alice")  # leaves a message in the queue
    output = set_up(lab)
    assert "Docker is running in the cluster, on alice" in output
    assert "Redis in club-redis has no append-only file" in output
    for untrue in ("a message reached", "closes port", "setup resets"):
        assert untrue not in output
    assert not succeeds(lab, "alice", "journalctl -u docker | grep 'Cannot kill container'")
    assert "dora@" in sh(lab, "alice", "docker exec club-postfix postqueue -p")
    assert check(lab, healthy(lab)).returncode == 0


def test_standby_has_the_same_docker_and_cannot_start_it(lab):
    versions = "dockerd --version; docker --version; docker-compose version --short"
    assert sh(lab, "bob", versions) == sh(lab, "alice", versions)
    sh(lab, "bob", "systemctl start docker.socket docker")
    assert not succeeds(lab, "bob", "docker ps")


def test_power_cut_leaves_a_new_image_and_the_mailboxes_usable(lab, traffic):
    sh(lab, "alice", f"echo 2 >/new; tar -rf {IMAGE_FILE} /new; docker import {IMAGE_FILE} suite:2")
    waiting = lab.connect(ADDRESS, 143, 120)
    wait_until_listed(lab, "alice", waiting.getsockname()[1])
    lab.poweroff("alice")
    wait_for_site(lab, "bob")
    with waiting, pytest.raises(ConnectionResetError):
        waiting.makefile().read()
    traffic.flows("after the power cut")
    assert sh(lab, "bob", "docker run --rm --cap-drop ALL suite:2 cat /new") == "2"
    assert log_in(lab, ANNA, PASSWORD).select("INBOX")[0] == "OK"


@pytest.mark.weekly
def test_failed_update_script_keeps_the_monitors_paused_until_one_succeeds(lab, traffic):
    assert healthy(lab) == "bob" and not has_containers(lab, "alice")
    down = f"cd {CLUB_DIRECTORY}; docker-compose down; exit 7"
    result = task(lab, "bob", "run", "--", "sh", "-c", down)
    assert result.returncode == 7 and "club-dovecot" in result.stderr
    assert "[monitors-paused]" in words(task(lab, "bob", "status"))
    up = f"cd {CLUB_DIRECTORY}; sed -i s/suite:1/suite:2/ docker-compose.yml; docker-compose up -d"
    succeed(lab, "bob", "run", "--", "sh", "-ec", up)
    assert "[monitors-paused]" not in words(task(lab, "bob", "status"))
    traffic.flows("after the update")
    assert source_of_outgoing_mail(lab, "bob") == ADDRESS


@pytest.mark.weekly
def test_journal_does_not_store_the_arguments_of_a_script(lab):
    journal = sh(lab, "bob", "journalctl --sync; journalctl -t mailha-task -o verbose")
    assert "sh has exited with 7" in journal and "docker-compose down" not in journal


def test_ipv6_client_cannot_pass_through_dockers_proxy(lab):
    for number, node in enumerate(lab.plan.nodes, 1):
        sh(lab, node, f"ip address add 2001:db8::{number}/64 dev eth0 nodad")
    assert succeeds(lab, "alice", "</dev/tcp/2001:db8::2/22")
    assert succeeds(lab, "bob", "</dev/tcp/::1/25")
    assert not succeeds(lab, "alice", "</dev/tcp/2001:db8::2/25")
    assert reply_to_relaying(lab) == RELAY_DENIED


@pytest.mark.weekly
def test_stopped_container_is_named_and_restarted_alone(lab, traffic):
    node = healthy(lab)
    started = "docker inspect --format '{{.State.StartedAt}}' club-dovecot"
    before = sh(lab, node, started)
    sh(lab, node, "docker stop club-postfix; ! mailha status --probe")  # one failure is not final
    status = task(lab, node, "status", "--probe")
    assert status.returncode == 4 and "the container club-postfix is stopped" in words(status)
    traffic.flows("after the restart")
    assert sh(lab, node, started) == before


@pytest.mark.weekly
def test_all_containers_run_again_after_a_crash_of_docker(lab, traffic):
    pid = "docker inspect --format '{{.State.Pid}}' club-redis || echo 0"
    before = sh(lab, "bob", f"{pid}; pkill -KILL -x dockerd")
    wait_for("a new Redis", lambda: sh(lab, "bob", pid) not in (before, "0"))
    traffic.flows("after the crash")


def test_switchover_ends_containers_that_outlive_docker(lab, traffic):
    healthy(lab)
    boot = sh(lab, "bob", "systemctl show --property=UserspaceTimestamp")
    set_live_restore(lab, "bob", "true")
    assert "[site-docker]" in check(lab, "bob").stdout
    sh(lab, "bob", f"rm /etc/docker/daemon.json; printf 1:club >{LOCK}")
    succeed(lab, "alice", "switchover", "--yes", "--ignore", "site-docker")
    assert not has_containers(lab, "bob") and not succeeds(lab, "alice", f"grep :club {LOCK}")
    assert sh(lab, "bob", "systemctl show --property=UserspaceTimestamp") == boot
    traffic.flows("after the switchover")


@pytest.mark.weekly
def test_backup_needs_stopped_containers(lab, traffic):
    program = ["--", "sh", "-c", '! pgrep -x redis-server && find "$@" -name dump.rdb', "-"]
    refused = task(lab, "alice", "backup", *program)
    assert refused.returncode == 125 and "use --stop" in words(refused)
    assert "/root/redis/dump.rdb" in succeed(lab, "alice", "backup", "--stop", *program)
    traffic.flows("after the backup")


@pytest.mark.weekly
def test_undo_leaves_one_server_that_sends_from_the_same_address(lab, traffic):
    assert "Docker is running on alice alone" in succeed(lab, "alice", "setup", "--undo", "--yes")
    traffic.flows("without the cluster")
    assert source_of_outgoing_mail(lab, "alice") == ADDRESS


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()
