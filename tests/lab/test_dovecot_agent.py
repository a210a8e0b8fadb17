# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:dovecot with a real Dovecot, and a Postfix that delivers to it."""

from __future__ import annotations

import re

import pytest
from conftest import SUITE, keep
from dovecot_node import CROWD, IDLE, OPEN, Node
from mailserver.dovecot import DIRECTORY, DOMAIN, FOR_POSTFIX, USERS
from waiting import wait_for

from mailha.products import programs

pytestmark = pytest.mark.each_debian


@pytest.fixture(scope="module")
def alice(image):
    """Return the node, which boots once for all tests."""
    node = Node(SUITE)
    with keep(node.lab):
        node.start()
        yield node
        node.close()


@pytest.fixture
def node(alice):
    """Return the node with Dovecot off."""
    yield alice
    alice.reset()


def test_mail_is_deferred_until_dovecot_has_users(node):
    """Dovecot itself starts without users, and Postfix would bounce every message."""
    node.sh(f"mv {USERS} /root/users; touch {USERS}")
    node.send("early")
    refused = node.call("start")
    assert refused.code == 5 and f"{USERS} has no users" in refused.reason, refused
    # Debian 13 sets this for LMTP: logins work, but mail for users with a domain is rejected.
    node.sh(f"mv /root/users {USERS}")
    node.configure("protocol lmtp {\n  auth_username_format = %s\n}" % (
        "%Ln" if "mail_location" in node.sh("doveconf -n") else "%{user | username | lower}"))
    refused = node.call("start")
    assert refused.code == 5 and "rejects mail for anna@example.com and boris" in refused.reason
    node.sh("cp /root/dovecot/local.conf /etc/dovecot/local.conf; postqueue -f")
    assert "status=bounced" not in node.sh("cat /var/log/mail.log")
    started = node.call("start")
    assert started.code == 0, started
    assert node.call("monitor").code == 0 and node.call("monitor", level=10).code == 0
    node.sh("postqueue -f")
    node.await_message("early")
    assert ".mailha," in node.sh(f"find {DIRECTORY}"), "both nodes must use one host name in locks"
    assert node.call("start").code == 0, "a second start changes nothing"


def test_start_validates_certificate_config_disk_and_version(node):
    node.sh("cd /etc/dovecot/private; rm dovecot.key; openssl genrsa -out dovecot.key 2048")
    refused = node.call("start")
    assert refused.code == 5 and re.search(
        r"dovecot\.pem does not match the key \S*dovecot\.key", refused.reason), refused
    node.sh("rm -r /etc/dovecot/private; cp -a /root/dovecot/private /etc/dovecot/")
    node.configure("nonsense = yes")
    refused = node.call("start")
    assert refused.code == 5 and "local.conf line" in refused.reason, refused
    node.sh(f"cp /root/dovecot/local.conf /etc/dovecot/; umount {DIRECTORY}")
    refused = node.call("start")
    node.sh(f"mount /dev/san-mail {DIRECTORY}")
    assert refused.code == 1 and f"mail is stored in {DIRECTORY}, on a system disk" \
        in refused.reason, refused
    node.sh(f"sed 's/^version .*/version 2.2.36/' -i {DIRECTORY}/.mailha-last-run")
    refused = node.call("start")
    node.sh(f"rm {DIRECTORY}/.mailha-last-run")
    assert refused.code == 5 and "needs 'mailha accept-version dovecot_imapd'" in refused.reason


def test_stop_ends_all_sessions(node):
    """Dovecot's own stop ends the master first, and leaves the sessions running."""
    node.configure("shutdown_clients = no")
    assert node.call("start").code == 0
    node.sh(f"rm -f /tmp/idle; setsid python3 -c '{IDLE}' 10 >/dev/null 2>&1 </dev/null & "
            "until [ -e /tmp/idle ]; do sleep 0.1; done")
    stopped = node.call("stop")
    assert stopped.code == 0, stopped
    node.sh(f"umount {DIRECTORY}; mount /dev/san-mail {DIRECTORY}")
    assert node.call("monitor").code == 7


def test_stop_does_not_wait_for_the_sleeping_master(node):
    def is_cut_short():
        assert node.call("start").code == 0
        run = node.sh("systemctl show --value -p InvocationID dovecot").strip()
        stopped = node.call("stop")
        assert stopped.code == 0, stopped
        assert "Failed" not in node.sh(f"journalctl --sync; journalctl INVOCATION_ID={run}")
        node.sh("test ! -e /run/dovecot/master.pid")
        return "SIGUSR2" in str(stopped)

    # On a busy machine, the master may wake up before the agent looks.
    wait_for("a stop that ends the sleep", is_cut_short)


