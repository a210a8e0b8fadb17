# SPDX-License-Identifier: GPL-2.0-or-later
"""A nightly backup of Kopano (the stand-in), and its restore in the cluster of the example."""

from __future__ import annotations

from failover.products.kopano import KOPANO_ADDRESS
from kopano.provision import USERS
from restoring import ARCHIVE, DIRECTORY, documented
from serving_cluster import SET_ASIDE, ServingCluster

# Long messages arrive after the dump, and before their files are saved.
PROGRAM = f"""#!/usr/bin/python3
import smtplib, subprocess, sys
with smtplib.LMTP("{KOPANO_ADDRESS}", 2003) as client:
    for _ in range(20):
        client.sendmail("x@example.org", "{USERS[0].email}", "\\r\\n" + "Secret.\\r\\n" * 900)
sys.exit(subprocess.run(["tar", "-cf", "{ARCHIVE}", *sys.argv[1:]]).returncode > 1)
"""


def test_no_user_gets_the_message_of_another_one(cluster: ServingCluster) -> None:
    node = cluster.active
    cluster.bring_to(node)  # and the database with it
    cluster.lab.copy_in(node, "/root/program", PROGRAM.encode(), 0o755)
    cluster.run("mailha", "backup", "--", "/root/program", node=node, timeout=300)
    cluster.run("sh", "-ec", documented("tar --extract"), node=node, timeout=300)
    cluster.run("mailha", "restore", "--yes", DIRECTORY, node=node, timeout=600)
    # At the end of each test, each message that has arrived from now on is read back.
    cluster.forget_mail()
    for _ in range(30):
        cluster.mail_is_accepted()
    cluster.run("mailha", "backup", "--", "true", node=node, timeout=300)
    cluster.run("mariadb-upgrade", "--force", node=node, timeout=300)
    cluster.run("sh", "-ec", f"rm -r {SET_ASIDE} {DIRECTORY} {ARCHIVE}", node=node)
