# SPDX-License-Identifier: GPL-2.0-or-later
"""Listeners, local addresses and connections.

This module queries the kernel for listeners and addresses instead of connecting. A connection costs
the service a process or a log line, and an open port may belong to another program. The query opens
no connection and resolves no name, so it cannot disturb a service or hang on one.
"""

from __future__ import annotations

import errno
import os
import time
from socket import (AF_INET, AF_INET6, AF_NETLINK, AF_UNIX, SOCK_CLOEXEC, SOCK_RAW, SOCK_STREAM,
                    SO_LINGER, SOL_SOCKET, TCP_QUICKACK, inet_ntop, inet_pton, socket)
from socket import timeout as SocketTimeout
from struct import pack, unpack_from
from typing import Callable, Iterator, NamedTuple, Union

from mailha.common import errors
from mailha.node.commands import ChildFailed, Children

Endpoint = Union[tuple[str, int], str]
"""A numeric address and a port, or the path of a unix socket."""

ANY_ADDRESS = "any"
"""Matches any address, for services where only the port is known."""

# The flags of a listening socket: __SO_ACCEPTCON in linux/net.h, the only flag that /proc shows.
_LISTENING_FLAGS = b"00010000"
_LISTENING_FIELD = b" " + _LISTENING_FLAGS + b" "


class Sockets:
    """The sockets of our network namespace."""

    def __init__(self, root: str = "") -> None:
        self._proc = root + "/proc"

    def listeners(self) -> list[TcpListener]:
        """Return every TCP listener, IPv4 and IPv6."""
        try:
            return _listeners()
        except OSError as error:
            raise errors.Failed(f"cannot list listening sockets: {error}") from None

    def unix_listeners(self) -> dict[str, list[int]]:
        """Return the inodes of listening unix sockets by path. Abstract paths begin with "@".

        A path can have several inodes, because a socket whose file was replaced keeps listening,
        although clients cannot reach it.
        """
        path = self._proc + "/net/unix"
        try:
            with open(path, "rb") as file:
                table = file.read()
        except OSError as error:
            raise errors.Failed(f"cannot list unix sockets: {path}: {error.strerror}",
                                remedy="mount /proc") from None
        inodes: dict[str, list[int]] = {}
        for line in table.split(b"\n"):
            # Most lines are connections and need not be split.
            if _LISTENING_FIELD in line:
                fields = line.split(None, 7)
                if len(fields) == 8 and fields[3] == _LISTENING_FLAGS:
                    inodes.setdefault(os.fsdecode(fields[7]), []).append(int(fields[6]))
        return inodes

    def owned_inodes(self, pid: int, targets: set[int] | None = None) -> set[int]:
        """Return the inodes of the sockets that the process holds; empty if it has exited.

        targets: stop as soon as all these inodes are found.

        Raises errors.Failed if permission is denied, because an empty result would be wrong.
        """
        directory = f"{self._proc}/{pid}/fd"
        inodes: set[int] = set()
        try:
            descriptors = os.listdir(directory)
            for descriptor in descriptors:
                try:
                    target = os.readlink(f"{directory}/{descriptor}")
                except FileNotFoundError:
                    continue
                if target.startswith("socket:["):
                    inodes.add(int(target[8:-1]))
                    if targets is not None and targets <= inodes:
                        break
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ESRCH):
                raise errors.Failed(f"cannot list the sockets of process {pid}: {error.strerror}",
                                    remedy="run as root") from None
        return inodes

    def local_addresses(self) -> set[str]:
        """Return all local addresses that can be bound now, in canonical form.

        This reads the kernel's table instead of trying bind(). With net.ipv4.ip_nonlocal_bind,
        which is common on nodes with floating addresses, bind() also accepts non-local addresses.
        """
        try:
            return _addresses()
        except OSError as error:
            raise errors.Failed(f"cannot list local addresses: {error}") from None

    def connect(self, endpoint: Endpoint, timeout: float) -> ClientSocket:
        """Connect to ("192.0.2.1", 143) or to the path of a unix socket.

        Only numeric addresses and "localhost" are allowed, because a name server may be down.
        Raises ConnectionFailed.
        """
        return connect(endpoint, timeout)

    def knock(self, endpoint: tuple[str, int], timeout: float) -> str:
        """Return "" if a port is open, else a ConnectionFailed.cause. The server sees no client.

        fail2ban can count any session without a login. So the handshake's last packet is held
        back, and a reset is sent in its place, as in HAProxy's checks.
        """
        try:
            with socket(AF_INET6 if ":" in endpoint[0] else AF_INET) as client:
                client.setsockopt(IPPROTO_TCP, TCP_QUICKACK, 0)
                client.setsockopt(SOL_SOCKET, SO_LINGER, pack("ii", 1, 0))
                client.settimeout(timeout)
                client.connect(endpoint)
        except OSError as error:
            return _failure("", error).cause
        return ""


