# SPDX-License-Identifier: GPL-2.0-or-later
"""The examples on which an administrator acts: their resources, services and parameters."""

from __future__ import annotations

from typing import Callable, NamedTuple

from bluemind.layout import USERS as BLUEMIND_USERS
from chaos import acts
from chaos.acts import Act, update
from chaos.laboratory import Account
from failover.mail import Lmtp, Smtp
from failover.product import Product
from failover.products import bluemind, cyrus, kopano
from kopano.provision import USERS as KOPANO_USERS


class Names(NamedTuple):
    """The resources that the acts name, each by its field in capitals.

    second: a further resource with an agent of mailha.
    """

    group: str
    guard: str
    filesystem: str
    address: str
    server: str
    second: str
    sync: str


class Example(NamedTuple):
    """An example with config-sync.

    server: the key of faults.SERVICES.
    user, tester: see sites.Site.
    disk: the mount point of the mail disk.
    intake: the port and the protocol by which mail arrives.
    services: resource -> a pattern for the names of its units, and of its programs.
    own_acts: the acts that only this example has.
    """

    server: str
    product: Callable[[], Product]
    user: Account
    tester: Account
    intake: tuple[int, type[Smtp]]
    disk: str
    names: Names
    services: dict[str, str]
    own_acts: dict[str, Act]

    @property
    def acts(self) -> dict[str, Act]:
        """All acts by their names."""
        return {**acts.ACTS, **self.own_acts}


class _Cyrus(cyrus.Cyrus):
    over = ("../config-sync/cyrus.crm",)
    guarded = ("cyrus_imapd", "postfix")


class _Kopano(kopano.Kopano):
    over = ("../config-sync/kopano.crm",)


_SENDER = "mailha-sync"

EXAMPLES = {
    "bluemind-shared-storage": Example(
        "bluemind",
        bluemind.ReplicatedBlueMind,
        Account(BLUEMIND_USERS[0].email, BLUEMIND_USERS[0].email, BLUEMIND_USERS[0].password),
        Account(BLUEMIND_USERS[1].email, BLUEMIND_USERS[1].email, BLUEMIND_USERS[1].password),
        (bluemind.SMTP_PORT, Smtp),
        "/srv/bluemind",
        Names(
            "bluemind",
            "bluemind_guard",
            "bluemind_disk",
            "bluemind_ip",
            "bluemind_services",
            "cyrus_storage",
            "bluemind_config",
        ),
        {"bluemind_services": "bm-.*|postgresql|postfix", "bluemind_config": _SENDER},
        {
            "missing-config": update("names a missing directory", "SERVER", "config_dir=/etc/bm5"),
            "fewer-services": update(
                "leaves out services that run",
                "SERVER",
                "services='postgresql node core ysnp cyrus lmtpd postfix nginx'",
            ),
            "unknown-service": update(
                "names an unknown service", "SERVER", "optional_services='tika eass'"
            ),
            "wrong-device": update("expects another disk", "SECOND", "device=/dev/san-other"),
        },
    ),
    "cyrus-shared-storage": Example(
        "cyrus",
        _Cyrus,
        Account(f"{cyrus.USERS[0]}@{cyrus.DOMAIN}", cyrus.USERS[0], cyrus.PASSWORD),
        Account(f"{cyrus.USERS[1]}@{cyrus.DOMAIN}", cyrus.USERS[1], cyrus.PASSWORD),
        (25, Smtp),
        "/var/spool/cyrus",
        Names(
            "cyrus",
            "cyrus_guard",
            "cyrus_spool",
            "cyrus_ip",
            "cyrus_imapd",
            "postfix",
            "cyrus_config",
        ),
        {"cyrus_imapd": "cyrus-imapd|cyrmaster", "postfix": "postfix", "cyrus_config": _SENDER},
        {
            "missing-config": update("names a missing file", "SERVER", "imapd_conf=/etc/imap.conf"),
            "wrong-user": update("names another user", "SERVER", "user=mail"),
            "local-queue": update(
                "puts the queue on the node's own disk", "SECOND", "queue_dir=/var/spool/queue"
            ),
            "wrong-device": Act(
                "expects another disk", "crm resource param cyrus_storage set device /dev/san-lib"
            ),
        },
    ),
    "kopano-shared-storage": Example(
        "kopano",
        _Kopano,
        Account(KOPANO_USERS[0].email, KOPANO_USERS[0].login, KOPANO_USERS[0].password),
        Account(KOPANO_USERS[1].email, KOPANO_USERS[1].login, KOPANO_USERS[1].password),
        (kopano.LMTP_PORT, Lmtp),
        "/var/lib/kopano",
        Names(
            "kopano",
            "kopano_guard",
            "kopano_fs",
            "kopano_ip",
            "kopano_services",
            "mysqld",
            "kopano_config",
        ),
        {"kopano_services": "kopano-.*", "mysqld": "mariadbd?", "kopano_config": _SENDER},
        {
            "missing-config": update(
                "names a missing directory", "SERVER", "config_dir=/etc/zarafa"
            ),
            "fewer-services": update(
                "leaves out services that run", "SERVER", "services='server dagent gateway'"
            ),
            "unknown-service": update(
                "names an unknown service", "SERVER", "optional_services='ical imap'"
            ),
            "direct-manager": update("lets the agent run the programs", "SERVER", "manager=direct"),
            "wrong-socket": update(
                "names another socket of the database", "SECOND", "socket=/run/mysql/mysql.sock"
            ),
        },
    ),
}
