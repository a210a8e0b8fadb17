# SPDX-License-Identifier: GPL-2.0-or-later
"""examples/cyrus-shared-storage as an administrator sets it up, with Debian's own Cyrus."""

from __future__ import annotations

import imaplib
import json
import os
import re

import pytest

import runbooks
from conftest import SUITE, keep
from cyrus_disk import TEAR
from failover import mailboxes
from failover.behind_postfix import ADDRESS, IMAP_PORT, SMTP_PORT
from failover.cluster import Cluster
from failover.mail import Smtp
from failover.products.cyrus import PASSWORD, USERS, Cyrus
from waiting import wait_for

pytestmark = pytest.mark.weekly

ACCOUNT = f"{USERS[0]}@example.com"


# saslauthd is not started here, because the Cyrus agent starts it.
SYSTEM_USERS = f"""
adduser --quiet cyrus sasl
echo START=yes >>/etc/default/saslauthd
for user in {' '.join(USERS)}; do
    useradd -M -s /usr/sbin/nologin $user
    echo $user:{PASSWORD} | chpasswd
done
"""


class SystemUsers(Cyrus):
    """Cyrus with saslauthd and PAM; the users are system users on both nodes."""

    def provision(self, node, disk, plan):
        super().provision(node, disk, plan)
        path = disk / "etc/imapd.conf"
        path.write_text(re.sub(r"^(servername|sasl_\w+):.*\n", "", path.read_text(), flags=re.M)
                        + "sasl_pwcheck_method: saslauthd\nsasl_mech_list: PLAIN\n")

    def prepare_shared(self, lab, say):
        for node in lab.plan.nodes:
            lab.execute(node, ["sh", "-eu"], input=SYSTEM_USERS, timeout=60)
        super().prepare_shared(lab, say)


@pytest.fixture(scope="module")
def lab(mail_layer):
    """Two nodes, and Postfix and Cyrus on bob."""
    cluster = Cluster(SystemUsers(), f"t{os.getpid()}-e", SUITE)
    with keep(cluster.lab):
        cluster.up()
        for resource in ("cyrus_imapd", "postfix"):
            cluster.lab.execute("alice", ["mailha", "guards", "on", resource], timeout=60)
        wait_for("Cyrus on bob", lambda: log_in(cluster.lab) and place(cluster.lab) == "bob")
        yield cluster.lab


def place(lab):
    """Return the node that runs Postfix, the last member of the group."""
    output = lab.execute("alice", ["crm_resource", "--locate", "--resource", "postfix"], timeout=60,
                         check=False).stdout
    return output.strip().rpartition(" ")[2]


def log_in(lab):
    """Return a logged-in client, or None if the port is closed. Fail if the login is refused."""
    try:
        return mailboxes.log_in(lambda timeout: lab.connect(ADDRESS, IMAP_PORT, timeout), USERS[0],
                                PASSWORD)
    except (OSError, imaplib.IMAP4.abort, RuntimeError):
        return None


def message_arrives(lab, subject):
    """Send a message from outside, and wait until it is in the mailbox."""
    def accepted():
        try:
            with Smtp(lambda timeout: lab.connect(ADDRESS, SMTP_PORT, timeout)) as client:
                return not client.sendmail("citizen@elsewhere.example", [ACCOUNT],
                                           f"Subject: {subject}\r\n\r\nx\r\n")
        except OSError:
            return False        # Postfix is still starting

    wait_for(f"Postfix to accept the message {subject}", accepted)

    def arrived():
        client = log_in(lab)
        client.select("INBOX")
        return client.search(None, "SUBJECT", subject)[1] != [b""]

    wait_for(f"the message {subject}", arrived)


def findings(lab):
    """Run `mailha check` on bob with alice's facts; return the findings by name, without notes."""
    facts = lab.execute("alice", ["mailha", "check", "--facts"], timeout=60).stdout
    result = lab.execute("bob", ["mailha", "check", "--json", "--with", "-"], input=facts,
                         timeout=60, check=False)
    answer = json.loads(result.stdout)
    by_name = {finding["check"]: finding
               for finding in answer["findings"] if finding["level"] != "note"}
    assert (result.returncode, answer["safe"]) == ((1, False) if by_name else (0, True)), answer
    return by_name


