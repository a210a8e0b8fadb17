# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` moves a whole site with Postfix and Dovecot to a machine that starts empty."""

from __future__ import annotations

import pytest

from bare_machines import ADDRESS, letter_arrives, set_up_unattended
from mailserver.sites import FOR_TOWN, INSTALL, PASSWORD, TOWN
from waiting import wait_for
from whole_sites import (check, power_cut, sh, site, subjects, succeeds, switchover, wait_for_pair,
                         words)

ANNA, ZOE = "anna@town.example", "zoe@town.example"

IN_USE = f"""
for user in {ANNA} {ZOE}; do printf 'Subject: old\\n\\nx\\n' | doveadm save -u $user; done
doveadm acl set -u {ANNA} INBOX user=bert@town.example read lookup
echo 'keep;' | doveadm sieve put -a -u {ANNA} mine
printf 'Subject: waiting\\n\\nx\\n' | sendmail far@elsewhere.example
echo 'down.example smtp:[127.0.0.1]:9' >/etc/postfix/routes
postconf -e transport_maps=texthash:/etc/postfix/routes; systemctl restart postfix@-
printf 'Subject: deferred\\n\\nx\\n' | sendmail far@down.example
"""

# The id that Dovecot has on alice belongs to another account on bob.
TAKEN_ID = "useradd --system --uid {} --user-group printer"

WAITING = "postqueue -c /etc/postfix-out -j | grep -c far@elsewhere.example"
DEFERRED = "postqueue -j | grep -c 'deferred.*far@down.example'"
SRS = "postmap -q a@far.example tcp:127.0.0.1:10001"


@pytest.fixture(scope="module")
def lab(image):
    with site("t", FOR_TOWN, TOWN + IN_USE) as made:
        wait_for("the queued message", lambda: succeeds(made, "alice", WAITING))
        wait_for("the deferred message", lambda: succeeds(made, "alice", DEFERRED))
        sh(made, "bob", TAKEN_ID.format(sh(made, "alice", "id -u dovecot")))
        for node in made.plan.nodes:
            sh(made, node, f"echo 'address add {made.plan.address(node)}/24 dev eth0' >/etc/cards")
        yield made


def arrives(lab, subject, address=ADDRESS):
    letter_arrives(lab, subject, ANNA, ANNA, PASSWORD, address)


def refused(lab, *answers):
    """Return what a setup says that must fail and leave the single server as it was."""
    before = sh(lab, "alice", "cat /etc/postfix/*.cf /etc/redis/redis.conf | sha256sum")
    done = set_up_unattended(lab, *answers)
    assert done.returncode == 1
    assert subjects(lab, ANNA, lab.plan.address("alice")) == ["old"]
    assert sh(lab, "alice", WAITING) == "1"
    assert sh(lab, "alice", "cat /etc/postfix/*.cf /etc/redis/redis.conf | sha256sum") == before
    for node in lab.plan.nodes:
        assert not sh(lab, node, f"ip -o address show to {ADDRESS}; findmnt -S /dev/san-mail || :")
    return words(done)


@pytest.mark.matrix
def test_a_dry_run_shows_the_steps_and_changes_nothing(lab):
    state = "cat /etc/passwd /var/lib/dpkg/status | sha256sum; ls /etc/corosync /etc/mailha/* || :"
    before = [sh(lab, node, state) for node in lab.plan.nodes]
    refused(lab, "cluster: no")
    sh(lab, "alice", "rm /etc/mailha/bmc-password")
    sh(lab, "bob", "rm /etc/mailha/bmc-password")
    said = sh(lab, "alice", "mailha setup --answers /root/answers --dry-run")
    assert "[open] bob: install the packages" in said and "[open] bob: rehearse" in said
    assert [sh(lab, node, state) for node in lab.plan.nodes] == before


@pytest.mark.matrix
def test_the_mail_server_cannot_belong_to_the_machine(lab):
    assert "it is the mail server" in refused(lab, "machine: dovecot")


