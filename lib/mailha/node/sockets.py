# SPDX-License-Identifier: GPL-2.0-or-later
"""Listeners, local addresses and connections.

Who listens, and which addresses are here, is asked from the kernel, not by connecting: a connection
costs the service a process or a log line, and a port that takes connections may belong to another
program. The kernel's answer opens no connection and looks up no name, so it can neither disturb a
service nor hang on one.
"""

from __future__ import annotations

import errno
import os
import time
from socket import (AF_INET, AF_INET6, AF_NETLINK, AF_UNIX, SOCK_CLOEXEC, SOCK_RAW, SOCK_STREAM,
                    inet_ntop, inet_pton, socket)
from socket import timeout as SocketTimeout
from struct import pack, unpack_from
from typing import Callable, Iterator, NamedTuple, Union

from mailha.common import errors
from mailha.node.commands import ChildFailed, Children

Endpoint = Union[tuple[str, int], str]
"""A numeric address and a port, or the path of a unix socket."""

ANYWHERE = "any"
"""Any address: where only the port of a service is fixed."""

# The flags of a socket that takes connections (__SO_ACCEPTCON of linux/net.h, the only one shown).
_ACCEPTS = b"00010000"
_LISTENS = b" " + _ACCEPTS + b" "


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
        """Return the inodes of listening unix sockets by path; abstract ones begin with "@".

        A path may have several: a socket whose file was replaced listens on, unreachable.
        """
        path = self._proc + "/net/unix"
        try:
            with open(path, "rb") as file:
                table = file.read()
        except OSError as error:
            raise errors.Failed(f"cannot list unix sockets: {path}: {error.strerror}",
                                remedy="mount /proc") from None
        found: dict[str, list[int]] = {}
        for line in table.split(b"\n"):
            # Most lines are connections and need not be split.
            if _LISTENS in line:
                fields = line.split(None, 7)
                if len(fields) == 8 and fields[3] == _ACCEPTS:
                    found.setdefault(os.fsdecode(fields[7]), []).append(int(fields[6]))
        return found

    def owned_inodes(self, pid: int, wanted: set[int] | None = None) -> set[int]:
        """Return the inodes of the sockets that the process holds; empty when it is gone.

        wanted: stop as soon as all of these are found. Raises errors.Failed when this user may not
        see them, because "it owns none" would be a false answer.
        """
        directory = f"{self._proc}/{pid}/fd"
        found: set[int] = set()
        try:
            descriptors = os.listdir(directory)
            for descriptor in descriptors:
                try:
                    target = os.readlink(f"{directory}/{descriptor}")
                except FileNotFoundError:
                    continue
                if target.startswith("socket:["):
                    found.add(int(target[8:-1]))
                    if wanted is not None and wanted <= found:
                        break
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ESRCH):
                raise errors.Failed(f"cannot see the sockets of process {pid}: {error.strerror}",
                                    remedy="run as root") from None
        return found

    def local_addresses(self) -> set[str]:
        """Return every address of this machine that can be bound now, as the kernel writes it.

        The kernel's table is asked and no bind() tried: with net.ipv4.ip_nonlocal_bind, usual on
        nodes with floating addresses, bind() takes addresses that are not here.
        """
        try:
            return _addresses()
        except OSError as error:
            raise errors.Failed(f"cannot list local addresses: {error}") from None

    def connect(self, endpoint: Endpoint, timeout: float) -> ClientSocket:
        """Return a connection to ("192.0.2.1", 143) or to a unix socket's path.

        Numeric addresses only, "localhost" included: names ask servers that may be dead. Raises
        ConnectionFailed, whose cause says what happened.
        """
        return connect(endpoint, timeout)


# Addresses: how they are written, and what a listener on one of them serves

_MAPPED = bytes(10) + b"\xff\xff"


def canonical(address: str) -> str:
    """Return the address in the one way that the kernel writes it; "" when it is not numeric.

    An IPv4-mapped IPv6 address becomes the IPv4 address, because it serves IPv4 clients. The
    scope of a link-local address ("%eth0") is dropped.
    """
    text = address.partition("%")[0].strip("[]")
    for family in (AF_INET, AF_INET6):
        try:
            data = inet_pton(family, text)
        except (OSError, ValueError):
            continue
        if data[:12] == _MAPPED and len(data) == 16:
            return inet_ntop(AF_INET, data[12:])
        return inet_ntop(family, data)
    return ""


