# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a site with Postfix and Dovecot through every task, from setup to its undo."""

from __future__ import annotations

import json
import os
import re

import pytest

import runbooks
from alert_relay import AlertRelay
from bare_machines import (ADDRESS, answer, drill, install_again, prompts, set_up_unattended,
                           wait_for_end_of_fencing)
from failing_starts import advised, failing_start
from journeys import back_up, healthy, messages_to, succeed, switch_over
from mailserver.outages import down
from mailserver.sites import FOR_TOWN, INSTALL, PASSWORD, POSTFIX_UNIT, TOWN
from mirrored import active, other, replace, task
from newer_packages import add_repository, packages, postinst, publish, require_finished, starts
from waiting import wait_for
from whole_sites import check, sh, site, subjects, succeeds, wait_for_pair, wait_for_site, words

ANNA, BERT, PROBE = "anna@town.example", "bert@town.example", "user1@town.example"
ADMIN = "admin@elsewhere.example"

MAIL = f"systemctl show --property=MainPID --value dovecot {POSTFIX_UNIT}"
BOOT = "systemctl show --property=UserspaceTimestamp"
CONSTRAINTS = "cibadmin --query --scope constraints"

MOUNT_POINT = "/var/lib/mailha-disk"

TO_XFS = """crm_resource -r dovecot --meta -p target-role -v Stopped; crm_resource --wait
mount /dev/san-mail /mnt; cp -a /mnt /root/disk; umount /mnt
mkfs.xfs -q -f /dev/san-mail
mount /dev/san-mail /mnt; cp -a /root/disk/. /mnt; umount /mnt
crm_resource -r dovecot_disk -p fstype -v xfs
crm_resource -r dovecot --meta -d target-role; crm_resource --wait"""
"""The nodes may lack the capability that ext4 needs to grow online; test_journey_drbd has ext4."""


@pytest.fixture(scope="module")
def lab(image):
    with site("jd", FOR_TOWN, TOWN, mebibytes=320) as lab:
        yield lab


@pytest.fixture(scope="module")
def alert_relay(lab):
    with AlertRelay(lab) as server:
        yield server


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, ANNA, ANNA, PASSWORD) as sent:
        yield sent


@pytest.fixture
def node(lab, traffic):
    """The active node of a healthy pair that receives messages.

    Most stages end with a task, which has just compared the nodes. That takes seconds of CPU time.
    """
    wait_for_pair(lab)
    status = task(lab, "alice", "status")
    if status.returncode == 0 and re.match(r"Mail flows, and \w+ can take over", status.stdout):
        return active(lab)
    return healthy(lab)


@pytest.fixture
def relay(lab, node, alert_relay):
    """The relay, without the alerts and the all-clear that earlier stages have caused."""
    run_timer(lab)
    alert_relay.messages.clear()
    return alert_relay


@pytest.fixture(scope="module")
def repository(lab):
    wait_for_pair(lab)
    add_repository(lab)


def run_timer(lab):
    for name in lab.plan.nodes:
        sh(lab, name, "systemctl start mailha-watch.service")


def mebibytes(lab, node):
    return int(sh(lab, node, f"df -m --output=size {MOUNT_POINT}").split()[-1])


@pytest.mark.release
def test_site_with_ipv6_and_a_firewall_is_asked_at_most_fourteen_questions(lab):
    """The plan is the last question: see test_journey_cyrus, which also agrees to it."""
    forget = "rm /var/lib/mailha/setup/answers"
    for number, name in enumerate(lab.plan.nodes, 1):
        sh(lab, name, f"ip address add 2001:db8:12::{number}/64 dev eth0 nodad")
    sh(lab, "alice", f"{forget}; {INSTALL} nftables; nft add table inet counted; "
       "nft add chain inet counted in '{ type filter hook input priority 0; }'; "
       "nft add rule inet counted in iifname != lo tcp dport 993 drop")
    result = answer(lab, ["floating address", f"{ADDRESS} 2001:db8:12::100"],
                    ["email address for alerts", ADMIN], ["carry out this plan", "n"])
    sh(lab, "alice", f"{forget}; nft delete table inet counted; "
       "dpkg --purge nftables libnftables1 libnftnl11")
    for name in lab.plan.nodes:
        sh(lab, name, "ip address flush to 2001:db8:12::/64; rm -f /etc/mailha/bmc-password")
    asked = [*prompts(result), "the name of a disk that is too large to be read, or not empty"]
    assert len(set(asked)) == len(asked) <= 14, asked
    for subject in ("the other machine", "IPv6", "ports closed", "password", "this plan"):
        assert subject in " ".join(asked)
    assert result.returncode == 1 and not succeeds(lab, "bob", "id vmail")