# Address formats, and the addresses that a listener serves

_IPV4_MAPPED_PREFIX = bytes(10) + b"\xff\xff"


def ports_and_paths(sockets: Sockets) -> set[str]:
    """Return the TCP ports and unix sockets on which any process is listening."""
    return {*(str(listener.port) for listener in sockets.listeners()), *sockets.unix_listeners()}


def canonical(address: str) -> str:
    """Return the address in canonical form; "" if it is not numeric.

    An IPv4-mapped IPv6 address becomes the IPv4 address, because it serves IPv4 clients. The scope
    of a link-local address ("%eth0") is dropped.
    """
    text = address.partition("%")[0].strip("[]")
    for family in (AF_INET, AF_INET6):
        try:
            data = inet_pton(family, text)
        except (OSError, ValueError):
            continue
        if data[:12] == _IPV4_MAPPED_PREFIX and len(data) == 16:
            return inet_ntop(AF_INET, data[12:])
        return inet_ntop(family, data)
    return ""


def listens(listener: TcpListener, host: str, port: int) -> bool:
    """Return True if the listener accepts connections to host and port.

    host: a numeric address, "localhost", ANY_ADDRESS, or a wildcard from a configuration file.
        "localhost" matches IPv4 or IPv6, because a machine may lack IPv6. The wildcards are "*", ""
        and "0.0.0.0" for all IPv4 addresses, and "::" for all IPv6 addresses.

    A listener on "::" also accepts IPv4, unless it is IPv6-only. A listener on "::ffff:192.0.2.1"
    accepts only IPv4.
    """
    if listener.port != port:
        return False
    if host == ANY_ADDRESS:
        return True
    if host == "localhost":
        return listens(listener, "127.0.0.1", port) or listens(listener, "::1", port)
    target = canonical("0.0.0.0" if host in ("*", "") else host)
    if not target:
        return False
    bound = canonical(listener.address)
    if bound == target:
        return True
    if ":" in target:
        return bound == "::"
    return bound == "0.0.0.0" or (bound == "::" and not listener.only6)


def is_local(address: str, local: set[str]) -> bool:
    """Return True if a service on this machine can bind the address.

    local: the result of Sockets.local_addresses().

    A wildcard can always be bound. All of 127.0.0.0/8 can be bound if 127.0.0.1 is configured.
    """
    if address in ("*", "", ANY_ADDRESS):
        return True
    target = canonical("127.0.0.1" if address == "localhost" else address)
    if target in ("0.0.0.0", "::") or target in local:
        return True
    return target.startswith("127.") and "127.0.0.1" in local


def resolve_host(children: Children, name: str, timeout: float) -> list[str]:
    """Resolve a host name to its numeric addresses, without duplicates.

    The lookup runs in a child, because the resolver has long timeouts. Raises errors.Failed if no
    address is found.
    """
    try:
        output = children.run(["getent", "ahosts", "--", name], timeout=timeout).stdout
    except ChildFailed as error:
        raise errors.Failed("unknown host name" if error.exit_code == 2 else error.reason) from None
    rows = [line.split() for line in output.decode("ascii", "replace").splitlines()]
    addresses = list(dict.fromkeys(row[0] for row in rows if row and canonical(row[0])))
    if not addresses:
        raise errors.Failed("it has no address")
    return addresses


# Client connections, with a timeout on every operation

_CAUSES = {errno.ECONNREFUSED: "refused", errno.ECONNRESET: "reset", errno.EPIPE: "reset",
           errno.ENOENT: "missing", errno.ETIMEDOUT: "timeout", errno.EHOSTUNREACH: "unreachable",
           errno.ENETUNREACH: "unreachable", errno.EADDRNOTAVAIL: "unreachable"}


class ConnectionFailed(errors.Failed):
    """A connection to a service failed.

    cause: "refused" (nothing is listening), "missing" (the unix socket does not exist), "timeout",
        "reset", "closed" (before the reply was complete), "unreachable", "flood" (a line exceeds
        the limit), or "other".
    """

    def __init__(self, reason: str, cause: str) -> None:
        super().__init__(reason)
        self.cause = cause


