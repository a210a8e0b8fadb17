# SPDX-License-Identifier: GPL-2.0-or-later
"""The clients' connections: in the kernel, and in the list on the mail disk.

The list has one connection on each line: "ADDRESS PORT CLIENT CLIENT_PORT".
"""

from __future__ import annotations

import contextlib
import os
from socket import AF_INET, AF_INET6, IPPROTO_TCP, inet_ntop
from struct import pack, unpack_from
from typing import Collection, Iterable, Iterator, NamedTuple

from mailha.common import errors
from mailha.node import files, sockets
from mailha.node.machine import Machine

MAX_CONNECTIONS = 20_000
MAX_SIZE = 100 * MAX_CONNECTIONS

_TRACKED_COUNT = "/proc/sys/net/netfilter/nf_conntrack_count"

# From the kernel's include/uapi/linux/netfilter/{nfnetlink_conntrack,nf_conntrack_*}.h
_NETLINK_NETFILTER, _CT_GET = 12, 0x101
_CTA_TUPLE_ORIG, _CTA_STATUS, _CTA_PROTOINFO = 1, 3, 4
_CTA_TUPLE_IP, _CTA_TUPLE_PROTO = 1, 2
_CTA_PROTO_SRC_PORT, _CTA_PROTO_DST_PORT = 2, 3
_CTA_PROTOINFO_TCP, _CTA_PROTOINFO_TCP_STATE = 1, 1
_IPS_ASSURED, _IPS_DST_NAT = 0x04, 0x20
_TRACKED_AS_ESTABLISHED = b"\3"

_TCP_ESTABLISHED = 1


class ClientConnection(NamedTuple):
    """A TCP connection, with the addresses that its packets have outside this node."""

    address: str
    port: int
    client: str
    client_port: int


def established(
    machine: Machine, addresses: Collection[str], ports: Collection[int]
) -> set[ClientConnection]:
    """Return the connections of other machines to these ports. Raises OSError or errors.Failed."""
    found = list(_of_sockets())
    # Without this test, the query would load connection tracking into the kernel.
    if machine.files.text(_TRACKED_COUNT).strip() not in ("", "0"):
        with contextlib.suppress(OSError):  # the kernel may lack nf_conntrack_netlink
            found += _translated()
    local, result = machine.sockets.local_addresses(), set()
    for connection in found:
        is_served = connection.address in addresses and connection.port in ports
        if is_served and connection.client not in local:
            result.add(connection)
    return result


def _of_sockets() -> Iterator[ClientConnection]:
    with sockets.netlink(sockets.NETLINK_SOCK_DIAG) as kernel:
        for family, layout in (AF_INET, ">4xHH4s12x4s"), (AF_INET6, ">4xHH16s16s"):
            request = pack("=BBBBI48x", family, IPPROTO_TCP, 0, 0, 1 << _TCP_ESTABLISHED)
            for _, row in sockets.dump(kernel, sockets.SOCK_DIAG_BY_FAMILY, request):
                port, client_port, address, client = unpack_from(layout, row)
                yield ClientConnection(_text(address), port, _text(client), client_port)


def _translated() -> Iterator[ClientConnection]:
    """Yield the connections that NAT passes on, as to a container. They have no socket here."""
    wanted = _IPS_ASSURED | _IPS_DST_NAT
    request = bytes(4) + pack("=HH", 8, _CTA_STATUS) + pack(">I", wanted)
    with sockets.netlink(_NETLINK_NETFILTER) as kernel:
        rows = sockets.dump(kernel, _CT_GET, request)
    for _, row in rows:
        entry = _members(row[4:])
        if int.from_bytes(entry[_CTA_STATUS], "big") & wanted != wanted:
            continue  # an older kernel ignores the filter in the request
        tcp = _members(entry.get(_CTA_PROTOINFO, b"")).get(_CTA_PROTOINFO_TCP, b"")
        if _members(tcp).get(_CTA_PROTOINFO_TCP_STATE) == _TRACKED_AS_ESTABLISHED:
            original = _members(entry[_CTA_TUPLE_ORIG])
            client, address = _members(original[_CTA_TUPLE_IP]).values()
            ports = _members(original[_CTA_TUPLE_PROTO])
            port = int.from_bytes(ports[_CTA_PROTO_DST_PORT], "big")
            client_port = int.from_bytes(ports[_CTA_PROTO_SRC_PORT], "big")
            yield ClientConnection(_text(address), port, _text(client), client_port)


def _members(data: bytes) -> dict[int, bytes]:
    return dict(sockets.attributes(data, 0, len(data)))


def _text(address: bytes) -> str:
    if len(address) == 4:
        return inet_ntop(AF_INET, address)
    return inet_ntop(AF_INET6, address).removeprefix("::ffff:")


def write(machine: Machine, path: str, listed: Iterable[ClientConnection], timeout: float) -> None:
    """Replace the list, if it has changed. Raises errors.Failed, also if the disk hangs."""
    lines = []
    for address, port, client, client_port in sorted(listed)[:MAX_CONNECTIONS]:
        lines.append(f"{address} {port} {client} {client_port}\n")
    content = "".join(lines).encode()

    def write_list() -> bytes:
        with contextlib.suppress(errors.Failed):
            if _content(path) == content:
                return b""
        machine.files.write_atomic(path, content, 0o600)
        return b""

    machine.children.bounded(write_list, timeout=timeout)


def read(machine: Machine, path: str, timeout: float) -> list[ClientConnection]:
    """Return the intact lines of the list. Raises errors.Failed, also if the disk hangs."""

    def read_list() -> bytes:
        return _content(path)

    text = machine.children.bounded(read_list, timeout=timeout).decode("ascii", "replace")
    result = []
    for line in text.split("\n")[:-1]:
        with contextlib.suppress(ValueError):
            address, port, client, client_port = line.split()
            if sockets.canonical(client) == client and 0 < int(client_port) < 65536:
                result.append(ClientConnection(address, int(port), client, int(client_port)))
    return result[:MAX_CONNECTIONS]


def _content(path: str) -> bytes:
    """Read the list. The directory may belong to a user, who must not choose where packets go."""
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            info = os.fstat(file.fileno())
            if info.st_uid != 0 or info.st_mode & 0o022:
                raise errors.Failed(f"other users than root can change {path}")
            return file.read(MAX_SIZE)
    except FileNotFoundError:
        return b""
    except OSError as error:
        raise files.failure("read", path, error) from None
