# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` moves a whole site with Postfix and Dovecot to a machine that starts empty."""

from __future__ import annotations

import time

import pytest

from bare_machines import ADDRESS, message_arrives, set_up_unattended
from journeys import healthy
from mailserver.sites import FOR_TOWN, INSTALL, PASSWORD, TOWN
from mirrored import active
from twonode.chassislog import IPMI
from waiting import wait_for
from whole_sites import (check, power_cut, sh, site, subjects, succeeds, switchover, wait_for_site,
                         words)

pytestmark = pytest.mark.release

ANNA, ZOE = "anna@town.example", "zoe@town.example"

IN_USE = f"""
for user in {ANNA} {ZOE}; do printf 'Subject: old\\n\\nx\\n' | doveadm save -u $user; done
doveadm acl set -u {ANNA} INBOX user=bert@town.example read lookup
echo 'keep;' | doveadm sieve put -a -u {ANNA} mine
echo 'down.example smtp:[127.0.0.1]:9' >/etc/postfix/routes
postconf -e transport_maps=texthash:/etc/postfix/routes; systemctl restart postfix@-
printf 'Subject: waiting\\n\\nx\\n' | sendmail far@elsewhere.example
printf 'Subject: deferred\\n\\nx\\n' | sendmail far@down.example
"""

# Dovecot's uid on alice belongs to another account on bob.
TAKEN_ID = "useradd --system --uid {} --user-group printer"

WAITING = "postqueue -c /etc/postfix-out -j | grep -c far@elsewhere.example"
DEFERRED = "postqueue -j | grep -c 'deferred.*far@down.example'"
SRS = "postmap -q a@far.example tcp:127.0.0.1:10001"


@pytest.fixture(scope="module")
def lab(image):
    with site("t", FOR_TOWN, TOWN + IN_USE) as lab:
        wait_for("the queued message", lambda: succeeds(lab, "alice", WAITING))
        wait_for("the deferred message", lambda: succeeds(lab, "alice", DEFERRED))
        sh(lab, "bob", TAKEN_ID.format(sh(lab, "alice", "id -u dovecot")))
        for node in lab.plan.nodes:
            sh(lab, node, f"echo 'address add {lab.plan.address(node)}/24 dev eth0' >/etc/cards")
        yield lab


@pytest.fixture(scope="module")
def pair(lab):
    """The site on bob, with alice back after its power cut."""
    assert healthy(lab) == "bob"


def arrives(lab, subject, address=ADDRESS):
    message_arrives(lab, subject, ANNA, ANNA, PASSWORD, address)


def refused(lab, *answers):
    """Run a setup that must fail and leave the single server unchanged; return its output."""
    before = sh(lab, "alice", "cat /etc/postfix/*.cf /etc/redis/redis.conf | sha256sum")
    result = set_up_unattended(lab, *answers)
    assert result.returncode == 1
    assert subjects(lab, ANNA, lab.plan.address("alice")) == ["old"]
    assert sh(lab, "alice", WAITING) == "1"
    assert sh(lab, "alice", "cat /etc/postfix/*.cf /etc/redis/redis.conf | sha256sum") == before
    for node in lab.plan.nodes:
        assert not sh(lab, node, f"ip -o address show to {ADDRESS}; findmnt -S /dev/san-mail || :")
    return words(result)


def test_dry_run_shows_steps_and_changes_nothing(lab):
    state = "cat /etc/passwd /var/lib/dpkg/status | sha256sum; ls /etc/corosync /etc/mailha/* || :"
    before = [sh(lab, node, state) for node in lab.plan.nodes]
    refused(lab, "cluster: no")
    sh(lab, "alice", "rm /etc/mailha/bmc-password")
    sh(lab, "bob", "rm /etc/mailha/bmc-password")
    output = sh(lab, "alice", "mailha setup --answers /root/answers --dry-run")
    assert "[open] bob: install the same package" in output and "[open] bob: rehearse" in output
    assert [sh(lab, node, state) for node in lab.plan.nodes] == before


def test_mail_server_cannot_be_excluded(lab):
    assert "it is the mail server" in refused(lab, "machine: dovecot")


