# SPDX-License-Identifier: GPL-2.0-or-later
"""A nightly backup of Kopano (the stand-in), and its restore in the cluster of the example."""

from __future__ import annotations

from failover.products.kopano import KOPANO_ADDRESS
from kopano.provision import USERS
from restoring import ARCHIVE, DIRECTORY, documented
from serving_cluster import SET_ASIDE, ServingCluster

# Long messages arrive after the dump, and before their files are saved. They are more than the
# cluster's own mail load sends during the restore.
PROGRAM = f"""#!/usr/bin/python3
import smtplib, subprocess, sys
with smtplib.LMTP("{KOPANO_ADDRESS}", 2003) as client:
    for _ in range(400):
        client.sendmail("x@example.org", "{USERS[0].email}", "\\r\\n" + "Secret.\\r\\n" * 900)
sys.exit(subprocess.run(["tar", "-cf", "{ARCHIVE}", *sys.argv[1:]]).returncode > 1)
"""

# Sends short messages to another user, and prints the last line of each of that user's messages.
OTHER_USER = f"""
import poplib, smtplib
with smtplib.LMTP("{KOPANO_ADDRESS}", 2003) as client:
    for _ in range(12):
        client.sendmail("x@example.org", "{USERS[1].email}", "\\r\\nShort.\\r\\n")
client = poplib.POP3("{KOPANO_ADDRESS}")
client.user("{USERS[1].login}")
client.pass_("{USERS[1].password}")
for number in range(client.stat()[0]):
    print(client.retr(number + 1)[1][-1].decode())
"""


def test_no_user_gets_the_message_of_another_one(cluster: ServingCluster) -> None:
    node = cluster.active
    cluster.bring_to(node)  # and the database with it
    cluster.lab.copy_in(node, "/root/program", PROGRAM.encode(), 0o755)
    cluster.run("mailha", "backup", "--", "/root/program", node=node, timeout=300)
    cluster.run("sh", "-ec", documented("tar --extract"), node=node, timeout=300)
    saved = cluster.run("ls", f"{DIRECTORY}/var/lib/mysql", node=node).split()
    assert "performance_schema" in saved and {"ibdata1", "kopano"}.isdisjoint(saved)
    cluster.run("mailha", "restore", "--yes", DIRECTORY, node=node, timeout=600)
    cluster.forget_mail()
    lines = cluster.run("python3", "-", node=node, input=OTHER_USER, timeout=300).splitlines()
    assert (lines.count("Short."), lines.count("Secret.")) == (12, 0)
    cluster.run("mailha", "backup", "--", "true", node=node, timeout=300)
    cluster.run("mariadb-upgrade", "--force", node=node, timeout=300)
    cluster.run("sh", "-ec", f"rm -r {SET_ASIDE} {DIRECTORY} {ARCHIVE}", node=node)