def listens(listener: TcpListener, host: str, port: int) -> bool:
    """Return whether the listener takes connections to host and port.

    host: a numeric address, "localhost" (either family will do: a machine may have no IPv6),
    ANYWHERE, or a wildcard as in configurations: "*", "" or "0.0.0.0" (all IPv4), "::" (all IPv6).

    A listener on "::" takes IPv4 too unless it is for IPv6 only; one on "::ffff:192.0.2.1" takes
    IPv4 alone.
    """
    if listener.port != port:
        return False
    if host == ANYWHERE:
        return True
    if host == "localhost":
        return listens(listener, "127.0.0.1", port) or listens(listener, "::1", port)
    wanted = canonical("0.0.0.0" if host in ("*", "") else host)
    if not wanted:
        return False
    own = canonical(listener.address)
    if own == wanted:
        return True
    if ":" in wanted:
        return own == "::"
    return own == "0.0.0.0" or (own == "::" and not listener.only6)


def is_local(address: str, local: set[str]) -> bool:
    """Return whether a service here can bind the address.

    local: what Sockets.local_addresses() returned. A wildcard can always be bound; of 127.0.0.0/8
    every address as soon as one is here.
    """
    if address in ("*", "", ANYWHERE):
        return True
    wanted = canonical("127.0.0.1" if address == "localhost" else address)
    if wanted in ("0.0.0.0", "::") or wanted in local:
        return True
    return wanted.startswith("127.") and "127.0.0.1" in local


def addresses_of(children: Children, name: str, timeout: float) -> list[str]:
    """Return the numeric addresses of a host name, each once.

    In a child, because the resolver has long timeouts of its own. Raises errors.Failed, whose
    reason says why there are none.
    """
    try:
        said = children.run(["getent", "ahosts", "--", name], timeout=timeout).stdout
    except ChildFailed as error:
        raise errors.Failed("unknown host name" if error.exit_code == 2 else error.reason) from None
    words = [line.split() for line in said.decode("ascii", "replace").splitlines()]
    found = list(dict.fromkeys(each[0] for each in words if each and canonical(each[0])))
    if not found:
        raise errors.Failed("it has no address")
    return found


# A connection to a service, with a deadline on everything

_CAUSES = {errno.ECONNREFUSED: "refused", errno.ECONNRESET: "reset", errno.EPIPE: "reset",
           errno.ENOENT: "missing", errno.ETIMEDOUT: "timeout", errno.EHOSTUNREACH: "unreachable",
           errno.ENETUNREACH: "unreachable", errno.EADDRNOTAVAIL: "unreachable"}


class ConnectionFailed(errors.Failed):
    """A service did not answer as a service does.

    cause: "refused" (nobody listens), "missing" (no such unix socket), "timeout" (no answer),
    "reset" (cut), "closed" (ended before the answer was complete), "unreachable", "flood" (more
    than the limit without a line end), "other".
    """

    def __init__(self, reason: str, cause: str) -> None:
        super().__init__(reason)
        self.cause = cause


def connect(endpoint: Endpoint, timeout: float) -> ClientSocket:
    """Return a connection; "localhost" means 127.0.0.1 and, when that is refused, ::1."""
    if not isinstance(endpoint, str) and endpoint[0] == "localhost":
        deadline = time.monotonic() + timeout
        try:
            return _connect(("127.0.0.1", endpoint[1]), timeout)
        except ConnectionFailed as error:
            if error.cause not in ("refused", "unreachable"):
                raise
            first = error
        try:
            return _connect(("::1", endpoint[1]), max(0.001, deadline - time.monotonic()))
        except ConnectionFailed as error:
            # Without IPv6 the second failure says nothing; the first one does.
            raise (error if error.cause in ("timeout", "reset") else first) from None
    return _connect(endpoint, timeout)