@pytest.mark.matrix
def test_a_listener_on_the_address_of_one_node_is_refused_before_any_change(lab):
    own = lab.plan.address("alice")
    sh(lab, "alice", f"postconf -e inet_interfaces=127.0.0.1,{own}; systemctl restart postfix@-")
    said = refused(lab)
    sh(lab, "alice", "postconf -e inet_interfaces=all; systemctl restart postfix@-")
    assert f"listens on {own}:25" in said and "/etc/postfix/main.cf" in said
    assert not succeeds(lab, "bob", "id vmail")


@pytest.mark.matrix
def test_a_missing_resource_agent_is_refused_before_any_change(lab):
    agent = "/usr/lib/ocf/resource.d/heartbeat/Filesystem"
    sh(lab, "bob", f"mv {agent} /root")
    said = refused(lab)
    sh(lab, "bob", f"mv /root/Filesystem {agent}")
    assert f"{agent} does not exist on bob" in said and not succeeds(lab, "bob", "id vmail")


@pytest.mark.matrix
def test_a_version_that_the_standby_cannot_get_is_refused_before_any_change(lab):
    sh(lab, "alice", "sed -i '/^Package: opendkim$/,/^Version/ s/^Version: .*/&+own/' "
       "/var/lib/dpkg/status")
    said = refused(lab)
    sh(lab, "alice", "sed -i 's/+own$//' /var/lib/dpkg/status")
    assert "opendkim" in said and not succeeds(lab, "bob", "id vmail")


@pytest.mark.matrix
def test_a_closed_firewall_of_the_standby_ends_with_the_single_server(lab):
    sh(lab, "bob", f"{INSTALL} nftables")
    sh(lab, "bob", "nft add table inet own; "
       "nft add chain inet own in '{ type filter hook input priority 0; }'; "
       "nft add rule inet own in iifname != lo tcp dport 993 drop")
    said = refused(lab)
    sh(lab, "bob", "nft delete table inet own")
    assert f"alice cannot reach port 993 of {ADDRESS} on bob" in said
    assert "The single server runs on alice as before" in said


@pytest.mark.matrix
def test_a_filter_that_does_not_start_on_the_standby_ends_with_the_single_server(lab):
    drop_in = "/run/systemd/system/postsrsd.service.d"
    sh(lab, "bob", f"mkdir -p {drop_in}; printf '[Service]\\nExecStartPre=/bin/false\\n' "
       f">{drop_in}/broken.conf")
    said = refused(lab)
    sh(lab, "bob", f"rm -r {drop_in}")
    assert "postsrsd.service does not listen on port 10001 on bob" in said


@pytest.mark.matrix
def test_mail_that_would_stay_behind_ends_with_the_single_server(lab):
    """Logs do not move, and this user has his mail among them."""
    sh(lab, "alice", "install -d -o vmail /var/log/odd; "
       "echo 'odd@town.example:{PLAIN}x:5000:5000::/var/log/odd/odd::' >>/etc/dovecot/users; "
       "doveadm reload; until echo x | doveadm save -u odd@town.example; do :; done")
    said = refused(lab)
    sh(lab, "alice", "sed -i '/^odd@/d' /etc/dovecot/users")
    assert "odd@town.example has 1 messages on alice and 0 on bob" in said


def test_the_whole_site_moves_and_the_rehearsal_leaves_no_trace(lab):
    done = set_up_unattended(lab)
    assert done.returncode == 0 and "Dovecot runs in the cluster, on alice" in words(done)
    assert words(done).count(f"a test message for {ANNA} is stored in the mailbox") == 2
    assert subjects(lab, ANNA) == ["old"] and sh(lab, "alice", WAITING) == "1"
    log = sh(lab, "alice", "journalctl --quiet --identifier=postfix/master")
    assert "daemon started" in log and "reload" not in log, "a reload delivers messages twice"
    assert check(lab, "alice").returncode == 0
    assert sh(lab, "bob", "ss -Hltn | grep -v ':22 ' || :") == ""


def test_the_standby_does_not_get_the_address_of_the_other_node_by_a_script(lab):
    sh(lab, "alice", "mailha sync push")
    assert lab.plan.address("bob") in sh(lab, "bob", "cat /etc/cards")