def test_mailbox_opens_after_crash_although_its_lock_names_a_running_process(node):
    """The PID of the dead node's process may belong to any process on this node."""
    maildir = f"{DIRECTORY}/{DOMAIN}/anna/Maildir"
    assert node.call("start").code == 0
    node.send("locked")
    node.await_message("locked")
    assert node.call("stop").code == 0
    node.sh(f"cd {maildir}; printf 1:mailha >dovecot-uidlist.lock; touch new/1.unknown:2,")
    assert node.call("start").code == 0
    node.python(OPEN)


# Dovecot 2.3 and 2.4.
SQL = ("""
mail_location = maildir:~/Maildir
passdb {
  driver = sql
  args = /etc/dovecot/sql
}
userdb {
  driver = sql
  args = /etc/dovecot/sql
}
""", """
mail_driver = maildir
mail_path = ~/Maildir
sql_driver = mysql
mysql /run/mysqld/mysqld.sock {
  user = dovecot
  dbname = mail
}
passdb sql {
  query = SELECT '{PLAIN}lab' AS password FROM users WHERE name = '%{user}'
}
userdb sql {
  query = SELECT home, 5000 AS uid, 5000 AS gid FROM users WHERE name = '%{user}'
  iterate_query = SELECT name AS user FROM users
}
""")

SQL_OF_2_3 = """
driver = mysql
connect = host=/run/mysqld/mysqld.sock dbname=mail user=dovecot
password_query = SELECT '{PLAIN}lab' AS password FROM users WHERE name = '%u'
user_query = SELECT home, 5000 AS uid, 5000 AS gid FROM users WHERE name = '%u'
iterate_query = SELECT name AS user FROM users
"""

MAKE_DATABASE = f"""
[ -e /var/lib/mysql/mail ] || mariadb-install-db --user=mysql >/dev/null
systemctl start mariadb
mariadb <<'END'
CREATE OR REPLACE DATABASE mail; USE mail;
CREATE TABLE users (name VARCHAR(99), home VARCHAR(99));
INSERT INTO users VALUES ('anna@example.com', '{DIRECTORY}/example.com/anna');
CREATE OR REPLACE USER dovecot@localhost;
GRANT SELECT ON mail.* TO dovecot@localhost;
END
"""


def test_dead_user_database_only_degrades_dovecot(node):
    """Mail is deferred, and Dovecot reconnects by itself."""
    new = "mail_location" not in node.sh("doveconf -n")
    node.sh(MAKE_DATABASE)
    node.sh(f"cat >/etc/dovecot/sql <<'END'\n{SQL_OF_2_3}END\n"
            f"cat >/etc/dovecot/local.conf <<'END'\n{SQL[new]}{FOR_POSTFIX}END")
    started = node.call("start")
    assert started.code == 0, started
    assert node.call("monitor", level=10).code == 0
    node.sh("systemctl kill --signal=STOP mariadb")
    degraded = node.call("monitor", level=10)
    node.send("late")
    node.sh("systemctl kill --signal=CONT mariadb")
    assert degraded.code == 190 and "user database does not answer" in degraded.reason, degraded
    wait_for("the user database", lambda: node.call("monitor", level=10).code == 0)
    node.sh("postqueue -f")
    node.await_message("late")
    # Mail for a user that Postfix knows is deferred, not bounced.
    node.sh(programs.DOVECOT.configure + "postfix reload; mariadb -e 'DELETE FROM mail.users'")
    degraded = node.call("monitor", level=10)
    assert degraded.code == 190 and "no longer finds anna@example.com" in degraded.reason
    node.send("later")
    log = wait_for("an answer", lambda: re.findall(
        "status=[a-z]+ .*User doesn't exist", node.sh("cat /var/log/mail.log")))
    assert log[-1].startswith("status=deferred"), log


LISTENERS = """
ssl = no
listen = alice, 127.0.0.1
haproxy_trusted_networks = 192.0.2.9
service imap-login {
  inet_listener proxied {
    port = 10143
    haproxy = yes
  }
}
service auth {
  unix_listener /var/spool/postfix/private/auth-for-lmtp {
  }
}
service lmtp {
  unix_listener lmtp {
    mode = 0
  }
}
"""


def test_dovecot_starts_with_listeners_that_are_off_or_send_no_banner(node):
    node.configure(LISTENERS)
    started = node.call("start")
    assert started.code == 0, started
    assert node.call("monitor", level=10).code == 0