def _connect(endpoint: Endpoint, timeout: float) -> ClientSocket:
    """Return a connection to a numeric address or a unix socket."""
    address: str | tuple[str, int]
    if isinstance(endpoint, str):
        family, address = AF_UNIX, endpoint
    else:
        # A scope ("fe80::1%eth0") is the kernel's to read, so the text goes on as it is.
        if not canonical(endpoint[0]):
            raise ConnectionFailed(f"cannot connect to {describe(endpoint)}: not a numeric "
                                   "address", "other")
        family, address = (AF_INET6 if ":" in endpoint[0] else AF_INET), endpoint
    deadline = time.monotonic() + timeout
    connection = None
    try:
        connection = socket(family, SOCK_STREAM | SOCK_CLOEXEC, 0)
        while True:
            connection.settimeout(_left(deadline))
            try:
                connection.connect(address)
                return ClientSocket(connection, describe(endpoint))
            except BlockingIOError:
                # The queue of a unix socket is full: the service takes no connections now.
                time.sleep(min(0.02, _left(deadline)))
    except (OSError, OverflowError, ValueError) as error:
        if connection is not None:
            connection.close()
        raise _failure(f"cannot connect to {describe(endpoint)}", error) from None


class ClientSocket:
    """A stream to a service. Use it in a with block: it is closed at the end.

    Every failure is a ConnectionFailed; its cause says what happened.
    """

    def __init__(self, connected: socket, name: str) -> None:
        self._socket = connected
        self._name = name
        self._buffer = b""

    def send(self, data: bytes, timeout: float = 5.0) -> None:
        """Send all of it; the service may be slow to take it, but not slower than the timeout."""
        try:
            self._socket.settimeout(_left(time.monotonic() + timeout))
            self._socket.sendall(data)
        except OSError as error:
            raise _failure(f"cannot send to {self._name}", error) from None

    def receive(self, limit: int, timeout: float) -> bytes:
        """Return what comes next, at most limit bytes; b"" when the service has closed."""
        if self._buffer:
            data, self._buffer = self._buffer[:limit], self._buffer[limit:]
            return data
        try:
            self._socket.settimeout(_left(time.monotonic() + timeout))
            return self._socket.recv(limit)
        except OSError as error:
            raise _failure(f"no answer from {self._name} within {timeout:g} s", error) from None

    def receive_line(self, timeout: float, limit: int = 65536) -> bytes:
        """Return the next line without its end (LF or CRLF).

        timeout: for the whole line, however slowly it trickles in.
        """
        deadline = time.monotonic() + timeout
        while b"\n" not in self._buffer:
            if len(self._buffer) > limit:
                raise ConnectionFailed(f"{self._name} sent {len(self._buffer)} bytes without a "
                                       "line end", "flood")
            try:
                self._socket.settimeout(_left(deadline))
                piece = self._socket.recv(16384)
            except OSError as error:
                raise _failure(f"no line from {self._name} within {timeout:g} s", error) from None
            if not piece:
                raise ConnectionFailed(f"{self._name} closed the connection after "
                                       f"{self._buffer[:80]!r}", "closed")
            self._buffer += piece
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line[:-1] if line.endswith(b"\r") else line

    def close(self) -> None:
        """Close the connection; a second time does nothing."""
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


def _left(deadline: float) -> float:
    """Return the seconds until the deadline. Raises SocketTimeout when there are none."""
    left = deadline - time.monotonic()
    if left <= 0:
        raise SocketTimeout("timed out")
    return left


def _failure(subject: str, error: Exception) -> ConnectionFailed:
    """Return the error that says what could not be done with a connection, and why."""
    if isinstance(error, SocketTimeout):
        return ConnectionFailed(f"{subject}: no answer in time", "timeout")
    number = getattr(error, "errno", None)
    text = getattr(error, "strerror", None) or str(error)
    return ConnectionFailed(f"{subject}: {text}", _CAUSES.get(number or 0, "other"))


# Paths of unix sockets, of which the kernel takes 107 bytes (unix(7), sun_path)

def connect_unix(connection: socket, path: str) -> None:
    """Connect to the socket at a path of any length; raises OSError as connect(2) does."""
    _use(path, connection.connect)


