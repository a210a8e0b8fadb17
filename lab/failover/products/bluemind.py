# SPDX-License-Identifier: GPL-2.0-or-later
"""BlueMind 4: mail comes in by SMTP through Postfix and LMTP into Cyrus, and is read by IMAP."""

from __future__ import annotations

from pathlib import Path
from typing import Callable, List, Mapping, Set

from bluemind.layout import DOMAIN, USERS
from bluemind.provision import ADDRESS, Provision
from bluemind.releases import DEFAULT
from failover import mailboxes
from failover.mail import MailSender, Smtp, accepts
from failover.product import Connect, Product, Reader, once_delivered
from mailserver.recipe import MAIL
from twonode.lab import Lab, LabError
from twonode.plan import Plan

SMTP_PORT = 25
IMAP_PORT = 143

SERVICES = "bluemind_services"

NEW_MAILBOX = f"new@{DOMAIN}"
"""A recipient that is added to Postfix on the active node just before the power cut."""

MESSAGES_PER_SECOND = 4.0

QUEUE_LIMIT = 60.0
"""Seconds for Postfix to deliver the acknowledged messages to the mailboxes."""

NEEDED = frozenset({"postgresql@15-main", "bm-core"})
"""Services that others need, so that the whole resource is restarted with them."""


class BlueMind(Product):
    """BlueMind with one shared disk.

    release: the release that the stand-in simulates, one of bluemind.releases.RELEASES.
    """

    name = "bluemind"
    introduction = """\
mailha keeps a mail server available on two nodes. This demo boots two real systems on this machine,
alice and bob, with one shared disk. systemd, Corosync, Pacemaker, fencing, PostgreSQL, Cyrus IMAP,
Postfix and nginx come from Debian, with BlueMind's unit names and paths. Debian has no BlueMind, so
the Java services of BlueMind 4.9 are stand-ins: bm-core and a dozen others. They report READY,
listen, reply, write and fail like the originals.
"""
    example = "bluemind-shared-storage"
    disks = {"bluemind": 1024}
    layers = (MAIL,)
    differences = {"ip=203.0.113.100": f"ip={ADDRESS}",
                   "/dev/mapper/bluemind": "/dev/san-bluemind"}
    main = SERVICES
    guarded = (SERVICES,)
    # PostgreSQL and Postfix by the units in which Debian really runs them.
    killed = ("postgresql@15-main", "bm-node", "bm-elasticsearch", "bm-core", "bm-ysnp",
              "bm-milter", "bm-cyrus-imapd", "bm-lmtpd", "postfix@-", "bm-hps", "bm-webserver",
              "bm-nginx", "bm-eas", "bm-mapi", "bm-php-fpm", "bm-sds-proxy", "bm-tika", "bm-xmpp")
    delivering = frozenset({"bm-ysnp", "bm-milter", "postfix@-"})
    reading = frozenset({"bm-cyrus-imapd", "bm-nginx"})

    def __init__(self, release: str = DEFAULT) -> None:
        """Choose a release. The introduction and the tests of the demo assume the default."""
        self.release = release
        self._provision = Provision(release)

    def provision(self, node: str, disk: Path, plan: Plan) -> None:
        """Install BlueMind on a node's disk."""
        self._provision.node(disk, Path(plan.image), [Path(layer) for layer in plan.layers])

    def prepare_shared(self, lab: Lab, say: Callable[[str], None]) -> None:
        """Make the directories, PostgreSQL's first databases and Postfix's queue."""
        say("filling the shared disk: PostgreSQL's databases, Postfix's queue, Cyrus's directories")
        self._provision.fill(lab.execute, lab.plan.nodes[0])

    def senders(self, connect: Connect) -> List[MailSender]:
        """Return one sender that delivers by SMTP to the floating address."""
        return [MailSender(lambda timeout: connect(ADDRESS, SMTP_PORT, timeout),
                           [user.email for user in USERS], MESSAGES_PER_SECOND, protocol=Smtp)]

    def look_for(self, wanted: Set[str], lab: Lab, places: Mapping[str, str], connect: Connect,
                 say: Callable[[str], None]) -> Set[str]:
        """Return the complete messages in the inboxes, once Postfix has emptied its queue."""
        say(f"looking for {len(wanted)} acknowledged messages in Cyrus, by IMAP")
        return once_delivered(lambda: by_imap(connect), wanted, QUEUE_LIMIT, say)

    def is_alone(self, service: str) -> bool:
        """Return True if no other service needs this one."""
        return service not in NEEDED

    def read(self, connect: Connect) -> Reader:
        """Return an IMAP client of the first user."""
        return mailboxes.log_in(lambda timeout: connect(ADDRESS, IMAP_PORT, timeout),
                                USERS[0].email, USERS[0].password)

    def kill(self, lab: Lab, node: str, service: str) -> None:
        """Send SIGKILL to the main process of a service, by PID: Postfix's unit has no main PID."""
        for process in self.processes(lab, node, service):
            lab.execute(node, ["kill", "-9", process], timeout=20)

    def processes(self, lab: Lab, node: str, service: str) -> Set[str]:
        """Return the main PID of a service."""
        if service.startswith("postfix"):
            output = lab.execute(node, ["cat", "/var/spool/postfix/pid/master.pid"], timeout=20,
                                 check=False).stdout
            return set(output.split())
        return super().processes(lab, node, service)


class ReplicatedBlueMind(BlueMind):
    """BlueMind whose configuration follows the active node."""

    over = ("config-sync.crm",)

    def change_configuration(self, lab: Lab, node: str) -> str:
        """Add a recipient to Postfix's map."""
        lab.execute(node, ["/bin/sh", "-euc", f"echo '{NEW_MAILBOX} x' >>/etc/postfix/mailboxes; "
                           "mailha sync push"], timeout=60)
        return f"{NEW_MAILBOX} was added to /etc/postfix/mailboxes"

    def serves_with_it(self, connect: Connect) -> bool:
        """Return True if Postfix accepts the new recipient. Sends no message."""
        try:
            return accepts(lambda timeout: connect(ADDRESS, SMTP_PORT, timeout), NEW_MAILBOX)
        except (OSError, LabError):
            return False


def product() -> Product:
    """Return BlueMind."""
    return ReplicatedBlueMind()


def by_imap(connect: Connect) -> Set[str]:
    """Return the Message-ID of every complete message that BlueMind's users can read."""
    return mailboxes.by_imap(lambda timeout: connect(ADDRESS, IMAP_PORT, timeout),
                             [(user.email, user.password) for user in USERS])
