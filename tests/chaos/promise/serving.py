# SPDX-License-Identifier: GPL-2.0-or-later
"""What a site serves: to a sender, to a reader, and by its services and their ports."""

from __future__ import annotations

import contextlib
import imaplib
import time
from typing import Callable, NamedTuple

from bare_machines import ADDRESS
from chaos.harm import NODES
from chaos.promise.pair import Look, Pair
from chaos.promise.sites import Site
from failover import mailboxes
from failover.mail import SENDER, create_message
from twonode.lab import LabError

ACCEPTS, DELIVERS, LOGIN, OLD_MAIL = "accepts mail", "delivers mail", "login", "old mail"
MAIL = frozenset({ACCEPTS, DELIVERS, LOGIN, OLD_MAIL})

STEADY = 2.0
"""A service counts when it has run for this many seconds."""

DELIVERY = 6.0

CALM = 6.0
"""A partial site is final when it has not changed for this many seconds, and nothing starts."""

LIMIT = 200.0
"""The most seconds to wait for a start."""

_NO_ANSWER = (OSError, imaplib.IMAP4.error, LabError)


class Layout(NamedTuple):
    """What the active node has, and the standby has not."""

    units: list[str]
    services: list[str]
    ports: list[str]
    uids: list[int]
    addresses: list[str]
    mounts: list[list[str]]

    @classmethod
    def between(cls, active: Look, standby: Look) -> Layout:
        """Compare the nodes of a healthy pair."""
        units = []
        for unit in sorted(set(active.units) - set(standby.units)):
            is_startable = unit.endswith((".service", ".socket", ".timer", ".path", ".target"))
            if is_startable and not unit.startswith(("mailha-", "systemd-", "user")):
                units.append(unit)
        services = [unit for unit in units if unit in active.ages]
        uids = set()
        for unit in services:
            uids.update(active.uids[unit])
        return cls(
            units,
            services,
            sorted(port for port, unit in active.ports.items() if unit in services),
            sorted(uids - {0}),
            active.addresses,
            active.mounts,
        )

    def is_shared(self, path: str) -> bool:
        """Return True if a path is on a shared disk."""
        return any(f"{path}/".startswith(f"{point}/") for _, _, point in self.mounts)


Served = dict[str, str]
"""The node that serves each thing: a word of MAIL, a service, or a port."""


class Client:
    """Finds out what a site serves."""

    def __init__(self, pair: Pair, site: Site, layout: Layout) -> None:
        self._pair = pair
        self._site = site
        self._layout = layout
        self._first_message = ""
        self._programs = {*layout.services, *(f"port {port}" for port in layout.ports)}
        self.everything = frozenset(self._programs | MAIL)

    def now(self) -> Served:
        """Return what is served now."""
        served, holder = self._look()
        return {**served, **self._use_mail(holder)}

    def finally_served(self, is_idle: Callable[[], bool], node: str | None = None) -> Served:
        """Return what is served once a start has ended.

        is_idle: True if nothing is starting. node: where everything is expected.
        """
        deadline = time.monotonic() + LIMIT
        last, since = None, time.monotonic()
        while True:
            served, holder = self._look()
            is_quiet = is_idle()
            if is_quiet:
                served.update(self._use_mail(holder))
            if served != last or not is_quiet:
                last, since = served, time.monotonic()
            is_in_place = node is None or set(served.values()) == {node}
            is_complete = is_in_place and set(served) == self.everything
            if is_complete or is_quiet and time.monotonic() - since > CALM:
                return served
            if time.monotonic() > deadline:
                return self.now()
            time.sleep(1.5)

    def _look(self) -> tuple[Served, str]:
        """Return the services and ports, and the node with the floating address."""
        served, holder = {}, ""
        for node in NODES:
            look = self._pair.look(node)
            running = [unit for unit in self._layout.services if look.ages.get(unit, 0) > STEADY]
            ports = [f"port {port}" for port, unit in look.ports.items() if unit in running]
            served.update(dict.fromkeys(self._programs.intersection([*running, *ports]), node))
            holder = node if look.has_address else holder
        return served, holder

    def _use_mail(self, holder: str) -> Served:
        """Send a message, and read the mailbox."""
        if not holder:
            return {}
        user = self._site.user
        port, protocol = self._site.intake
        message = create_message(1, user.address)
        self._first_message = self._first_message or message.message_id
        works = set()
        with contextlib.suppress(*_NO_ANSWER):
            with contextlib.closing(protocol(self._connect(port))) as server:
                server.sock.settimeout(DELIVERY)
                server.sendmail(SENDER, [user.address], message.text)
                works.add(ACCEPTS)
        with contextlib.suppress(*_NO_ANSWER):
            reader = mailboxes.log_in(self._connect(143), user.login, user.password, DELIVERY)
            works.add(LOGIN)
            deadline = time.monotonic() + DELIVERY
            while True:
                answer, counts = reader.select("INBOX", readonly=True)
                has_mail = answer == "OK" and int(counts[0] or 0)
                readable = mailboxes.fetch(reader, "1:*") if has_mail else set()
                if self._first_message in readable:
                    works.add(OLD_MAIL)
                if message.message_id in readable:
                    works.add(DELIVERS)
                if DELIVERS in works or ACCEPTS not in works or time.monotonic() > deadline:
                    break
                time.sleep(0.4)
            reader.logout()
        return dict.fromkeys(works, holder)

    def _connect(self, port: int) -> mailboxes.Connect:
        return lambda timeout: self._pair.lab.connect(ADDRESS, port, timeout)