def test_setup_creates_a_pair_with_alerts_and_a_test_mailbox(lab, alert_relay):
    result = set_up_unattended(lab, f"alert-to: {ADMIN}", f"alert-relay: {alert_relay.address}",
                               f"test-mailbox: {PROBE}", f"test-password: {PASSWORD}")
    assert result.returncode == 0 and "Dovecot is running in the cluster, on alice" in words(result)


def test_standby_reports_the_state_of_the_pair(lab, node):
    standby = other(lab, node)
    assert f"Mail flows, and {standby} can take over" in succeed(lab, standby, "status")
    assert json.loads(task(lab, standby, "status", "--json").stdout)["flow"]["state"] == "ok"
    assert check(lab, standby).returncode == 0
    assert [task(lab, name, "here").returncode for name in (node, standby)] == [0, 1]
    assert "dovecot.service dovecot_imapd" in succeed(lab, standby, "guards", "show")
    assert succeed(lab, standby, "guards", "repair").startswith("No ordering cycle")
    assert succeed(lab, standby, "complete", "--", "switchover", "") == "alice bob"
    assert "This pair has no spare" in succeed(lab, standby, "spare")


def test_prove_finds_only_the_pulled_plug(lab, node):
    result = task(lab, node, "prove")
    assert result.returncode == 1 and "[unfenced]" in result.stdout
    assert "never active on two nodes" in succeed(lab, node, "prove", "--bmc-power", "own")


def test_alerts_report_an_outage_and_its_end(lab, node, relay):
    succeed(lab, node, "alert", "test")
    assert {message["From"].addresses[0].display_name for message in relay.messages} \
        == {"mailha on alice", "mailha on bob"}
    relay.messages.clear()
    fault, repair = down("opendkim")
    sh(lab, node, f"{fault}\ninstall -o mail -m 600 /dev/null /var/log/by-timer.log")
    wait_for("the alert", lambda: run_timer(lab) or relay.messages)
    assert "451 4.7.1" in relay.subjects()[0]
    assert task(lab, other(lab, node), "status").returncode == 4
    sh(lab, node, repair)
    wait_for("the all-clear", lambda: run_timer(lab) or "all clear" in relay.subjects()[-1])
    assert sh(lab, other(lab, node), "stat -c %U /var/log/by-timer.log") == "mail"


def test_sync_keeps_a_file_that_it_overwrites_on_the_standby(lab, node):
    standby, file = other(lab, node), "/etc/postfix/mailboxes"
    succeed(lab, node, "sync", "pause", "--reason", "an experiment")
    assert "an experiment" in words(task(lab, node, "sync", "status"))
    sh(lab, standby, f"echo 'carl@town.example x' >>{file}")
    assert file in task(lab, node, "sync", "diff").stdout
    succeed(lab, node, "sync", "resume")
    succeed(lab, node, "sync", "push")
    assert "carl@" not in sh(lab, standby, f"cat {file}")
    assert file in succeed(lab, standby, "sync", "kept", "--open")
    succeed(lab, node, "sync", "restore", file, "--on", standby)
    succeed(lab, node, "sync", "push")
    assert "carl@" in sh(lab, standby, f"cat {file}")
    succeed(lab, standby, "sync", "kept", "--all-seen")
    succeed(lab, node, "sync", "push")      # the active node learns of it at its next comparison
    assert file not in succeed(lab, node, "sync", "diff")
    wait_for("the end of the pause", lambda: task(lab, node, "sync", "status").returncode == 0)
    assert re.search(r"\d", succeed(lab, standby, "sync", "accept-generation"))


@pytest.mark.weekly
def test_dry_run_and_answer_no_change_nothing(lab, node):
    assert "[open]" in task(lab, node, "switchover", "--dry-run").stdout
    assert task(lab, node, "switchover", answer="n\n").returncode == 1
    assert "--yes" in task(lab, node, "maintenance", "on").stderr
    assert task(lab, node, "switchover", node, "--yes").returncode == 0 and active(lab) == node


