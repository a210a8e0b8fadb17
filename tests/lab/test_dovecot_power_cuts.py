# SPDX-License-Identifier: GPL-2.0-or-later
"""On a disk as setup formats it, each mailbox is usable at once after a power cut.

The cut is that of the lab, without a reboot: the processes freeze, and the file system drops all
that it has not written.
"""

import pytest

from conftest import SUITE, keep
from dovecot_node import Node
from mailserver.dovecot import DIRECTORY, DOMAIN, PASSWORD, USERS
from twonode.linux import FS_IOC_SHUTDOWN, FS_SHUTDOWN_FLAGS_NOLOGFLUSH

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

CUTS = 100

PREPARE = f"""
for user in $(seq -f user%g 6); do echo "$user@{DOMAIN}:{{PLAIN}}{PASSWORD}::::::"; done >>{USERS}
umount {DIRECTORY}
mkfs.ext4 -q -F -b 4096 /dev/san-mail; tune2fs -o journal_data /dev/san-mail
mount /dev/san-mail {DIRECTORY}; chown vmail: {DIRECTORY}
echo '[]' >/run/acknowledged
"""

# Checks what the previous cut has left, and then cuts while mail is delivered, read and deleted.
ROUND = rf"""
import fcntl, imaplib, json, os, random, smtplib, struct, subprocess, threading, uuid

def message(name):
    return b"Subject: %s\r\n\r\n" % name.encode() + b"some text\r\n" * 900

def open_inbox(user):
    client = imaplib.IMAP4("127.0.0.1", timeout=40)
    client.login(user, "{PASSWORD}")
    assert client.select()[0] == "OK", user
    return client

def deliver(user):
    server = smtplib.LMTP("/var/spool/postfix/private/dovecot-lmtp", local_hostname="test")
    while True:
        name = uuid.uuid4().hex
        server.sendmail("", [user], message(name))
        acknowledged.append((user, name))
        progress.release()

def read(user):
    client = clients[user]
    while True:
        client.append("INBOX", r"(\Deleted)", None, message("draft"))
        client.fetch("*", "(ENVELOPE BODY[])")
        client.store("*", "+FLAGS", "read")
        client.expunge()

users = ["user%d@{DOMAIN}" % number for number in range(1, 7)]
clients = {{user: open_inbox(user) for user in users}}
for user, client in clients.items():
    assert client.append("INBOX", None, None, message("first"))[0] == "OK", user
    answer, parts = client.fetch("1:*", "(ENVELOPE BODY.PEEK[])")
    assert answer == "OK", parts
    stored = b"".join(part[1] for part in parts if isinstance(part, tuple))
    for owner, name in json.load(open("/run/acknowledged")):
        assert owner != user or message(name) in stored, "a message of %s is lost" % user
    client.store("1:*", "+FLAGS", r"\Deleted")

acknowledged, progress = [], threading.Semaphore(0)
for user in users:
    for work in deliver, read:
        threading.Thread(target=work, args=(user,), daemon=True).start()
for _ in range(random.randrange(20, 80)):
    assert progress.acquire(timeout=40)
subprocess.run(["systemctl", "kill", "--signal=STOP", "dovecot"], check=True)
with open("/run/acknowledged", "w") as file:
    json.dump(list(acknowledged), file)
flags = struct.pack("I", {FS_SHUTDOWN_FLAGS_NOLOGFLUSH})
fcntl.ioctl(os.open("{DIRECTORY}", os.O_RDONLY), {FS_IOC_SHUTDOWN}, flags)
subprocess.run(["systemctl", "kill", "--signal=KILL", "dovecot"])
os._exit(0)
"""


@pytest.fixture
def node(image):
    node = Node(SUITE)
    with keep(node.lab):
        node.start()
        yield node
        node.close()


def test_each_mailbox_is_usable_at_once_after_each_power_cut_under_load(node):
    node.sh(PREPARE)
    for cuts in range(CUTS + 1):
        print(f"after {cuts} power cuts")
        assert node.call("start").code == 0
        node.python(ROUND)
        assert node.call("stop").code == 0
        node.sh(f"umount {DIRECTORY}; mount /dev/san-mail {DIRECTORY}")
    print(node.sh("journalctl -u dovecot -o cat --grep 'Error|Panic' || :"))
