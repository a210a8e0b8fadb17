# SPDX-License-Identifier: GPL-2.0-or-later
"""Tell clients that their connections were lost with the other node.

A valid reset needs a sequence number that only the client still knows. So this node sends a packet
with a wrong number. The client answers with an ACK that has the right one (RFC 5961), and the
kernel answers that with a reset, unless it has the connection.
"""

from __future__ import annotations

import contextlib
import socket
from struct import pack, unpack
from typing import Callable, Sequence

from mailha.node.machine import Machine
from mailha.services.clients import connections
from mailha.services.clients.connections import ClientConnection

PAUSES = (0, 3, 12, 30, 30, 60)
"""Seconds before each round. A packet may get lost, and a provider may route the address late."""

_SYN, _ACK = 0x02, 0x10

_PACKETS = (_SYN | _ACK, _ACK)
"""Linux's NAT discards most ACKs with a wrong number, but passes a SYN+ACK. The ACK is for other
routers, and makes this node's own firewall expect the answer."""


def time_limit(count: int, rate: int) -> float:
    """Return the seconds after which wake() must have ended, even on a busy node."""
    return 2 * (sum(PAUSES) + len(PAUSES) * count / rate)


def wake(
    machine: Machine, lost: Sequence[ClientConnection], rate: int, is_wanted: Callable[[], bool]
) -> None:
    """Send all rounds, to `rate` connections a second. Return early once is_wanted() is False."""
    addresses = {connection.address for connection in lost}
    ports = {connection.port for connection in lost}
    for pause in PAUSES:
        for _ in range(pause):
            machine.clock.sleep(1)
            if not is_wanted():
                return
        local = machine.sockets.local_addresses()
        living = connections.established(machine, addresses, ports)
        lost = [connection for connection in lost if connection not in living]
        for connection in lost:
            if not is_wanted():
                return
            if connection.address in local:
                send(connection)
                machine.clock.sleep(1 / rate)


def send(connection: ClientConnection) -> bool:
    """Send the packets for one connection. Return False if a route or the firewall refuses one."""
    family = socket.AF_INET6 if ":" in connection.address else socket.AF_INET
    sent = 0
    for flags in _PACKETS:
        # A shared socket would fill up with the packets for local hosts that are switched off.
        with (
            contextlib.suppress(OSError),
            socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw,
        ):
            raw.bind((connection.address, 0))
            raw.sendto(_segment(family, connection, flags), (connection.client, 0))
            sent += 1
    return sent == len(_PACKETS)


def _segment(family: int, connection: ClientConnection, flags: int) -> bytes:
    """Return a TCP header without options, in which both sequence numbers are 0."""

    def header(checksum: int) -> bytes:
        ports, words, window = (connection.port, connection.client_port), 5, 1024
        return pack("!HH8xBBHH2x", *ports, words << 4, flags, window, checksum)

    # The pseudo-headers of IPv4 and IPv6 differ only in order and padding, which a sum ignores.
    covered = socket.inet_pton(family, connection.address)
    covered += socket.inet_pton(family, connection.client)
    covered += pack("!HH", socket.IPPROTO_TCP, len(header(0))) + header(0)
    return header(-sum(unpack(f"!{len(covered) // 2}H", covered)) % 0xFFFF)