@pytest.mark.weekly
def test_mail_returns_after_a_start_that_bars_all_nodes(lab, node, traffic):
    """IPaddr2 exits with 6 if its interface was renamed. The next stage shows the remedy works."""
    standby = other(lab, node)
    with failing_start(lab, standby, "heartbeat/IPaddr2", 6):
        result = task(lab, node, "switchover", "--yes")
    assert result.returncode == 1 and active(lab) == node
    assert f"on {standby}: out of order; they are running on {node} again" in words(result)
    traffic.flows("on the old node")
    assert "cli-" not in sh(lab, node, CONSTRAINTS)
    assert task(lab, node, "status").returncode == 1
    sh(lab, node, *advised(result))


@pytest.mark.release
def test_switchover_from_the_standby_syncs_and_leaves_no_constraint(lab, node, traffic):
    before = sh(lab, node, CONSTRAINTS)
    sh(lab, node, f"echo {node} >/etc/dovecot/just-written")
    sh(lab, node, "install -o mail -m 600 /etc/hostname /var/log/lda.log")
    switch_over(lab, traffic, other(lab, node))
    assert sh(lab, node, CONSTRAINTS) == before
    assert sh(lab, other(lab, node), "cat /etc/dovecot/just-written") == node
    assert sh(lab, other(lab, node), "stat -c '%U %a %s' /var/log/lda.log") == "mail 600 0"


def test_maintenance_survives_reboot_and_refuses_last_node(lab, node, traffic):
    survivor = other(lab, node)
    output = runbooks.run(lab, node, "maintenance.on", "mailha-dovecot", on="on --yes")
    assert active(lab) == survivor and "no failover is possible" in output
    for command in (["maintenance", "on"], ["switchover"]):
        refused = task(lab, survivor, *command, "--yes")
        assert refused.returncode == 1 and f"mailha maintenance off {node}" in refused.stderr
    lab.shutdown(node)
    assert "is not online yet" in task(lab, survivor, "maintenance", "off", "--yes").stderr
    lab.poweron(node)
    wait_for_pair(lab)
    runbooks.run(lab, survivor, "maintenance.off", "mailha-dovecot", off="off --yes")
    assert active(lab) == survivor and not succeeds(lab, survivor, "crm_mon -1 | grep standby")


@pytest.mark.weekly
def test_backup_contains_mail_and_dumps(lab, node, traffic):
    before = sh(lab, node, MAIL)
    names = back_up(lab, node)
    assert re.search(r"var/vmail/anna/Maildir/(cur|new)/\d", names)
    assert "dumps/redis-server.rdb" in names and "etc/dovecot/users" in names
    assert sh(lab, node, MAIL) == before
    # The program names no target, so only its open file shows it. It fails after the warning.
    output = sh(lab, node, """mailha backup -- timeout 120 sh -c '
        exec 9>/var/vmail/copy; head -c 2M /dev/zero >&9
        until grep -q "mail disk" /run/backup.out; do sleep 0.1; done; exit 7
        ' >/run/backup.out 2>&1 || cat /run/backup.out; rm /var/vmail/copy""")
    assert "the target /var/vmail/copy is on the mail disk" in output
    status = task(lab, other(lab, node), "status")
    assert status.returncode == 1 and "[backup-failed]" in status.stdout
    assert "exited with code 7; the last success was" in words(status)
    succeed(lab, node, "switchover", "--dry-run")
    stopped = succeed(lab, node, "backup", "--stop", "--", "sh", "-c", "! pgrep -x dovecot")
    assert "can take over" in stopped and active(lab) == node
    assert re.search(r"ok +Last backup +\d", stopped)
    traffic.flows("after the backup")


@pytest.mark.weekly
def test_new_service_is_reported_and_added_without_restart(lab, node, traffic):
    standby = other(lab, node)
    sh(lab, node, f"{INSTALL} memcached; mkdir /var/lib/counter; "
       "echo 7 >/var/lib/counter/value; "
       "printf '[Service]\\nWorkingDirectory=/var/lib/counter\\nExecStart=python3 -m http.server "
       "8081\\n[Install]\\nWantedBy=multi-user.target\\n' >/etc/systemd/system/counter.service; "
       "systemctl enable --now counter")
    result = check(lab, standby)
    assert result.returncode == 1 and "[site-service]" in result.stdout \
        and "[site-data]" in result.stdout
    assert "memcached.service" in result.stdout and "/var/lib/counter" in result.stdout
    before = sh(lab, node, f"{MAIL} redis-server")
    assert set_up_unattended(lab).returncode == 0
    assert sh(lab, node, f"{MAIL} redis-server") == before
    wait_for("a clean check", lambda: check(lab, node).returncode == 0)
    switch_over(lab, traffic, node)
    assert sh(lab, standby, "curl -s localhost:8081/value; systemctl is-active memcached"
              ) == "7\nactive"


