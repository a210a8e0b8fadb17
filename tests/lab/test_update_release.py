# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair goes from Debian 12 to 13 while mail arrives. Each test builds on those before it.

The upgrade needs two commands. Here it takes four, because the administrator makes two mistakes.
"""

import re
import textwrap
from contextlib import closing
from pathlib import Path

import pytest
from bare_machines import ADDRESS, set_up_unattended
from failover.mail import Smtp
from journeys import healthy, messages_to, succeed
from mailserver import next_release
from mailserver.sites import PASSWORD
from mirrored import active
from waiting import wait_for
from whole_sites import sh, site, succeeds, wait_for_pair, words

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

ANNA = "anna@club.example"
MANUAL = Path(__file__).parents[2] / "docs/next-debian.md"
HAS_NEW_SCHEMA = "mariadb roundcube -e 'SELECT * FROM responses'"


class ShortSessions:
    """An SMTP client that opens a session for each message.

    If smtpd accepts a client during "postfix reload", master still counts that smtpd as idle. It
    starts no other smtpd, so all further clients wait until that session ends.
    """

    def __init__(self, connect):
        self._connect = connect

    def sendmail(self, *message):
        with closing(Smtp(self._connect)) as session:
            session.sendmail(*message)

    def close(self):
        pass


@pytest.fixture(scope="module")
def lab(image):
    with site("ur", next_release.FOR_CLUB, next_release.CLUB, 1024, suite=next_release.OLD) as lab:
        mailbox = ["test-mailbox: probe@club.example", f"test-password: {PASSWORD}"]
        assert set_up_unattended(lab, *mailbox, "node-timeout: 20").returncode == 0
        next_release.provide_packages(lab)
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, ANNA, ANNA, PASSWORD, protocol=ShortSessions) as sent:
        yield sent


def upgrade(lab, node, code):
    command = ["mailha", "update", "--release", "--yes"]
    result = lab.execute(node, command, timeout=3600, check=False)
    print(result.stdout, result.stderr)
    assert result.returncode == code
    return words(result)


def status(lab, node):
    return " ".join(sh(lab, node, "mailha status || :; mailha check || :").split())


def wait_for_webmail(lab, node):
    login_page = f"curl -sf http://{ADDRESS}/roundcube/ | grep -c rcmloginuser"
    wait_for("Roundcube", lambda: succeeds(lab, node, login_page))


def test_first_command_upgrades_the_standby_and_stops(lab, traffic):
    assert healthy(lab) == "alice" and not succeeds(lab, "alice", HAS_NEW_SCHEMA)
    for node in lab.plan.nodes:
        sh(lab, node, next_release.NEW_SOURCES)
    output = upgrade(lab, "alice", 0)
    assert "On bob, Dovecot would not start" in output and "The way back ends" in output
    assert sh(lab, "bob", "cat /etc/debian_version").startswith("13.")
    assert not succeeds(lab, "bob", "systemctl is-active php8.4-fpm")
    report = status(lab, "alice")
    assert "[release-unfinished]" in report and "alice has an older Pacemaker" in report


def test_restarted_old_node_joins_again_as_the_manual_says(lab, traffic):
    sh(lab, "alice", "systemctl stop pacemaker")
    wait_for("bob as the DC", lambda: succeeds(lab, "bob", "crm_mon -1 | grep 'DC: bob'"))
    sh(lab, "alice", "systemctl start pacemaker")
    wait_for("the cause", lambda: "the other node has a newer one" in status(lab, "alice"))
    for node, command in re.findall(r"(?m)^    (alice|bob)# +(.*)", MANUAL.read_text()):
        sh(lab, node, command)
        if "# wait" in command:
            wait_for("the DC", lambda: succeeds(lab, "alice", "crm_mon -1 | grep 'DC: alice'"))
    wait_for_pair(lab)
    traffic.flows("on the old node")


def test_old_syntax_is_refused_before_the_switchover(lab, traffic):
    sh(lab, "bob", r"printf '[mysqld]\nno_such_setting = 1\n' >/etc/mysql/conf.d/old.cnf")
    output = upgrade(lab, "bob", 1)
    assert "nothing was changed: on bob, Dovecot would not start" in output
    assert "remove its setting no_such_setting" in output and active(lab) == "alice"
    sh(lab, "bob", "rm /etc/mysql/conf.d/old.cnf")


def test_failed_start_does_not_give_the_data_back_to_the_old_release(lab, traffic):
    sh(lab, "bob", next_release.NEW_DOVECOT)
    output = upgrade(lab, "bob", 1)
    assert "Dovecot rejects mail for" in output and "Mail is down" in output
    assert not succeeds(lab, "alice", "pgrep -x 'mariadbd|dovecot'")
    assert "soft_bounce = yes on bob" in status(lab, "bob")
    sh(lab, "alice", "grep -c roundcube-version /var/backups/mailha/before-release/mariadb.sql")


def test_last_command_leaves_a_green_pair(lab, traffic):
    sh(lab, "bob", next_release.KEEP_DOMAIN_IN_LMTP)
    upgrade(lab, "bob", 0)
    assert healthy(lab) == "bob" and succeeds(lab, "bob", HAS_NEW_SCHEMA)
    assert sh(lab, "bob", "cat /var/lib/mysql/mariadb_upgrade_info").startswith("11.")
    assert "version 11." in sh(lab, "bob", "cat /var/lib/mysql/.mailha-last-run")
    wait_for_webmail(lab, "bob")
    assert not succeeds(lab, "alice", "systemctl is-active php8.4-fpm")
    for node in lab.plan.nodes:
        assert sh(lab, node, "cat /etc/debian_version").startswith("13.")
        assert sh(lab, node, "postconf -h soft_bounce") == "no"
        assert "php8.2-fpm.service" not in sh(lab, node, "cat /etc/mailha/site.json")


def test_failover_works_on_the_new_release(lab, traffic):
    traffic.cut_power(lab, "bob")
    wait_for_webmail(lab, "alice")
    assert healthy(lab) == "alice"


def test_postgresql_is_converted_later_as_the_manual_says(lab, traffic):
    [command] = re.findall(r"(?ms)^    mailha run .*?^    END$", MANUAL.read_text())
    sh(lab, "alice", textwrap.dedent(command))
    succeed(lab, "alice", "setup", "--answers", "/root/answers")
    assert "postgresql@15-main" not in sh(lab, "bob", "cat /etc/mailha/site.json")
    succeed(lab, healthy(lab), "switchover", "--yes")
    assert sh(lab, "bob", "pg_lsclusters --no-header").startswith("17 main 5432 online")
    traffic.flows("with PostgreSQL 17")


def test_no_message_is_lost_or_rejected(traffic):
    traffic.require_all()
    assert traffic.rejections() == []
