# SPDX-License-Identifier: GPL-2.0-or-later
"""A machine without a cluster, with a real Cyrus on a disk that can lose its power."""

from __future__ import annotations

import ast
import os
import subprocess

from twonode import linux
from twonode.sandbox import Sandbox

RESOURCE = "mail"
INDEX = "cyrus.index"

IMAPD = """configdirectory: /mail/conf
partition-default: /mail/spool
archivepartition-default: /mail/archive
archive_enabled: yes
archive_maxsize: 2
defaultpartition: default
sievedir: /mail/sieve
unixhierarchysep: yes
virtdomains: userid
admins: cyrus
autocreate_quota: 0
autocreate_post: yes
autocreate_inbox_folders: Sent
allowplaintext: yes
sasl_pwcheck_method: alwaystrue
mboxname_lockpath: /run/cyrus/lock
proc_path: /run/cyrus/proc
"""

SERVICES = """START {
 recover cmd="/usr/sbin/cyrus ctl_cyrusdb -r"
}
SERVICES {
 imap cmd="imapd" listen="127.0.0.1:143" prefork=1
 lmtp cmd="lmtpd -a" listen="127.0.0.1:24" prefork=1
}
"""

# The record that a start of the resource writes in /run.
RECORD = """format 1
manager systemd
service cyrus
unit cyrus-imapd.service
program /usr/lib/cyrus/bin/master
configuration /etc/imapd.conf
data
end
"""

# Damages an index as a power cut does: the header counts a message that has no record.
TEAR = """
import struct, sys, zlib
with open(sys.argv[1], "r+b") as index:
    start, _, number = struct.unpack(">3I", index.read(24)[12:24])
    index.seek(0)
    head = bytearray(index.read(start))
    struct.pack_into(">I", head, 20, number + 1)
    struct.pack_into(">I", head, start - 4, zlib.crc32(head[:-4]))
    index.seek(0)
    index.write(head)
"""

# Uses one IMAP session. In Debian's 3.6.1, processes that create mailboxes in the same second give
# them the same identifier, so two users would share one directory.
CREATE = """
import imaplib, sys
client = imaplib.IMAP4("127.0.0.1")
client.login("cyrus", "x")
for user in sys.argv[1:]:
    assert client.create("user/" + user)[0] == "OK"
"""

CONNECT = """
import socket
for port in 143, 24:
    socket.create_connection(("127.0.0.1", port)).close()
"""

DELIVER = """
import smtplib, sys
client = smtplib.LMTP("127.0.0.1", 24, "x")
for number in range(int(sys.argv[2])):
    client.sendmail("a@example.com", [sys.argv[1]],
                    f"Message-ID: <{number}.{sys.argv[3]}@x>\\r\\n\\r\\n"
                    + "line\\r\\n" * int(sys.argv[3]))
"""

READ = """
import imaplib, re, sys
client = imaplib.IMAP4("127.0.0.1")
client.login(sys.argv[1], "x")
reply = client.select(sys.argv[2])
if reply[0] != "OK":
    sys.exit(reply[1][0].decode())
if sys.argv[3:]:
    client.store(*sys.argv[3:])
messages = [item.decode() for item in client.fetch("1:*", "(UID FLAGS)")[1] if item]
print([client.response("UIDVALIDITY")[1], [re.sub(r" ?.Recent", "", item) for item in messages]])
"""


class CyrusDisk(Sandbox):
    """The machine. Enter the context, then start()."""

    def make(self, options: str = "noatime") -> None:
        """Create the disk, and write the configuration."""
        self.path("/etc/imapd.conf").write_text(IMAPD)
        self.path("/etc/cyrus.conf").write_text(SERVICES)
        file = self.scratch / "disk"
        with open(file, "wb") as empty:
            empty.truncate(1 << 30)
        device = self.device(file)
        self._mount = f"mount -o {options} {device} /mail"
        self.sh(f"mkfs.ext4 -q {device}; mkdir -p /mail /run/mailha/active; {self._mount}; "
                "install -d -o cyrus -g mail /mail/conf /mail/spool /mail/archive /mail/sieve "
                "/run/cyrus /run/cyrus/lock /run/cyrus/proc; umount /mail")
        self.path(f"/run/mailha/active/{RESOURCE}").write_text(RECORD)

    def mount(self) -> None:
        """Mount the disk."""
        self.sh(self._mount)

    def start(self) -> None:
        """Mount the disk and start Cyrus."""
        self.sh(f"{self._mount}; setsid /usr/lib/cyrus/bin/master -d -p /run/cyrus/pid "
                "</dev/null >/dev/null 2>&1; until [ -s /run/cyrus/pid ] && "
                f"python3 -c '{CONNECT}' 2>/dev/null; do sleep 0.05; done")

    def cut(self) -> None:
        """Cut the power: nothing that is still in memory reaches the disk."""
        place = os.open(self.path("/mail"), os.O_RDONLY | os.O_DIRECTORY)
        linux.shut_down_file_system(place)
        os.close(place)
        self.sh("for proc in /proc/[0-9]*; do case $(readlink $proc/exe) in */cyrus/*) "
                "kill -9 ${proc#/proc/} || :;; esac; done; "  # it may have exited just now
                "until umount /mail; do sleep 0.1; done")

    def sh(self, script: str) -> str:
        """Run a shell script, assert success, and return its output."""
        return self.run(["sh", "-euc", script], timeout=120, check=True).stdout

    def python(self, script: str, *arguments: object) -> subprocess.CompletedProcess[str]:
        """Run a Python script."""
        return self.run(["python3", "-", *map(str, arguments)], input=script, timeout=120)

    def add(self, *users: str) -> None:
        """Create the mailboxes of these users."""
        self.python(CREATE, *users).check_returncode()

    def deliver(self, user: str, count: int, lines: int = 1) -> str:
        """Deliver messages by LMTP, and return the last line of the error, if any."""
        return self.python(DELIVER, user, count, lines).stderr.strip().rpartition("\n")[2]

    def read(self, user: str, folder: str = "INBOX", *flags: str) -> object:
        """Return UIDVALIDITY and the UID and flags of each message, or Cyrus's error."""
        result = self.python(READ, user, folder, *flags)
        return ast.literal_eval(result.stdout) if result.stdout else result.stderr.strip()

    def index(self, mailbox: str) -> str:
        """Return the path of a mailbox's index."""
        return self.sh(f"/usr/lib/cyrus/bin/mbpath -m '{mailbox}'").strip() + f"/{INDEX}"

    def tear(self, mailbox: str) -> None:
        """Damage a mailbox as a power cut during a delivery does."""
        self.python(TEAR, self.index(mailbox)).check_returncode()

    def mailboxes(self, *options: str) -> subprocess.CompletedProcess[str]:
        """Call `mailha mailboxes`."""
        return self.run(["mailha", "mailboxes", *options, RESOURCE], timeout=120)