def connect(endpoint: Endpoint, timeout: float) -> ClientSocket:
    """Connect to an endpoint. For "localhost", try 127.0.0.1 and, if that is refused, ::1."""
    if not isinstance(endpoint, str) and endpoint[0] == "localhost":
        deadline = time.monotonic() + timeout
        try:
            return _connect(("127.0.0.1", endpoint[1]), timeout)
        except ConnectionFailed as error:
            if error.cause not in ("refused", "unreachable"):
                raise
            ipv4_error = error
        try:
            return _connect(("::1", endpoint[1]), max(0.001, deadline - time.monotonic()))
        except ConnectionFailed as error:
            # A machine may lack IPv6, so report the IPv4 error unless something seems to be at ::1.
            raise (error if error.cause in ("timeout", "reset") else ipv4_error) from None
    return _connect(endpoint, timeout)


def _connect(endpoint: Endpoint, timeout: float) -> ClientSocket:
    """Return a connection to a numeric address or a unix socket."""
    address: str | tuple[str, int]
    if isinstance(endpoint, str):
        family, address = AF_UNIX, endpoint
    else:
        # Pass the text on unchanged, to keep a scope such as "fe80::1%eth0".
        if not canonical(endpoint[0]):
            raise ConnectionFailed(f"cannot connect to {describe(endpoint)}: not a numeric "
                                   "address", "other")
        family, address = (AF_INET6 if ":" in endpoint[0] else AF_INET), endpoint
    deadline = time.monotonic() + timeout
    connection = None
    try:
        connection = socket(family, SOCK_STREAM | SOCK_CLOEXEC, 0)
        while True:
            connection.settimeout(_time_left(deadline))
            try:
                connection.connect(address)
                return ClientSocket(connection, describe(endpoint))
            except BlockingIOError:
                # The backlog of the unix socket is full, so wait and retry.
                time.sleep(min(0.02, _time_left(deadline)))
    except (OSError, OverflowError, ValueError) as error:
        if connection is not None:
            connection.close()
        raise _failure(f"cannot connect to {describe(endpoint)}", error) from None


class ClientSocket:
    """A stream connection to a service. Use it in a with block, which closes it.

    Every failure raises ConnectionFailed.
    """

    def __init__(self, connected: socket, name: str) -> None:
        self._socket = connected
        self._name = name
        self._buffer = b""

    def send(self, data: bytes, timeout: float = 5.0) -> None:
        """Send all the data within the timeout."""
        try:
            self._socket.settimeout(_time_left(time.monotonic() + timeout))
            self._socket.sendall(data)
        except OSError as error:
            raise _failure(f"cannot send to {self._name}", error) from None

    def receive(self, limit: int, timeout: float) -> bytes:
        """Receive at most limit bytes; return b"" if the service has closed the connection."""
        if self._buffer:
            data, self._buffer = self._buffer[:limit], self._buffer[limit:]
            return data
        try:
            self._socket.settimeout(_time_left(time.monotonic() + timeout))
            return self._socket.recv(limit)
        except OSError as error:
            raise _failure(f"no reply from {self._name} within {timeout:g} s", error) from None

    def receive_line(self, timeout: float, limit: int = 65536) -> bytes:
        """Return the next line without its line ending (LF or CRLF).

        timeout: applies to the whole line, even if it arrives in several parts.
        """
        deadline = time.monotonic() + timeout
        while b"\n" not in self._buffer:
            if len(self._buffer) > limit:
                raise ConnectionFailed(f"{self._name} sent {len(self._buffer)} bytes without a "
                                       "line ending", "flood")
            try:
                self._socket.settimeout(_time_left(deadline))
                chunk = self._socket.recv(16384)
            except OSError as error:
                raise _failure(f"no line from {self._name} within {timeout:g} s", error) from None
            if not chunk:
                raise ConnectionFailed(f"{self._name} closed the connection after "
                                       f"{self._buffer[:80]!r}", "closed")
            self._buffer += chunk
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line[:-1] if line.endswith(b"\r") else line

    def close(self) -> None:
        """Close the connection. A second call does nothing."""
        self._socket.close()

    def __enter__(self) -> ClientSocket:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def describe(endpoint: Endpoint) -> str:
    """Return the endpoint for a message: 192.0.2.1:143, [::1]:143, /run/x.sock."""
    if isinstance(endpoint, str):
        return endpoint
    host, port = endpoint
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _time_left(deadline: float) -> float:
    """Return the seconds until the deadline. Raises SocketTimeout if it has passed."""
    remaining = deadline - time.monotonic()
    if remaining <= 0:
        raise SocketTimeout("timed out")
    return remaining


