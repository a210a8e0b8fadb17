# SPDX-License-Identifier: GPL-2.0-or-later
"""Debian's Cyrus behind Debian's Postfix: examples/cyrus-shared-storage.

Messages arrive by SMTP, and users log in by IMAP to store their sent mail. The passwords are in a
file on the shared disk, or come from saslauthd.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Callable, List, Mapping, Set

from failover import mailboxes
from failover.behind_postfix import (ADDRESS, IMAP_PORT, POSTFIX, QUEUE_LIMIT, SMTP_PORT,
                                     BehindPostfix)
from failover.mail import MailSender, Smtp
from failover.product import EXAMPLES, Connect, Move, Reader, once_delivered
from mailserver.recipe import MAIL
from twonode.lab import Lab
from twonode.plan import Plan

DOMAIN = "example.com"
USERS = ("anna", "boris", "clara")
PASSWORD = "lab"

MESSAGES_PER_SECOND = 4.0
LOGINS_PER_SECOND = 1.0

FOLDER = "cyrus-shared-storage/nodes"

FOR_THE_LAB = """
# For the lab: passwords are encrypted, and the first login creates a mailbox.
tls_server_cert: /etc/ssl/mail.crt
tls_server_key: /etc/ssl/mail.key
allowplaintext: no
autocreate_quota: 0
"""

SITE = """
# For the lab
compatibility_level = 3.6
myhostname = mail.example.com
alias_maps = hash:/etc/aliases
"""

# The example's README, on both nodes.
NODE = r"""
adduser --quiet postfix mail
postconf -F lmtp/unix/chroot=n
postconf -P smtp/unix/smtp_bind_address={address} relay/unix/smtp_bind_address={address}
newaliases
openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN=mail.example.com \
    -keyout /etc/ssl/mail.key -out /etc/ssl/mail.crt 2>/dev/null
chown cyrus /etc/ssl/mail.key
# The image has no links for init scripts, without which "enable" gives up.
export SYSTEMCTL_SKIP_SYSV=1
systemctl enable --quiet --now mailha-postfix
sync
"""

DISKS = r"""
for disk in lib spool; do
    mkfs.ext4 -q /dev/san-$disk; mkdir -p /mnt/$disk
    mount /dev/san-$disk /mnt/$disk; cp -a /var/$disk/cyrus/. /mnt/$disk/
done
for user in {users}; do
    echo {password} | saslpasswd2 -p -c -f /mnt/lib/sasldb2 -u mail.example.com $user
done
chown cyrus:mail /mnt/lib/sasldb2
umount /mnt/lib /mnt/spool
"""


class Cyrus(BehindPostfix):
    """Cyrus behind Postfix, with two shared disks."""

    name = "cyrus"
    introduction = """\
mailha keeps a mail server available on two nodes. This demo boots two real systems on this machine,
alice and bob. systemd, Corosync, Pacemaker, fencing, Postfix and Cyrus come from Debian.
anna@example.com has a mailbox. Messages arrive by SMTP, and users log in by IMAP.
"""
    example = "cyrus-shared-storage"
    disks = {"lib": 128, "spool": 256}
    layers = (MAIL,)
    differences = {"ip=203.0.113.100": f"ip={ADDRESS}", "/dev/mapper/cyrus-lib": "/dev/san-lib",
                   "/dev/mapper/cyrus-spool": "/dev/san-spool"}
    main = "cyrus_imapd"
    killed = ("cyrus-imapd", POSTFIX)
    moves_after = (Move("cyrus", "cyrus_imapd", "bob"),)

    def provision(self, node: str, disk: Path, plan: Plan) -> None:
        """Write the configuration of Cyrus and of Postfix: Debian's, with the example's lines."""
        layer = next(Path(path) for path in plan.layers if (Path(path) / "etc/imapd.conf").exists())
        settings = (EXAMPLES / FOLDER / "imapd.conf").read_text() + FOR_THE_LAB
        keys = "|".join(re.findall(r"^(\w[\w-]*):", settings, re.MULTILINE))
        debian = re.sub(rf"^({keys}):.*\n", "", (layer / "etc/imapd.conf").read_text(), flags=re.M)
        # Debian's file lists two services whose packages are not installed; see README, step 1.
        services = re.sub(r"^\s*(nntp|http)\s.*\n", "", (layer / "etc/cyrus.conf").read_text(),
                          flags=re.M)
        services = services.replace("SERVICES {", "SERVICES {\n\tlmtp\t\tcmd=\"lmtpd -a\" "
                                    "listen=\"24\" prefork=0 maxchild=20", 1)
        postfix = (EXAMPLES / FOLDER / "main.cf").read_text() + SITE
        for path, text in {
                "etc/imapd.conf": debian + settings, "etc/cyrus.conf": services,
                "etc/postfix/main.cf": postfix,
                "etc/postfix/master.cf": (layer / "usr/share/postfix/master.cf.dist").read_text(),
                "etc/postfix/cyrus-users": "".join(f"{user} x\n" for user in USERS),
                "etc/aliases": f"postmaster: {USERS[0]}\n"}.items():
            (disk / path).parent.mkdir(parents=True, exist_ok=True)
            (disk / path).write_text(text)

    def prepare_shared(self, lab: Lab, say: Callable[[str], None]) -> None:
        """Create both disks with the users' passwords, and run the README's steps on the nodes."""
        say("filling the shared disks: Cyrus's directories and the users' passwords")
        for node in lab.plan.nodes:
            lab.execute(node, ["/bin/sh", "-eu"], timeout=120,
                        input=NODE.format(address=ADDRESS).encode())
        lab.execute(lab.plan.nodes[0], ["/bin/sh", "-eu"], timeout=120,
                    input=DISKS.format(users=" ".join(USERS), password=PASSWORD).encode())

    def senders(self, connect: Connect) -> List[MailSender]:
        """Return one sender for SMTP, and one that logs in by IMAP and stores sent mail."""
        for user in USERS:      # the first login makes the mailbox
            mailboxes.log_in(lambda timeout: connect(ADDRESS, IMAP_PORT, timeout), user, PASSWORD)
        return [MailSender(lambda timeout: connect(ADDRESS, SMTP_PORT, timeout),
                           [f"{user}@{DOMAIN}" for user in USERS], MESSAGES_PER_SECOND,
                           protocol=Smtp, label="messages accepted by SMTP"),
                MailSender(lambda timeout: connect(ADDRESS, IMAP_PORT, timeout), USERS,
                           LOGINS_PER_SECOND,
                           protocol=lambda dial: mailboxes.Sent(dial, PASSWORD),
                           label="messages stored by IMAP")]

    def read(self, connect: Connect) -> Reader:
        """Return an IMAP client of the first user."""
        return mailboxes.log_in(lambda timeout: connect(ADDRESS, IMAP_PORT, timeout),
                                USERS[0], PASSWORD)

    def look_for(self, wanted: Set[str], lab: Lab, places: Mapping[str, str], connect: Connect,
                 say: Callable[[str], None]) -> Set[str]:
        """Return the complete messages in the inboxes, once Postfix has emptied its queue."""
        say(f"looking for {len(wanted)} acknowledged messages by IMAP")
        return once_delivered(lambda: by_imap(connect), wanted, QUEUE_LIMIT, say)


def product() -> BehindPostfix:
    """Return Cyrus with Postfix."""
    return Cyrus()


def by_imap(connect: Connect) -> Set[str]:
    """Return the Message-ID of every complete message that the users can read."""
    return mailboxes.by_imap(lambda timeout: connect(ADDRESS, IMAP_PORT, timeout),
                             [(user, PASSWORD) for user in USERS])
