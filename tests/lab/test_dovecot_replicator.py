# SPDX-License-Identifier: GPL-2.0-or-later
"""Two Dovecot servers with the replicator become a pair, by the commands of the manual."""

from __future__ import annotations

import pytest

import dovecot_site
import runbooks
from bare_machines import let_in, log_in, machines, message_arrives, set_up_unattended
from dovecot_site import IS_24, PASSWORD
from mailserver.recipe import DOVECOT

pytestmark = [pytest.mark.weekly,
              pytest.mark.skipif(IS_24, reason="Dovecot 2.4 has no replicator")]

USER = "anna@town.example"


@pytest.fixture(scope="module")
def lab(image):
    """Two servers with the same users, each the replica of the other one."""
    with machines("r", dovecot_site.package_defaults, disks={"mail": 128}, layers=(DOVECOT,)
                  ) as lab:
        for node, other in (("alice", "bob"), ("bob", "alice")):
            lab.execute(node, ["sh", "-eux"], timeout=120,
                        input=dovecot_site.VIRTUAL + dovecot_site.replicator(other))
        yield lab


def subjects(lab, *address):
    """Return the subjects of all messages, in mailbox order."""
    client = log_in(lab, USER, PASSWORD, *address)
    client.select("INBOX")
    parts = client.fetch("1:*", "(BODY.PEEK[HEADER.FIELDS (SUBJECT)])")[1]
    return [part[1].decode().split()[1] for part in parts if isinstance(part, tuple)]


def test_no_message_of_either_server_is_lost(lab):
    addresses = {node: lab.plan.address(node) for node in lab.plan.nodes}
    message_arrives(lab, "first", USER, USER, PASSWORD, addresses["alice"])
    runbooks.run(lab, "alice", "replicator.sync")
    # From now on the servers do not replicate, and each one accepts a message.
    for node in lab.plan.nodes:
        lab.execute(node, ["systemctl", "stop", "dovecot"], timeout=60)
    for node in lab.plan.nodes:
        lab.execute(node, ["sh", "-euc", "mv /etc/dovecot/conf.d/99-replicator.conf /root; "
                           "systemctl start dovecot"], timeout=60)
        message_arrives(lab, f"of-{node}", USER, USER, PASSWORD, addresses[node])
        lab.execute(node, ["sh", "-euc", "mv /root/99-replicator.conf /etc/dovecot/conf.d; "
                           "systemctl restart dovecot"], timeout=60)
    runbooks.run(lab, "bob", "replicator.queue")
    for _ in range(2):
        runbooks.run(lab, "alice", "replicator.sync")
    compared = {runbooks.run(lab, node, "replicator.compare") for node in lab.plan.nodes}
    assert len(compared) == 1
    runbooks.run(lab, "bob", "replicator.stop")
    for node in lab.plan.nodes:
        lab.execute(node, ["rm", "/etc/dovecot/conf.d/99-replicator.conf"], timeout=60)
    runbooks.run(lab, "alice", "replicator.off")
    assert sorted(subjects(lab, addresses["alice"])) == ["first", "of-alice", "of-bob"]


def test_pair_has_all_messages(lab):
    let_in(lab)
    result = set_up_unattended(lab)
    assert result.returncode == 0 and "Dovecot is running in the cluster, on alice" in result.stdout
    assert sorted(subjects(lab)) == ["first", "of-alice", "of-bob"]
    lab.execute("bob", ["ls", "/var/vmail/town.example/anna/Maildir"], timeout=60)