def _failure(subject: str, error: Exception) -> ConnectionFailed:
    """Convert a socket error to ConnectionFailed.

    subject: the start of the message.
    """
    if isinstance(error, SocketTimeout):
        return ConnectionFailed(f"{subject}: timed out", "timeout")
    number = getattr(error, "errno", None)
    text = getattr(error, "strerror", None) or str(error)
    return ConnectionFailed(f"{subject}: {text}", _CAUSES.get(number or 0, "other"))


# Unix socket paths longer than the kernel's limit of 107 bytes (unix(7), sun_path)

def connect_unix(connection: socket, path: str) -> None:
    """Connect to the socket at a path of any length; raises OSError as connect(2) does."""
    _call_with_short_path(path, connection.connect)


def bind(listener: socket, path: str) -> None:
    """Bind the socket to a path of any length; raises OSError as bind(2) does."""
    _call_with_short_path(path, listener.bind)


def _call_with_short_path(path: str, call: Callable[[str], None]) -> None:
    """Call connect(2) or bind(2) with a short path to the same socket."""
    short, directory = short_path(path)
    try:
        call(short)
    finally:
        os.close(directory)


def short_path(path: str) -> tuple[str, int]:
    """Return a short path to the same socket, and a descriptor of its directory.

    The path is valid until the caller closes the descriptor. Raises OSError if the directory does
    not exist.
    """
    directory, _, name = path.rpartition("/")
    descriptor = os.open(directory or "/", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    return f"/proc/self/fd/{descriptor}/{name}", descriptor


# Netlink queries: listeners (sock_diag) and addresses (rtnetlink)

# The layouts and constants come from the kernel's
# include/uapi/linux/{netlink,inet_diag,sock_diag,rtnetlink,if_addr}.h.
NETLINK_ROUTE, NETLINK_SOCK_DIAG = 0, 4
NLMSG_ERROR, NLMSG_DONE = 2, 3
NLM_F_REQUEST, NLM_F_DUMP, NLM_F_DUMP_INTR = 0x1, 0x300, 0x10
SOCK_DIAG_BY_FAMILY = 20
RTM_GETADDR, RTM_NEWADDR = 22, 20
IPPROTO_TCP, TCP_LISTEN = 6, 10
INET_DIAG_SKV6ONLY, INET_DIAG_CGROUP_ID = 11, 21
IFA_ADDRESS, IFA_LOCAL, IFA_FLAGS = 1, 2, 8
IFA_F_OPTIMISTIC, IFA_F_DADFAILED, IFA_F_TENTATIVE = 0x04, 0x08, 0x40

_HEADER_SIZE = 16
_NETLINK_TIMEOUT = 2.0


class TcpListener(NamedTuple):
    """A TCP socket in the LISTEN state.

    family: 4 or 6.
    only6: True for an IPv6 socket that does not accept IPv4 connections (IPV6_V6ONLY).
    group: the id (directory inode) of the control group that created the socket; 0 before kernel
        5.8.
    waiting: the number of connections that have not been accepted yet.
    """

    family: int
    address: str
    port: int
    inode: int
    only6: bool = False
    group: int = 0
    waiting: int = 0


def _listeners() -> list[TcpListener]:
    """Return all TCP listeners of this network namespace, IPv4 and IPv6.

    Raises OSError if the kernel lacks or forbids sock_diag.
    """
    listeners = []
    with netlink(NETLINK_SOCK_DIAG) as connection:
        for family in (AF_INET, AF_INET6):
            request = pack("=BBBBI48x", family, IPPROTO_TCP, 0, 0, 1 << TCP_LISTEN)
            for kind, payload in dump(connection, SOCK_DIAG_BY_FAMILY, request):
                if kind == SOCK_DIAG_BY_FAMILY:
                    listeners.append(parse_listener(payload))
    return listeners


def _addresses() -> set[str]:
    """Return all usable addresses of this network namespace. Raises OSError without rtnetlink."""
    with netlink(NETLINK_ROUTE) as connection:
        addresses = {parse_address(payload)
                     for kind, payload in dump(connection, RTM_GETADDR, pack("=B7x", 0))
                     if kind == RTM_NEWADDR}
    return addresses - {""}


def parse_listener(payload: bytes) -> TcpListener:
    """Parse a struct inet_diag_msg. Raises errors.Failed if it is malformed."""
    if len(payload) < 72:
        raise errors.Failed("malformed socket from netlink")
    family = payload[0]
    port = unpack_from(">H", payload, 4)[0]
    waiting, inode = unpack_from("=I8xI", payload, 56)
    only6, group = False, 0
    for kind, value in attributes(payload, 72, len(payload)):
        if kind == INET_DIAG_SKV6ONLY:
            only6 = value[:1] == b"\1"
        elif kind == INET_DIAG_CGROUP_ID and len(value) == 8:
            group = unpack_from("=Q", value)[0]
    if family == AF_INET:
        return TcpListener(4, inet_ntop(AF_INET, payload[8:12]), port, inode, False, group, waiting)
    return TcpListener(6, inet_ntop(AF_INET6, payload[8:24]), port, inode, only6, group, waiting)


def parse_address(payload: bytes) -> str:
    """Return the address in a struct ifaddrmsg; "" if a service cannot bind it (yet).

    An IPv6 address cannot be bound until it has passed duplicate address detection. A server that
    tries to bind it earlier exits with an error.
    """
    if len(payload) < 8:
        raise errors.Failed("malformed address from netlink")
    family, flags = payload[0], payload[2]
    address = local = b""
    for kind, value in attributes(payload, 8, len(payload)):
        if kind == IFA_ADDRESS:
            address = value
        elif kind == IFA_LOCAL:
            local = value
        elif kind == IFA_FLAGS and len(value) == 4:
            flags = unpack_from("=I", value)[0]
    if flags & IFA_F_DADFAILED or (flags & IFA_F_TENTATIVE and not flags & IFA_F_OPTIMISTIC):
        return ""
    # On a point-to-point link IFA_ADDRESS is the other end.
    value = local or address
    if family == AF_INET and len(value) == 4:
        return inet_ntop(AF_INET, value)
    if family == AF_INET6 and len(value) == 16:
        return inet_ntop(AF_INET6, value)
    return ""


def netlink(protocol: int) -> socket:
    """Return a netlink socket for one of the kernel's protocols."""
    connection = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, protocol)
    connection.settimeout(_NETLINK_TIMEOUT)
    return connection