def apply_remedy(lab, finding):
    """Run the remedy of a finding on the node that it names."""
    lab.execute(finding["node"] or "bob", ["sh", "-euc", finding["remedy"]], timeout=120)


def test_check_finds_nothing_in_the_example(lab):
    assert findings(lab) == {}


def test_check_reports_dangers_and_its_remedies_work(lab):
    lab.execute("alice", ["mount", "/dev/san-lib", "/mnt"], timeout=60)
    lab.execute("bob", ["crm_resource", "--resource", "cyrus", "--ban", "--node", "alice"],
                timeout=60)
    by_name = findings(lab)
    assert set(by_name) == {"disk-mounted", "move-left-behind"}
    assert by_name["disk-mounted"]["found"] == (
        "/dev/san-lib is mounted on alice at /mnt, and in use on bob (cyrus_lib)")
    for finding in by_name.values():
        apply_remedy(lab, finding)
    assert findings(lab) == {}


def test_cyrus_does_not_start_on_the_standby(lab):
    lab.execute("alice", ["systemctl", "start", "cyrus-imapd"], timeout=60)
    state = lab.execute("alice", ["systemctl", "is-active", "cyrus-imapd"], timeout=60, check=False)
    assert state.stdout.strip() == "inactive"


def test_hanging_cyrus_is_restarted(lab):
    """systemd reports a hanging unit as active, so a systemd resource would not notice."""
    pid = lab.execute("bob", ["systemctl", "show", "--value", "-p", "MainPID", "cyrus-imapd"],
                      timeout=60).stdout.strip()
    lab.execute("bob", ["kill", "-STOP", pid], timeout=60)
    wait_for("another Cyrus", lambda: lab.execute(
        "bob", ["test", "!", "-e", f"/proc/{pid}"], timeout=60, check=False).returncode == 0)
    wait_for("the login on bob", lambda: place(lab) == "bob" and log_in(lab))


def test_a_typo_is_found_before_the_restart(lab):
    runbooks.run(lab, "bob", "maintenance.validate", "mailha-cyrus")
    lab.execute("bob", ["sed", "-i.sound", "s/^SERVICES {/SERVICES/", "/etc/cyrus.conf"],
                timeout=60)
    result = lab.execute("bob",
                         ["sh", "-c", runbooks.script("maintenance.validate", "mailha-cyrus")],
                         timeout=60, check=False)
    lab.execute("bob", ["mv", "/etc/cyrus.conf.sound", "/etc/cyrus.conf"], timeout=60)
    assert result.returncode and "does not open a section: 'SERVICES'" in result.stdout


def test_mail_and_logins_work_after_a_power_cut(lab):
    """The new active node also repairs a mailbox whose index is torn."""
    message_arrives(lab, "first")
    messages = flagged(lab)
    index = lab.execute("bob", ["/usr/lib/cyrus/bin/mbpath", "-m", f"user.{USERS[0]}"],
                        timeout=60).stdout.strip() + "/cyrus.index"
    lab.execute("bob", ["python3", "-", index], input=TEAR, timeout=60)
    assert log_in(lab).select("INBOX") == ("NO", [b"Mailbox has an invalid format"])
    damaged = findings(lab)["closed-mailbox"]
    assert f"'user.{USERS[0]}'" in damaged["found"] and damaged["node"] == "bob"
    lab.execute("bob", ["sync", index], timeout=60)
    lab.poweroff("bob")
    wait_for("the login on alice", lambda: place(lab) == "alice" and log_in(lab))
    wait_for("the mailbox", lambda: log_in(lab).select("INBOX")[0] == "OK")
    assert flagged(lab) == messages
    message_arrives(lab, "second")
    runbooks.run(lab, "alice", "power-cut.mend", "mailha-cyrus")
    lab.wait_online(timeout=runbooks.LIMIT)
    runbooks.run(lab, "alice", "power-cut.journal", "mailha-cyrus",
                 **{"mapper/cyrus-spool": "san-spool"})
    wait_for("the login", lambda: log_in(lab))


def flagged(lab):
    """Flag all messages; return UIDVALIDITY, and the UID and flags of each message."""
    client = log_in(lab)
    client.select("INBOX")
    client.store("1:*", "+FLAGS", "Work")
    client.select("INBOX", readonly=True)       # they are not recent any more
    return client.response("UIDVALIDITY")[1], client.fetch("1:*", "(UID FLAGS)")[1]
