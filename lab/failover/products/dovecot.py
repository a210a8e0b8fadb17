# SPDX-License-Identifier: GPL-2.0-or-later
"""Dovecot behind Postfix, both Debian's own: examples/dovecot-shared-storage.

Letters come in by SMTP from outside, and users send letters to others. Those wait in Postfix's
queue, since no other mail server can be reached from the laboratory.
"""

from __future__ import annotations

from pathlib import Path
from typing import Callable, List, Mapping, Set

from failover import mail, mailboxes
from failover.behind_postfix import (ADDRESS, IMAP_PORT, POSTFIX, QUEUE_LIMIT, SMTP_PORT,
                                     BehindPostfix)
from failover.mail import Postman, Smtp, whole_letter
from failover.product import Connect, Move, Reader, once_delivered
from mailserver import dovecot
from mailserver.dovecot import DIRECTORY, DOMAIN, PASSWORD
from mailserver.recipe import DOVECOT
from twonode.lab import Lab
from twonode.plan import Plan

SUBMISSION_PORT = 587

USERS = ("anna", "boris", "clara")
OTHERS = ("friend@elsewhere.example",)

LETTERS_PER_SECOND = 4.0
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

MARK = "=== LETTER"
QUEUED = f"""
cd /var/spool/postfix
for letter in $(find active deferred incoming -type f -printf '%f\\n'); do
    echo; echo '{MARK}'; postcat -bhq $letter || :
done
"""


class Phone(Smtp):
    """A user who has logged in before he sends."""

    def __init__(self, connect: mail.Connect) -> None:
        super().__init__(connect)
        self.login(f"{USERS[0]}@{DOMAIN}", PASSWORD)


class Dovecot(BehindPostfix):
    """See above."""

    name = "dovecot"
    introduction = """\
mailha keeps a mail server available on two nodes. Here they are two real systems on this machine,
alice and bob: systemd, Corosync, Pacemaker, fencing, Postfix and Dovecot are Debian's own.
anna@example.com has a mailbox. Letters come in from outside by SMTP, and anna sends some to others.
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
        """Make the disk, and do on the nodes what the README says."""
        say("making the shared disk, with an empty directory for the mail")
        for node in lab.plan.nodes:
            lab.execute(node, ["/bin/sh", "-euc", NODE], timeout=120)
        lab.execute(lab.plan.nodes[0], ["/bin/sh", "-euc", DISK], timeout=120)

    def postmen(self, connect: Connect) -> List[Postman]:
        """Return who brings letters for the users, and a user who writes to others."""
        return [Postman(lambda timeout: connect(ADDRESS, SMTP_PORT, timeout),
                        [f"{user}@{DOMAIN}" for user in USERS], LETTERS_PER_SECOND, protocol=Smtp),
                Postman(lambda timeout: connect(ADDRESS, SUBMISSION_PORT, timeout), OTHERS,
                        SENT_PER_SECOND, protocol=Phone)]

    def read(self, connect: Connect) -> Reader:
        """Return an IMAP client of the first user."""
        return mailboxes.log_in(lambda timeout: connect(ADDRESS, IMAP_PORT, timeout),
                                f"{USERS[0]}@{DOMAIN}", PASSWORD)

    def look_for(self, wanted: Set[str], lab: Lab, places: Mapping[str, str], connect: Connect,
                 say: Callable[[str], None]) -> Set[str]:
        """Return the messages that users can read whole, and those that wait for other servers."""
        say(f"looking for {len(wanted)} acknowledged messages, as their users and in the queue")
        return once_delivered(
            lambda: by_imap(connect) | in_queue(lab, places.get("postfix", "")), wanted,
            QUEUE_LIMIT, say)


def product() -> BehindPostfix:
    """Return Dovecot with Postfix."""
    return Dovecot()


def by_imap(connect: Connect) -> Set[str]:
    """Return the Message-ID of every letter that the users can read whole."""
    return mailboxes.by_imap(lambda timeout: connect(ADDRESS, IMAP_PORT, timeout),
                             [(f"{user}@{DOMAIN}", PASSWORD) for user in USERS])


def in_queue(lab: Lab, node: str) -> Set[str]:
    """Return the Message-ID of every whole letter that waits in Postfix's queue on a node."""
    said = lab.execute(node, ["/bin/sh", "-euc", QUEUED], timeout=60).stdout
    found = {whole_letter(letter.encode().strip(b"\n").splitlines())
             for letter in said.split(MARK)[1:]}
    return {message_id for message_id in found if message_id}