@pytest.mark.release
def test_drill_loses_no_message_and_why_explains_it(lab, node):
    standby = other(lab, node)
    assert f" s  {node} fenced\n" in drill(lab, BERT, PASSWORD, node=standby)
    assert active(lab) == standby
    wait_for_pair(lab)
    explanation = succeed(lab, standby, "why")
    assert node in explanation and "fenc" in explanation


@pytest.mark.release
def test_takeover_is_refused_while_other_node_responds(lab, node):
    standby = other(lab, node)
    assert "is online" in task(lab, standby, "takeover", "--yes").stderr
    sh(lab, standby, "systemctl stop pacemaker corosync")
    result = task(lab, node, "takeover", "--yes", answer=f"{standby}\n")
    sh(lab, standby, "systemctl start corosync pacemaker")
    assert result.returncode == 1 and f"{standby} may still be running" in result.stderr
    healthy(lab)


def test_takeover_after_pulled_plug_needs_typed_name(lab, node, traffic):
    survivor = other(lab, node)
    lab.pull_plug(node)
    wait_for("the finding", lambda: "mailha takeover" in task(lab, survivor, "status").stdout)
    refused = task(lab, survivor, "takeover", "--yes", answer="yes\n")
    assert refused.returncode == 1 and "unplugged all power cables" in words(refused) \
        and not active(lab)
    assert task(lab, survivor, "takeover", "--yes", answer=f"{node}\n").returncode == 0
    traffic.flows("after the takeover")
    wait_for_end_of_fencing(lab, node)
    lab.plug_in(node)
    lab.poweron(node)


@pytest.mark.release
def test_new_machine_takes_over_and_old_keys_are_refused(lab, node, traffic):
    succeed(lab, node, "switchover", "alice", "--yes")
    old = {path: sh(lab, "bob", f"cat {path}") + end for path, end in (
        ("/etc/corosync/authkey", ""), ("/etc/mailha/sync/key", "\n"))}
    before = sh(lab, "alice", f"{MAIL}; {BOOT}")
    lab.pull_plug("bob")
    assert "cannot connect to the SSH server" in wait_for("the loss", lambda: (
        error := task(lab, "alice", "replace", "bob", "--yes").stderr) and "is online" not in error
        and error)
    install_again(lab, "bob")
    sh(lab, "bob", f"useradd --system --uid {sh(lab, 'alice', 'id -u dovecot')} printer")
    assert "not on the new machine" in task(lab, "bob", "replace", "bob").stderr

    wrong = replace(lab, "alice", "bob", "--bmc", lab.plan.bmc_address("alice"))
    assert wrong.returncode == 1 and "powers off alice, not bob" in wrong.stderr
    planned = replace(lab, "alice", "bob", "--dry-run")
    assert "[open] bob: install the same package" in planned.stdout
    assert not succeeds(lab, "bob", "id vmail")

    result = replace(lab, "alice", "bob", answer="bob\n")
    assert result.returncode == 0 and "Mail flows, and bob can take over" in result.stdout
    assert sh(lab, "alice", f"{MAIL}; {BOOT}") == before
    wait_for("a clean check", lambda: check(lab, "alice").returncode == 0)
    assert not succeeds(lab, "bob", "grep mailha-setup /root/.ssh/authorized_keys")

    sh(lab, "bob", f"echo x | sendmail -f root {BERT}")
    wait_for("the standby's local mail", lambda: succeeds(
        lab, "alice", f"doveadm search -u {BERT} all | grep ."))

    lab.copy_in("bob", "/root/old", old["/etc/mailha/sync/key"].encode(), 0o600)
    assert "Permission denied" in sh(lab, "bob", "ssh -i /root/old -o BatchMode=yes -o "
                                     "StrictHostKeyChecking=no alice true 2>&1 || :")
    sh(lab, "bob", "systemctl stop pacemaker corosync; mv /etc/corosync/authkey /root")
    lab.copy_in("bob", "/etc/corosync/authkey", old["/etc/corosync/authkey"].encode(), 0o400)
    since = sh(lab, "alice", "date +@%s")
    sh(lab, "bob", "systemctl start corosync")
    wait_for("the refusal", lambda: succeeds(
        lab, "alice", f"journalctl -u corosync --since {since} | grep -c 'Digest does not match'"))
    assert "bob" not in sh(lab, "alice", "corosync-quorumtool -l || :")
    sh(lab, "bob", "systemctl stop corosync; mv /root/authkey /etc/corosync; "
       "systemctl start corosync pacemaker")
    wait_for("a clean check", lambda: check(lab, "alice").returncode == 0)

    traffic.cut_power(lab, "alice")
    wait_for_site(lab, "bob")
    assert sh(lab, "bob", "curl -s localhost:8080") == "open today" and subjects(lab, BERT)