def test_listener_on_node_address_is_refused(lab):
    node_address = lab.plan.address("alice")
    sh(lab, "alice",
       f"postconf -e inet_interfaces=127.0.0.1,{node_address}; systemctl restart postfix@-")
    output = refused(lab)
    sh(lab, "alice", "postconf -e inet_interfaces=all; systemctl restart postfix@-")
    assert f"listens on {node_address}:25" in output and "/etc/postfix/main.cf" in output
    assert not succeeds(lab, "bob", "id vmail")


def test_missing_resource_agent_is_refused(lab):
    agent = "/usr/lib/ocf/resource.d/heartbeat/Filesystem"
    sh(lab, "bob", f"mv {agent} /root")
    output = refused(lab)
    sh(lab, "bob", f"mv /root/Filesystem {agent}")
    assert f"{agent} does not exist on bob" in output and not succeeds(lab, "bob", "id vmail")


def test_version_unavailable_on_standby_is_refused(lab):
    sh(lab, "alice", "sed -i '/^Package: opendkim$/,/^Version/ s/^Version: .*/&+own/' "
       "/var/lib/dpkg/status")
    output = refused(lab)
    sh(lab, "alice", "sed -i 's/+own$//' /var/lib/dpkg/status")
    assert "opendkim" in output and not succeeds(lab, "bob", "id vmail")


def test_closed_firewall_on_standby_rolls_back(lab):
    sh(lab, "bob", f"{INSTALL} nftables")
    sh(lab, "bob", "nft add table inet own; "
       "nft add chain inet own in '{ type filter hook input priority 0; }'; "
       "nft add rule inet own in iifname != lo tcp dport 993 drop")
    output = refused(lab)
    sh(lab, "bob", "nft delete table inet own")
    assert f"alice cannot reach port 993 of {ADDRESS} on bob" in output
    assert "The single server is running on alice as before" in output


def test_filter_that_fails_on_standby_rolls_back(lab):
    drop_in = "/run/systemd/system/postsrsd.service.d"
    sh(lab, "bob", f"mkdir -p {drop_in}; printf '[Service]\\nExecStartPre=/bin/false\\n' "
       f">{drop_in}/broken.conf")
    output = refused(lab)
    sh(lab, "bob", f"rm -r {drop_in}")
    assert "postsrsd.service has failed on bob" in output


def test_mail_outside_the_moved_directories_rolls_back(lab):
    """Logs do not move, and the mail of this user is in /var/log."""
    sh(lab, "alice", "install -d -o vmail /var/log/odd; "
       "echo 'odd@town.example:{PLAIN}x:5000:5000::/var/log/odd/odd::' >>/etc/dovecot/users; "
       "doveadm reload; until echo x | doveadm save -u odd@town.example; do :; done")
    output = refused(lab)
    sh(lab, "alice", "sed -i '/^odd@/d' /etc/dovecot/users")
    assert "odd@town.example has 1 messages on alice and 0 on bob" in output


def test_whole_site_moves_and_rehearsal_leaves_no_trace(lab):
    since = sh(lab, "alice", "date +@%s.%6N")
    result = set_up_unattended(lab)
    assert result.returncode == 0 and "Dovecot is running in the cluster, on alice" in words(result)
    assert words(result).count(f"a test message for {ANNA} is stored in the mailbox") == 2
    assert subjects(lab, ANNA) == ["old"] and sh(lab, "alice", WAITING) == "1"
    log = sh(lab, "alice", f"journalctl --quiet --identifier=postfix/master --since {since}")
    assert "daemon started" in log and "reload" not in log, "a reload delivers messages twice"
    assert check(lab, "alice").returncode == 0
    assert sh(lab, "bob", "ss -Hltn | grep -v ':22 ' || :") == ""


def test_file_with_node_address_is_not_synced(lab):
    sh(lab, "alice", "mailha sync push")
    assert lab.plan.address("bob") in sh(lab, "bob", "cat /etc/cards")