def test_listener_that_a_reload_has_closed_is_no_failure(node):
    assert node.call("start").code == 0
    node.configure("service imap-login {\n  inet_listener imap {\n    port = 0\n  }\n}")
    node.sh("doveadm reload")
    wait_for("the closed port", lambda: not node.sh("ss -Hltn sport = 143"))
    assert node.call("monitor").code == 0
    node.configure("protocols = imap")
    node.sh("doveadm reload")
    wait_for("the closed socket", lambda: "lmtp" not in node.sh("ss -Hlxn | grep dovecot"))
    assert node.call("monitor", level=10).code == 0
    node.configure("a typo")
    assert node.call("monitor").code == 0, "the monitor has recorded the change"


def test_closed_listener_that_is_still_configured_is_a_failure(node):
    assert node.call("start").code == 0
    node.configure("service imap-login {\n  inet_listener imap {\n    port = 0\n  }\n}")
    node.sh("doveadm reload")
    wait_for("the closed port", lambda: not node.sh("ss -Hltn sport = 143"))
    node.sh("cp /root/dovecot/local.conf /etc/dovecot")
    answer = node.call("monitor")
    assert answer.code == 1 and "not listening on *:143" in answer.reason, answer


@pytest.mark.weekly
def test_postfix_starts_without_port_25_and_reports_bad_setting(node):
    def call(action, **options):
        return node.call(action, agent="postfix", queue_dir=f"{DIRECTORY}/queue", **options)

    node.sh("systemctl stop postfix 'postfix@*'; cp -a /etc/postfix /root; "
            "postconf -MX smtp/inet; postconf -M '2525/inet=2525 inet n - y - - smtpd'")
    try:
        started = call("start")
        assert started.code == 0, started
        assert call("monitor", level=10).code == 0 and call("stop").code == 0
        node.sh("postconf -e smtpd_relay_restrictions=permit smtpd_recipient_restrictions=permit")
        failed = call("start", timeout=30)
        assert failed.code == 1 and "a longer timeout does not help" in failed.reason, failed
    finally:
        call("stop")
        node.sh("mailha guards off postfix; cp -a /root/postfix /etc; systemctl restart postfix")


# Full, slow or hung

POSTFIX = {"agent": "postfix", "queue_dir": f"{DIRECTORY}/queue"}
HUNG_MILTER = "import socket, time; s = socket.create_server(('127.0.0.1', 8891)); time.sleep(600)"


def assert_degraded(node, cause, **options):
    """Assert that crm_mon would name the cause, and that no restart is being prepared."""
    answer = node.call("monitor", level=10, **options)
    assert answer.code == 190 and cause in answer.reason[:128], answer
    assert node.sh("find /run/mailha -path '*/silent/*' -type f") == "", answer


def test_too_many_clients_do_not_restart_dovecot(node):
    node.configure("service imap-login {\n  process_limit = 3\n}")
    with node.running(CROWD, 993, 3):
        started = node.call("start")
        assert started.code == 0, started
        node.await_served(3)
        assert_degraded(node, "imap-login has reached process_limit (3)")
        # Without its record, a start reads the banners. This time the clients are certainly first.
        node.sh("rm /run/mailha/active/dovecot_imapd")
        started = node.call("start")
        assert started.code == 0 and "process_limit (3)" in started.stderr, started
        node.sh("sed -i 's/process_limit = 3/process_limit = 500/' /etc/dovecot/local.conf; "
                "doveadm reload")
        wait_for("the new limit", lambda: node.call("monitor", level=10).code == 0)


@pytest.mark.weekly
def test_limit_behind_the_login_is_named(node):
    node.configure("service imap {\n  process_limit = 2\n}")
    assert node.call("start").code == 0
    with node.running(CROWD, 993, 4):
        wait_for("the limit", lambda: "service imap has reached process_limit (2)"
                 in node.call("monitor", level=10).reason)


@pytest.mark.weekly
@pytest.mark.parametrize("rule", ["dport 143 prohibit", "sport 143 blackhole"])
def test_ban_of_the_monitor_does_not_restart_dovecot(node, rule):
    """Routing rules reject the connection or drop its reply, because this node has no firewall."""
    node.sh(f"ip rule add pref 1 ipproto tcp {rule}; ip rule add pref 2 table local; "
            "ip rule del pref 0")
    try:
        assert node.call("start").code == 0
        assert_degraded(node, "a firewall blocks the monitor")
    finally:
        node.sh("ip rule add pref 0 table local; ip rule del pref 1; ip rule del pref 2")
    assert node.call("monitor", level=10).code == 0


