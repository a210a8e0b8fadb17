# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask Dovecot's master which of its services are full, as `doveadm service status` does.

The master answers on its own socket, which clients cannot fill. doveadm itself is not used, because
it also connects to the config and stats services, which have limits too.
"""

from __future__ import annotations

from typing import Collection, NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services.causes import Obstacle

SOCKET = "master"
"""The name of the socket in Dovecot's base_dir."""

SERVICE_BY_PROTOCOL = {
    "imap": "imap-login",
    "pop3": "pop3-login",
    "smtp": "submission-login",
    "sieve": "managesieve-login",
    "lmtp": "lmtp",
}
"""The service that sends each banner."""

SHARED_SERVICES = ("auth", "anvil", "config", "stats")
"""The services to which a new process connects before it sends a banner."""

_SESSIONS = ("imap", "pop3", "submission", "managesieve")
CLIENT_SERVICES = (*_SESSIONS, *(f"{name}-login" for name in _SESSIONS))
"""The services that users connect to. A short wait for lmtp is normal, and users do not see it."""

RECENT = 60.0
"""A service counts as full for this many seconds after it had no room for a client."""


class ServiceStatus(NamedTuple):
    """What the master reports about one service.

    is_full: True if the service has no room for another client at this moment.
    was_full: True if a client has recently met the limit.
    """

    name: str
    process_limit: int
    client_limit: int
    is_full: bool
    was_full: bool

    def to_obstacle(self) -> Obstacle:
        """Return the finding that names the limit, in the words of Dovecot's log."""
        limit = f"process_limit ({self.process_limit})"
        if self.client_limit > 1:
            clients = f"client_limit ({self.client_limit})"
            limit = clients if self.process_limit == 1 else f"{limit} and {clients}"
        return Obstacle(
            f"Dovecot is full: service {self.name} has reached {limit}",
            remedy="raise the limit, and run 'doveadm reload'",
        )


def read(machine: Machine, path: str, timeout: float) -> list[ServiceStatus]:
    """Return the status of each service. Raises errors.Failed if the master does not answer."""
    deadline = machine.clock.monotonic() + timeout
    services = []
    with machine.sockets.connect(path, timeout) as connection:
        connection.send(b"VERSION\tmaster-client\t1\t0\nSERVICE-STATUS\n", timeout)
        while line := connection.receive_line(max(0.1, deadline - machine.clock.monotonic())):
            if not line.startswith(b"VERSION\t"):
                services.append(_parse(line.decode("utf-8", "replace"), machine.clock.wall()))
    return services


def _parse(line: str, now: float) -> ServiceStatus:
    name, *fields = line.split("\t")
    try:
        count, available, process_limit, client_limit, _, _, _, last_drop = map(int, fields[:8])
    except ValueError:
        raise errors.Failed(f"unexpected reply from Dovecot's master: {line[:80]!r}") from None
    is_full = count >= process_limit and not available
    return ServiceStatus(name, process_limit, client_limit, is_full, 0 <= now - last_drop < RECENT)


def find_full(services: list[ServiceStatus], names: Collection[str]) -> Obstacle | None:
    """Return a finding if one of the named services is full, or was a moment ago."""
    for service in services:
        if service.name in names and (service.is_full or service.was_full):
            return service.to_obstacle()
    return None