def test_dead_service_is_restarted_alone(lab):
    mail = "systemctl show --property=MainPID --value dovecot postfix@-"
    before = sh(lab, "alice", mail)
    for unit in ("redis-server", "notices"):
        dead = sh(lab, "alice", f"systemctl show --property=MainPID --value {unit}")
        sh(lab, "alice", f"kill -9 {dead}")
        wait_for(unit, lambda: sh(lab, "alice", f"systemctl show --property=MainPID --value {unit}")
                 not in ("0", dead))
    assert sh(lab, "alice", mail) == before


def test_second_instance_accepts_outgoing_mail(lab):
    sh(lab, "alice", "echo x | sendmail new@abroad.example")
    wait_for("the message", lambda: succeeds(
        lab, "alice", "postqueue -c /etc/postfix-out -j | grep -c new@abroad.example"))
    assert ADDRESS in sh(lab, "alice", "postconf -c /etc/postfix-out -P")


def test_dead_filter_is_reported_as_outage(lab):
    assert "Mail is accepted, and bob can take over" in sh(lab, "alice", "mailha status --probe")
    sh(lab, "alice", "systemctl stop opendkim; for run in 1 2; do mailha watch; done")
    result = lab.execute("bob", ["mailha"], timeout=60, check=False)
    sh(lab, "alice", "systemctl start opendkim; mailha watch")
    assert result.returncode == 4 and "answers '451 4.7.1 Service unavailable" in words(result)
    assert "on alice: systemctl restart opendkim.service" in result.stdout


def test_whole_site_fails_over_after_power_cut(lab):
    sh(lab, "alice", "echo mbox >/var/mail/carl; touch /var/mail/carl.lock")
    sh(lab, "alice", "redis-cli set learnt yes; "
       f"echo 'new@town.example:{{PLAIN}}{PASSWORD}:5000:5000::/var/vmail/new::' "
       ">>/etc/dovecot/users; mailha sync push; sync")
    rewritten = sh(lab, "alice", SRS)
    power_cut(lab, "alice", "bob")
    arrives(lab, "after")
    assert subjects(lab, ANNA) == ["after", "old"] and subjects(lab, ZOE) == ["old"]
    assert subjects(lab, "new@town.example") == []
    assert "Authentication-Results" in sh(lab, "bob", f"doveadm fetch -u {ANNA} hdr subject after")
    assert sh(lab, "bob", f"doveadm sieve list -u {ANNA}") == "mine ACTIVE"
    assert "bert@town.example" in sh(lab, "bob", "cat /var/lib/dovecot/shared/list")
    assert sh(lab, "bob", "redis-cli get learnt") == "yes"
    assert sh(lab, "bob", "ls /var/mail/carl*") == "/var/mail/carl"
    assert sh(lab, "bob", "curl -s localhost:8080") == "open today"
    assert sh(lab, "bob", SRS) == rewritten and sh(lab, "bob", WAITING) == "1"
    wait_for("the deferred message", lambda: succeeds(lab, "bob", DEFERRED))
    sh(lab, "bob", "touch /run/logins/mux; ls /var/spool/postfix/var/run/logins/mux")


def test_jobs_run_only_on_active_node(lab, pair):
    wait_for("the job", lambda: succeeds(lab, "bob", "grep bob /var/lib/notices/job"))
    sh(lab, "alice", "systemctl start cron redis-server notices")
    assert not succeeds(lab, "alice", "systemctl is-active cron redis-server notices")


def test_broken_service_is_reported_and_allows_switchover(lab, pair):
    sh(lab, "bob", "chmod 644 /opt/notices/run; systemctl kill notices")
    wait_for("the finding", lambda: "notices.service" in check(lab, "bob").stdout)
    switchover(lab, "dovecot", "alice")
    arrives(lab, "without")
    sh(lab, "alice", "chmod 755 /opt/notices/run")
    wait_for("the service", lambda: succeeds(lab, "alice", "curl -s localhost:8080"))


def test_shutdown_of_active_node_is_a_switchover(lab, pair):
    """systemd delays each stop job until Pacemaker has exited, and Pacemaker waits for them."""
    assert active(lab) == "alice"
    begin = time.time()
    lab.shutdown("alice", timeout=80)
    wait_for_site(lab, "bob")
    arrives(lab, "last")
    assert (IPMI, "power off") not in [(entry.who, entry.what)
                                       for entry in lab.chassis_log("alice", begin)]