def bind(listener: socket, path: str) -> None:
    """Make the socket at a path of any length; raises OSError as bind(2) does."""
    _use(path, listener.bind)


def _use(path: str, call: Callable[[str], None]) -> None:
    """Call connect(2) or bind(2) with a short path of the same socket."""
    short, directory = through_directory(path)
    try:
        call(short)
    finally:
        os.close(directory)


def through_directory(path: str) -> tuple[str, int]:
    """Return a short path of the same socket, and the descriptor of its directory.

    The path is valid until the caller closes the descriptor. Raises OSError if the directory is not
    there.
    """
    directory, _, name = path.rpartition("/")
    descriptor = os.open(directory or "/", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    return f"/proc/self/fd/{descriptor}/{name}", descriptor


# The kernel's answers over netlink: listeners (sock_diag) and addresses (rtnetlink)

# Layouts and numbers are those of the kernel's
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
    """A TCP socket in LISTEN: family 4 or 6, address as text, port, the socket's inode.

    only6: a family 6 socket that does not also take IPv4 connections (IPV6_V6ONLY). group: the
    number of the control group in which it was made, which is the inode of its directory; 0 where
    the kernel does not say (before 5.8). waiting: connections that are not accepted yet.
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

    Raises OSError where the kernel has no sock_diag or forbids it.
    """
    found = []
    with netlink(NETLINK_SOCK_DIAG) as connection:
        for family in (AF_INET, AF_INET6):
            request = pack("=BBBBI48x", family, IPPROTO_TCP, 0, 0, 1 << TCP_LISTEN)
            for kind, payload in dump(connection, SOCK_DIAG_BY_FAMILY, request):
                if kind == SOCK_DIAG_BY_FAMILY:
                    found.append(parse_listener(payload))
    return found


def _addresses() -> set[str]:
    """Return all usable addresses of this network namespace. Raises OSError without rtnetlink."""
    with netlink(NETLINK_ROUTE) as connection:
        found = {parse_address(payload)
                 for kind, payload in dump(connection, RTM_GETADDR, pack("=B7x", 0))
                 if kind == RTM_NEWADDR}
    return found - {""}


def parse_listener(payload: bytes) -> TcpListener:
    """Return the listener in a struct inet_diag_msg. Raises errors.Failed when it is damaged."""
    if len(payload) < 72:
        raise errors.Failed("damaged socket from netlink")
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
    """Return the address in a struct ifaddrmsg, "" when no service can bind it (yet).

    An IPv6 address that duplicate address detection has not cleared cannot be bound; a
    server that tries dies of it.
    """
    if len(payload) < 8:
        raise errors.Failed("damaged address from netlink")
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
    """Ask for a whole table; return (type, payload) of its rows.

    A table that changed while it was read (NLM_F_DUMP_INTR) may lack rows, so it is read again.
    Raises OSError with the kernel's error number.
    """
    for serial in range(1, 6):
        header = pack("=IHHII", _HEADER_SIZE + len(request), kind, NLM_F_REQUEST | NLM_F_DUMP,
                      serial, 0)
        connection.send(header + request)
        rows, consistent = _rows(connection)
        if consistent:
            return rows
    raise OSError(errno.EAGAIN, "the table changes faster than it can be read")


def _rows(connection: socket) -> tuple[list[tuple[int, bytes]], bool]:
    """Return the rows of one answer, and whether the table stayed the same meanwhile."""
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
            raise errors.Failed("damaged message from netlink")
        length, kind, flags = unpack_from("=IHH", data, start)
        if length < _HEADER_SIZE or start + length > len(data):
            raise errors.Failed("damaged message from netlink")
        yield kind, flags, data[start + _HEADER_SIZE:start + length]
        start += length + -length % 4


def attributes(data: bytes, start: int, end: int) -> Iterator[tuple[int, bytes]]:
    """Yield (type, value) of each attribute (struct rtattr) between start and end."""
    while start + 4 <= end:
        length, kind = unpack_from("=HH", data, start)
        if length < 4 or start + length > end:
            raise errors.Failed("damaged attribute from netlink")
        yield kind & 0x3fff, data[start + 4:start + length]
        start += length + -length % 4