@pytest.mark.release
def test_shared_disk_grows_when_both_nodes_see_new_size(lab, node, traffic):
    for name in lab.plan.nodes:
        sh(lab, name, f"{INSTALL} xfsprogs")
    sh(lab, node, TO_XFS)
    node = healthy(lab)
    standby, before = other(lab, node), mebibytes(lab, node)
    refused = task(lab, node, "grow", "--yes")
    assert refused.returncode == 1 and "the shared disk /dev/san-mail (320 MiB)" in words(refused)

    os.truncate(lab.places.disk_image("mail"), 480 << 20)
    sh(lab, node, "losetup --set-capacity /dev/san-mail")
    refused = task(lab, node, "grow", "--yes")
    assert refused.returncode == 1 and f"on {standby}, enlarge" in words(refused)
    assert f"on {node}" not in words(refused)

    sh(lab, standby, "losetup --set-capacity /dev/san-mail")
    assert "without a size" in task(lab, standby, "grow", "+50M", "--yes").stderr
    assert "from 320 MiB to 480 MiB" in task(lab, standby, "grow", "--dry-run").stdout
    assert mebibytes(lab, node) == before
    succeed(lab, standby, "grow", "/var/vmail", "--yes")
    assert mebibytes(lab, node) == before + 160

    switch_over(lab, traffic, standby)
    assert mebibytes(lab, standby) == before + 160


@pytest.mark.weekly
def test_update_finishes_a_package_whose_script_needs_the_mail_server(lab, node, repository):
    started = starts(lab)
    publish(lab, "ssl-cert", script=postinst("doveadm reload"))
    assert "so it runs again when" in succeed(lab, node, "update", "--yes")
    assert active(lab) == other(lab, node) and starts(lab) == started + 1
    assert packages(lab, "alice") == packages(lab, "bob")


@pytest.mark.release
def test_approved_release_is_installed_with_switchover(lab, node, repository):
    standby = other(lab, node)
    # The agent gets the version from `dovecot --version`.
    lab.copy_in(node, "/usr/local/sbin/dovecot", b"""#!/bin/sh
[ "$1" = --version ] || exec /usr/sbin/dovecot "$@"
dpkg-query -W -f '${source:Upstream-Version}' dovecot-core
""", 0o755)
    sh(lab, node, "mailha sync push")
    publish(lab, "dovecot-core", version="1:9.1.0-1")
    sh(lab, standby, "apt-get update; DEBIAN_FRONTEND=noninteractive apt-get -y "
       "-o Dpkg::Options::=--force-confold upgrade")
    assert "mailha accept-version dovecot_imapd" in words(task(lab, node, "update", "--yes"))
    sh(lab, standby, "mailha accept-version dovecot_imapd")
    result = task(lab, node, "update", "--yes")
    assert result.returncode == 0 and "degraded" not in result.stdout and active(lab) == standby
    assert "9.1.0" in sh(lab, standby, "cat /var/lib/mailha-disk/.mailha-last-run")
    require_finished(lab)


def test_undo_leaves_one_server_that_needs_no_mailha(lab, node, traffic):
    assert "are running on this node" in task(lab, node, "removal").stderr
    assert f"Dovecot is running on {node} alone" in succeed(lab, node, "setup", "--undo", "--yes")
    sh(lab, node, f"dpkg --remove mailha; systemctl restart dovecot {POSTFIX_UNIT}")
    traffic.flows("without the cluster")


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()
