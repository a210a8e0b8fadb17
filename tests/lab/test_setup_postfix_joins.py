# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` on a running cluster that does not manage Postfix, as in earlier releases."""

from __future__ import annotations

import os
import re

import pytest

from bare_machines import let_in, log_in, message_arrives
from conftest import SUITE, keep
from failover.cluster import Cluster
from failover.products.cyrus import DOMAIN, PASSWORD, USERS, Cyrus
from waiting import wait_for

pytestmark = pytest.mark.weekly

USER = USERS[0]

ON_EACH_NODE = """
export SYSTEMCTL_SKIP_SYSV=1
systemctl disable --now mailha-postfix
rm -r /etc/mailha/postfix
postconf -PX smtp/unix/smtp_bind_address relay/unix/smtp_bind_address
postconf maillog_file=/var/log/postfix.log
systemctl enable --now postfix
ssh-keygen -A; systemctl enable --now ssh
"""


@pytest.fixture(scope="module")
def cluster(mail_layer):
    """The Cyrus example without its Postfix resource. Postfix runs on each node."""
    cluster = Cluster(Cyrus(), f"t{os.getpid()}-j", SUITE)
    cluster.text = re.sub(r"^(primitive|colocation|order) postfix(.*\\\n)*.*\n", "", cluster.text,
                          flags=re.M)
    cluster.resources = [name for name in cluster.resources if name != "postfix"]
    with keep(cluster.lab):
        cluster.up()
        for node in cluster.nodes:
            cluster.lab.execute(node, ["sh", "-eux"], input=ON_EACH_NODE, timeout=120)
        log_in(cluster.lab, USER, PASSWORD)        # the first login creates the mailbox
        yield cluster


def set_up(lab, *lines):
    lab.copy_in("alice", "/root/answers", "\n".join(["other: bob", *lines, ""]).encode(), 0o600)
    result = lab.execute("alice", ["mailha", "setup", "--answers", "/root/answers"], timeout=600,
                         check=False)
    print(result.stdout, result.stderr)
    assert result.returncode == 0
    return " ".join(result.stdout.split())


def count(lab, subject):
    client = log_in(lab, USER, PASSWORD)
    client.select("INBOX")
    return len(client.search(None, "SUBJECT", subject)[1][0].split())


def test_postfix_is_not_added_by_default(cluster):
    let_in(cluster.lab)
    assert "Postfix stays as it is" in set_up(cluster.lab)
    assert "postfix" not in cluster.state().active


def test_postfix_is_added_with_its_queue_without_cyrus_restart(cluster):
    lab = cluster.lab
    let_in(lab)
    session = log_in(lab, USER, PASSWORD)
    # The standby has no Cyrus, so this message waits in its queue.
    lab.execute("alice", ["sendmail", f"{USER}@{DOMAIN}"], input="Subject: waiting\n\nx\n",
                timeout=60)
    wait_for("the deferred message", lambda: "deferred" in lab.execute(
        "alice", ["postqueue", "-j"], timeout=60).stdout)
    assert "Postfix is in the cluster, on bob" in set_up(lab, "postfix: yes")
    assert session.noop()[0] == "OK"
    assert wait_for("the message from the standby's queue", lambda: count(lab, "waiting")) == 1
    message_arrives(lab, "joined", f"{USER}@{DOMAIN}", USER, PASSWORD)


def test_postfix_follows_a_failover(cluster):
    lab = cluster.lab
    lab.execute("alice", ["sendmail", f"{USER}@{DOMAIN}"], input="Subject: relayed\n\nx\n",
                timeout=60)
    wait_for("the message from the standby", lambda: count(lab, "relayed"))
    lab.poweroff("bob")
    wait_for("Postfix on alice", lambda: (state := cluster.survivor_runs("alice"))
             and state.only_place("postfix") == "alice")
    message_arrives(lab, "after", f"{USER}@{DOMAIN}", USER, PASSWORD)
    assert count(lab, "waiting") == 1