# A traced process is as silent as a deadlocked one, and is not in state T.
FREEZE = """
import ctypes, subprocess, sys, time
for pid in subprocess.check_output(["pgrep", "-x", sys.argv[1]]).split():
    for request in (0x4206, 0x4207):        # PTRACE_SEIZE, PTRACE_INTERRUPT
        assert ctypes.CDLL(None).ptrace(request, int(pid), None, None) == 0
open("/tmp/served", "w").write("x")
time.sleep(600)
"""


@pytest.mark.release
@pytest.mark.parametrize("program", ["dovecot", "auth", "config"])
def test_hung_dovecot_is_recovered(node, program):
    assert node.call("start").code == 0
    with node.running(FREEZE, program):
        node.await_served(1)
        answers = [node.monitor_later(timeout=30), node.monitor_later(timeout=30)]
    assert [answer.code for answer in answers] == [190, 1], answers


@pytest.mark.weekly
def test_stopped_auth_process_is_recovered_at_once(node):
    assert node.call("start").code == 0
    node.sh("pkill -STOP -x auth")
    answer = node.call("monitor", level=10, timeout=30)
    assert answer.code == 1 and "state T" in answer.reason, answer


@pytest.fixture
def postfix(node):
    """Return the node with Postfix off."""
    node.sh("systemctl stop postfix 'postfix@*'; cp -a /etc/postfix /root")
    yield node
    node.call("stop", **POSTFIX)
    node.sh("mailha guards off postfix; cp -a /root/postfix /etc; systemctl restart postfix")


@pytest.mark.weekly
@pytest.mark.parametrize("settings, cause", [
    ("-F smtp/inet/process_limit=2", "service smtp has reached maxproc (2, from master.cf)"),
    ("smtpd_client_connection_count_limit=2 smtpd_client_event_limit_exceptions=", "421")])
def test_too_many_clients_do_not_restart_postfix(postfix, settings, cause):
    postfix.sh(f"postconf {settings}")
    with postfix.running(CROWD, 25, 4):
        started = postfix.call("start", **POSTFIX)
        assert started.code == 0, started
        postfix.await_served(2)
        assert_degraded(postfix, cause, **POSTFIX)
    wait_for("a free smtpd", lambda: postfix.call("monitor", level=10, **POSTFIX).code == 0)


def test_queue_is_checked_although_postfix_starts_first(postfix):
    assert postfix.call("start", **POSTFIX).code == 0
    assert postfix.call("stop", **POSTFIX).code == 0
    postfix.sh(f"touch {DIRECTORY}/queue/corrupt/reported-by-the-check")
    assert postfix.call("start", **POSTFIX).code == 0
    wait_for("the check", lambda: "reported-by-the-check" in postfix.sh("cat /var/log/mail.log"))


def test_port_25_that_a_reload_has_closed_is_no_failure(postfix):
    assert postfix.call("start", **POSTFIX).code == 0
    postfix.sh("postconf -MX smtp/inet; postconf -M '2525/inet=2525 inet n - y - - smtpd'; "
               "postfix reload")
    wait_for("the closed port", lambda: not postfix.sh("ss -Hltn sport = 25"))
    wait_for("the new port", lambda: postfix.sh("ss -Hltn sport = 2525"))
    assert postfix.call("monitor", level=10, **POSTFIX).code == 0


def test_server_without_free_descriptors_is_full(node):
    node.configure("service imap-login {\n  process_limit = 1\n  process_min_avail = 1\n"
                   "  client_limit = 100\n  %s\n}" % (
                       "service_count = 0" if "mail_location" in node.sh("doveconf -n")
                       else "restart_request_count = unlimited"))
    assert node.call("start").code == 0
    node.sh("runuser -u dovenull -- prlimit --pid $(pgrep -x imap-login) --nofile=50")
    with node.running(CROWD, 143, 60):
        wait_for("the limit", lambda: len(node.sh("ls /proc/$(pgrep imap-login)/fd").split()) == 50)
        assert_degraded(node, "limit of open files (50)", timeout=30)


@pytest.mark.weekly
def test_hung_milter_does_not_restart_postfix(postfix):
    postfix.sh("postconf smtpd_milters=inet:localhost:8891")
    with postfix.running(HUNG_MILTER):
        started = postfix.call("start", **POSTFIX)
        assert started.code == 0, started
        assert_degraded(postfix, "waiting for the milter inet:localhost:8891", **POSTFIX)


@pytest.mark.release
def test_hung_postfix_is_recovered(postfix):
    assert postfix.call("start", **POSTFIX).code == 0
    with postfix.running(FREEZE, "master|smtpd|showq"):
        postfix.await_served(1)
        answers = [postfix.monitor_later(timeout=30, **POSTFIX) for _ in range(2)]
    assert [answer.code for answer in answers] == [190, 1], answers