def test_a_dead_service_is_restarted_alone(lab):
    mail = "systemctl show --property=MainPID --value dovecot postfix@-"
    before = sh(lab, "alice", mail)
    for unit in ("redis-server", "notices"):
        dead = sh(lab, "alice", f"systemctl show --property=MainPID --value {unit}")
        sh(lab, "alice", f"kill -9 {dead}")
        wait_for(unit, lambda: sh(lab, "alice", f"systemctl show --property=MainPID --value {unit}")
                 not in ("0", dead))
    assert sh(lab, "alice", mail) == before


def test_outgoing_mail_was_refused_by_the_second_instance(lab):
    sh(lab, "alice", "echo x | sendmail new@abroad.example")
    wait_for("the message", lambda: succeeds(
        lab, "alice", "postqueue -c /etc/postfix-out -j | grep -c new@abroad.example"))
    assert ADDRESS in sh(lab, "alice", "postconf -c /etc/postfix-out -P")


def test_a_dead_filter_was_no_danger(lab):
    assert "Mail is accepted, and bob can take over" in sh(lab, "alice", "mailha status --probe")
    sh(lab, "alice", "systemctl stop opendkim; for run in 1 2; do mailha watch; done")
    said = lab.execute("bob", ["mailha"], timeout=60, check=False)
    sh(lab, "alice", "systemctl start opendkim; mailha watch")
    assert said.returncode == 4 and "answers '451 4.7.1 Service unavailable" in words(said)
    assert "on alice: systemctl restart opendkim.service" in said.stdout


def test_all_of_the_site_is_on_the_other_node_after_a_power_cut(lab):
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


@pytest.mark.matrix
def test_jobs_run_on_the_active_node_alone(lab):
    wait_for_pair(lab)
    wait_for("the job", lambda: succeeds(lab, "bob", "grep bob /var/lib/notices/job"))
    sh(lab, "alice", "systemctl start cron redis-server notices")
    assert not succeeds(lab, "alice", "systemctl is-active cron redis-server notices")


@pytest.mark.matrix
def test_a_service_that_stays_down_is_reported_and_the_mail_moves_without_it(lab):
    sh(lab, "bob", "chmod 644 /opt/notices/run; systemctl kill notices")
    wait_for("the finding", lambda: "notices.service" in check(lab, "bob").stdout)
    switchover(lab, "dovecot", "alice")
    arrives(lab, "without")
    sh(lab, "alice", "chmod 755 /opt/notices/run")
    wait_for("the service", lambda: succeeds(lab, "alice", "curl -s localhost:8080"))


@pytest.mark.matrix
def test_a_new_service_is_a_finding_and_setup_takes_it_in_while_the_mail_runs(lab):
    sh(lab, "alice", f"{INSTALL} memcached; mkdir /var/lib/counter; "
       "echo 7 >/var/lib/counter/value; "
       "printf '[Service]\\nWorkingDirectory=/var/lib/counter\\nExecStart=python3 -m http.server "
       "8081\\n[Install]\\nWantedBy=multi-user.target\\n' >/etc/systemd/system/counter.service; "
       "systemctl enable --now counter")
    said = check(lab, "bob")
    assert said.returncode == 1 and "[site-service]" in said.stdout and "[site-data]" in said.stdout
    assert "memcached.service" in said.stdout and "/var/lib/counter" in said.stdout
    mail = "systemctl show --property=MainPID --value dovecot postfix@- redis-server"
    before = sh(lab, "alice", mail)
    assert set_up_unattended(lab).returncode == 0
    assert sh(lab, "alice", mail) == before
    wait_for("a clean check", lambda: check(lab, "alice").returncode == 0)
    switchover(lab, "dovecot", "bob")
    assert sh(lab, "bob", "curl -s localhost:8081/value; systemctl is-active memcached"
              ) == "7\nactive"


@pytest.mark.matrix
def test_a_shutdown_of_the_active_node_is_a_switchover(lab):
    """systemd holds each stop back until Pacemaker has ended, which waits for these stops."""
    lab.shutdown("bob", timeout=80)
    arrives(lab, "last")
    assert "bob" not in sh(lab, "alice", "stonith_admin --history '*' | grep -v 'reboot alice' "
                           "| grep 'rebooted bob\\|reboot of bob' || :")
