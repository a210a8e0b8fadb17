# SPDX-License-Identifier: GPL-2.0-or-later
"""Debian's Dovecot behind Debian's Postfix: examples/dovecot-shared-storage.

Messages arrive by SMTP, and users submit outgoing mail. That mail stays in Postfix's queue, because
the lab cannot reach another mail server.
"""

from __future__ import annotations

from pathlib import Path
from typing import Callable, List, Mapping, Set

from failover import mail, mailboxes
from failover.behind_postfix import (ADDRESS, IMAP_PORT, POSTFIX, QUEUE_LIMIT, SMTP_PORT,
                                     BehindPostfix)
from failover.mail import MailSender, Smtp, complete_message_id
from failover.product import Connect, Move, Reader, once_delivered
from mailserver import dovecot
from mailserver.dovecot import DIRECTORY, DOMAIN, PASSWORD
from mailserver.recipe import DOVECOT
from twonode.lab import Lab
from twonode.plan import Plan

SUBMISSION_PORT = 587

USERS = ("anna", "boris", "clara")
OTHERS = ("friend@elsewhere.example",)

MESSAGES_PER_SECOND = 4.0
SENT_PER_SECOND = 1.0

# The example's README, on both nodes.
NODE = f"""
{dovecot.USER}
install -d -o root -g root -m 755 {DIRECTORY}
postconf -P smtp/unix/smtp_bind_address={ADDRESS} relay/unix/smtp_bind_address={ADDRESS}
postconf -M submission/inet="submission inet n - y - - smtpd"
postconf -P submission/inet/smtpd_sasl_auth_enable=yes
# The image has no links for init scripts, without which "enable" gives up.
export SYSTEMCTL_SKIP_SYSV=1
systemctl enable --quiet --now mailha-postfix
sync
"""

DISK = f"""
tune2fs -o journal_data /dev/san-dovecot >/dev/null
mount /dev/san-dovecot /mnt
install -d -o vmail -g vmail /mnt{DIRECTORY}
umount /mnt
"""

MARK = "=== MESSAGE"
QUEUED = f"""
cd /var/spool/postfix
for queue_id in $(find active deferred incoming -type f -printf '%f\\n'); do
    echo; echo '{MARK}'; postcat -bhq $queue_id || :
done
"""


class Phone(Smtp):
    """An SMTP client that logs in before it sends."""

    def __init__(self, connect: mail.Connect) -> None:
        super().__init__(connect)
        self.login(f"{USERS[0]}@{DOMAIN}", PASSWORD)


class Dovecot(BehindPostfix):
    """Dovecot behind Postfix, with one shared disk."""

    name = "dovecot"
    introduction = """\
mailha keeps a mail server available on two nodes. This demo boots two real systems on this machine,
alice and bob. systemd, Corosync, Pacemaker, fencing, Postfix and Dovecot come from Debian.
anna@example.com has a mailbox. Messages arrive by SMTP, and anna sends mail to other domains.
"""
    example = "dovecot-shared-storage"
    disks = {"dovecot": 384}
    layers = (DOVECOT,)
    differences = {"ip=203.0.113.100": f"ip={ADDRESS}", "/dev/mapper/mail": "/dev/san-dovecot"}
    main = "dovecot_imapd"
    killed = ("dovecot", POSTFIX)
    moves_after = (Move("dovecot", "dovecot_imapd", "bob"),)

    def provision(self, node: str, disk: Path, plan: Plan) -> None:
        """Write the configuration of Dovecot and of Postfix: Debian's, with the example's lines."""
        dovecot.provision(disk, plan, USERS)

    def prepare_shared(self, lab: Lab, say: Callable[[str], None]) -> None:
        """Create the disk, and run the README's steps on the nodes."""
        say("creating the shared disk, with an empty mail directory")
        for node in lab.plan.nodes:
            lab.execute(node, ["/bin/sh", "-euc", NODE], timeout=120)
        lab.execute(lab.plan.nodes[0], ["/bin/sh", "-euc", DISK], timeout=120)

    def senders(self, connect: Connect) -> List[MailSender]:
        """Return one sender of incoming mail, and one user who submits outgoing mail."""
        return [MailSender(lambda timeout: connect(ADDRESS, SMTP_PORT, timeout),
                           [f"{user}@{DOMAIN}" for user in USERS], MESSAGES_PER_SECOND,
                           protocol=Smtp, label="messages accepted by SMTP"),
                MailSender(lambda timeout: connect(ADDRESS, SUBMISSION_PORT, timeout), OTHERS,
                           SENT_PER_SECOND, protocol=Phone, label="messages sent by a user")]

    def read(self, connect: Connect) -> Reader:
        """Return an IMAP client of the first user."""
        return mailboxes.log_in(lambda timeout: connect(ADDRESS, IMAP_PORT, timeout),
                                f"{USERS[0]}@{DOMAIN}", PASSWORD)

    def look_for(self, wanted: Set[str], lab: Lab, places: Mapping[str, str], connect: Connect,
                 say: Callable[[str], None]) -> Set[str]:
        """Return the complete messages in the inboxes and in Postfix's queue."""
        say(f"looking for {len(wanted)} acknowledged messages by IMAP and in the queue")
        return once_delivered(
            lambda: by_imap(connect) | in_queue(lab, places.get("postfix", "")), wanted,
            QUEUE_LIMIT, say)


def product() -> BehindPostfix:
    """Return Dovecot with Postfix."""
    return Dovecot()


def by_imap(connect: Connect) -> Set[str]:
    """Return the Message-ID of every complete message that the users can read."""
    return mailboxes.by_imap(lambda timeout: connect(ADDRESS, IMAP_PORT, timeout),
                             [(f"{user}@{DOMAIN}", PASSWORD) for user in USERS])


def in_queue(lab: Lab, node: str) -> Set[str]:
    """Return the Message-ID of every complete message in Postfix's queue on a node."""
    output = lab.execute(node, ["/bin/sh", "-euc", QUEUED], timeout=60).stdout
    message_ids = {complete_message_id(message.encode().strip(b"\n").splitlines())
                   for message in output.split(MARK)[1:]}
    return {message_id for message_id in message_ids if message_id}