def dump(connection: socket, kind: int, request: bytes) -> list[tuple[int, bytes]]:
    """Request a whole table and return (type, payload) for each row.

    If the table changes during the dump (NLM_F_DUMP_INTR), rows may be missing, so it is read
    again. Raises OSError with the kernel's errno.
    """
    for serial in range(1, 6):
        header = pack("=IHHII", _HEADER_SIZE + len(request), kind, NLM_F_REQUEST | NLM_F_DUMP,
                      serial, 0)
        connection.send(header + request)
        rows, consistent = _read_rows(connection)
        if consistent:
            return rows
    raise OSError(errno.EAGAIN, "the table changes faster than it can be read")


def _read_rows(connection: socket) -> tuple[list[tuple[int, bytes]], bool]:
    """Return the rows of one dump, and True if the table did not change during the dump."""
    rows: list[tuple[int, bytes]] = []
    consistent = True
    while True:
        for kind, flags, payload in messages(connection.recv(1 << 17)):
            consistent = consistent and not flags & NLM_F_DUMP_INTR
            if kind == NLMSG_DONE:
                return rows, consistent
            if kind == NLMSG_ERROR:
                number = -unpack_from("=i", payload)[0] if len(payload) >= 4 else errno.EIO
                raise OSError(number, os.strerror(number))
            rows.append((kind, payload))


def messages(data: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield (type, flags, payload) of each message in one datagram. Raises errors.Failed."""
    start = 0
    while start < len(data):
        if start + _HEADER_SIZE > len(data):
            raise errors.Failed("malformed message from netlink")
        length, kind, flags = unpack_from("=IHH", data, start)
        if length < _HEADER_SIZE or start + length > len(data):
            raise errors.Failed("malformed message from netlink")
        yield kind, flags, data[start + _HEADER_SIZE:start + length]
        start += length + -length % 4


def attributes(data: bytes, start: int, end: int) -> Iterator[tuple[int, bytes]]:
    """Yield (type, value) of each attribute (struct rtattr) between start and end."""
    while start + 4 <= end:
        length, kind = unpack_from("=HH", data, start)
        if length < 4 or start + length > end:
            raise errors.Failed("malformed attribute from netlink")
        yield kind & 0x3fff, data[start + 4:start + length]
        start += length + -length % 4
