# SPDX-License-Identifier: GPL-2.0-or-later
"""The sites that are measured. Each is installed by a script on a running machine."""

from __future__ import annotations

import os
from dataclasses import dataclass, field, replace
from typing import Mapping, NamedTuple, Sequence

from kopano import single
from kopano.provision import USERS
from mailserver import sites
from mailserver.recipe import POSTFIX
from twonode.lab import Provision
from twonode.layer import Recipe

POWER_CUT, PULLED_PLUG, SWITCHOVER = "power cut", "pulled plug", "switchover"

SUITE = os.environ.get("LAB_SUITE", "bookworm")
"""The Debian release of both pairs."""

IS_BEFORE_DEBIAN_13 = SUITE in ("bullseye", "bookworm")
"""True with Pacemaker 2, which needs two seconds to start or stop a systemd resource."""

PACEMAKER_3_TARGETS = {(POWER_CUT, "SMTP"): 0.6, (SWITCHOVER, "SMTP"): 1.5}

_POSTFIX_UNIT = "postfix@-" if IS_BEFORE_DEBIAN_13 else "postfix"


class Account(NamedTuple):
    """The user who gets the messages."""

    address: str
    login: str
    password: str


@dataclass(frozen=True)
class Site:
    """A mail site on one machine.

    directories: the pair built by hand moves these to the shared disk.
    units: that pair starts these, in this order.
    targets: (fault, figure) -> the largest allowed ratio of mailha's time to that pair's time.
        It guards what docs/benchmarks.md shows, with a margin for the host's varying speed.
    has_sender: a real Postfix sends during the faults.
    mebibytes: the size of the mail disk.
    slowness: the clients' pauses and time limits are this many times as long.
    """

    title: str
    archive: Recipe
    script: str
    account: Account
    directories: Sequence[str]
    units: Sequence[str]
    targets: Mapping[tuple[str, str], float]
    faults: Sequence[str] = (SWITCHOVER, POWER_CUT)
    provision: Sequence[Provision] = ()
    disks: Mapping[str, int] = field(default_factory=dict)
    has_watchdog: bool = False
    has_drbd: bool = False
    has_sender: bool = False
    mebibytes: int = 1024
    slowness: int = 1

    @property
    def has_nftables(self) -> bool:
        """True if the nodes get nftables, with which mailha pauses new connections."""
        return "nftables" in self.archive.packages


_NO_SLOWER = {(fault, figure): 1.0 for fault in (POWER_CUT, SWITCHOVER)
              for figure in ("SMTP", "IMAP", "new message")}

_ANNA = Account("anna@shop.example", "anna@shop.example", sites.PASSWORD)

_DOVECOT = Site(
    "Dovecot, Postfix", sites.FOR_WITNESSED_TOWN, sites.SHOP, _ANNA,
    ("/var/vmail", "/var/spool/postfix"), ("dovecot", _POSTFIX_UNIT),
    {(POWER_CUT, "SMTP"): 0.75, (SWITCHOVER, "SMTP"): 0.75, (SWITCHOVER, "IMAP"): 1.45}
    if IS_BEFORE_DEBIAN_13 else PACEMAKER_3_TARGETS)

SITES = {
    "dovecot": replace(_DOVECOT, has_sender=True),
    "watchdog": replace(_DOVECOT, title="Dovecot, Postfix; watchdog", targets={},
                        faults=(PULLED_PLUG,), has_watchdog=True),
    "drbd": replace(_DOVECOT, title="Dovecot, Postfix; DRBD on emulated kernels", targets={},
                    has_drbd=True, mebibytes=256, slowness=10),
    "full": Site(
        "full site", sites.FOR_PROVIDER, sites.PROVIDER, _ANNA,
        ("/var/vmail", "/var/spool/postfix", "/var/lib/mysql", "/var/lib/redis", "/var/lib/rspamd"),
        ("mariadb", "redis-server", "rspamd", "dovecot", "postfix@-", "apache2"), _NO_SLOWER),
    "kopano": Site(
        "Kopano (stand-in)", POSTFIX, single.SCRIPT,
        Account(USERS[0].email, USERS[0].login, USERS[0].password),
        ("/var/lib/kopano", "/var/lib/mysql", "/var/spool/postfix"),
        ("mariadb", "kopano-server", "kopano-dagent", "kopano-gateway", _POSTFIX_UNIT,
         "kopano-spooler", "kopano-ical", "kopano-monitor"), _NO_SLOWER,
        provision=[single.provisioner(SUITE)], disks=single.DISKS),
}
