# SPDX-License-Identifier: GPL-2.0-or-later
"""Find out which TCP connections this machine's firewall admits, by trying them.

A test from the other node would mislead: a firewall may trust that node or ban it for a port scan,
and the standby has neither the floating address nor a listener. So the kernel's current rules are
loaded into a temporary network namespace, and clients connect from a second one. It does not matter
which program wrote the rules. A third namespace stands for the containers to which they forward.
No packet reaches a real interface, and the real rules are only read.
"""

from __future__ import annotations

import contextlib
import ctypes
import ipaddress
import os
import pathlib
import re
import select
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Callable, Iterable, Iterator, NamedTuple, Sequence

from mailha.common import errors
from mailha.node import routes
from mailha.node.commands import ChildMissing
from mailha.node.machine import Machine

FIREWALLD, FIREWALL_CMD = "firewalld.service", "/usr/bin/firewall-cmd"

TIMEOUT = 4.0
"""Timeout for reading or loading the rules, in seconds."""

HANDSHAKE_TIME = 0.1
"""Seconds to wait for connections. The kernel normally completes them within connect()."""

MAX_NETWORKS = 1000
MAX_SOCKETS = 500
MAX_TEXT_SIZE = 128 << 10

_CLONE_NEWNET, _IP_FREEBIND = 0x40000000, 15
_TCP_REPAIR, _TCP_REPAIR_QUEUE, _TCP_QUEUE_SEQ = 19, 20, 21
_REPAIR_OFF_QUIETLY, _RECEIVE_QUEUE, _SEND_QUEUE = -1, 1, 2
_SEQUENCE_NUMBER = 1 << 30

_ANSWER_PAUSE = "/proc/sys/net/ipv4/tcp_invalid_ratelimit"
_PICKS_UP = "/proc/sys/net/netfilter/nf_conntrack_tcp_loose"
"""Whether connection tracking accepts a connection without its SYN. Each namespace has its own."""

_FORWARDS = {4: "/proc/sys/net/ipv4/ip_forward", 6: "/proc/sys/net/ipv6/conf/all/forwarding"}
_TARGET = re.compile(r"(?:--to-destination|dnat(?: ip6?)? to) \[?([\da-f.:]+?)\]?:(\d+)(?![\w:\]])")

_ROUTER = {4: "169.254.0.1", 6: "fe80::1"}
_LINK = "address 02:00:00:00:00:01 arp off up"
"""Both ends have one MAC address, so they need no neighbor discovery, which rules could block."""

_IGNORED_TABLES = ("f2b-", "crowdsec", "mailha_hold_", "mailha_docker")
"""These tables close no port for good: lists of bans, which can be very large, a switchover's hold,
and the guard of Docker's proxy, which moves with the site.
"""


class Rules(NamedTuple):
    """A part of the firewall: a text, and the command that loads it."""

    command: Sequence[str]
    text: str


class Forwarding(NamedTuple):
    """A port of a container, to which the rules forward connections as Docker's do."""

    interface: str
    address: str
    port: int


def forwardings(machine: Machine, rules: Sequence[Rules], version: int) -> list[Forwarding]:
    """Return the targets of the rules that are on an inner interface. Raises errors.Failed."""
    ports: dict[str, set[int]] = {}
    for address, port in _TARGET.findall("\n".join(part.text for part in rules)):
        if (":" in address) == (version == 6) and not address.startswith(("127.", "::1")):
            ports.setdefault(address, set()).add(int(port))
    if not ports:
        return []
    outside, local = routes.outside_interfaces(machine, ()), machine.sockets.local_addresses()
    found = []
    for address in sorted(ports.keys() - local):
        interface = routes.interface_for(machine, address)
        if interface not in outside:
            found += [Forwarding(interface, address, port) for port in sorted(ports[address])]
    return found


def nft_rules(text: str) -> Rules:
    """Return rules in the language of nft."""
    return Rules(["nft", "-f", "-"], text)


def as_text(rules: Sequence[Rules]) -> str:
    """Return rules for the administrator to read. A huge part, such as a block list, is omitted."""
    text = ""
    for part in rules:
        text += f"# input of '{' '.join(part.command)}':\n"
        text += part.text if len(part.text) <= MAX_TEXT_SIZE else "# omitted: it is too long\n"
    return text


def runs_firewalld(machine: Machine) -> bool:
    """Return True if firewalld is running. FIREWALL_CMD could start it, through D-Bus."""
    return machine.files.exists(FIREWALL_CMD) \
        and machine.systemd.units([FIREWALLD])[FIREWALLD].active == "active"


def read(machine: Machine) -> list[Rules]:
    """Return the rules in the kernel; none if there is no firewall. Raises errors.Failed."""
    def output(*argv: str, accept: Sequence[int] = (0,)) -> str:
        try:
            return os.fsdecode(machine.children.run(argv, timeout=TIMEOUT, accept=accept).stdout)
        except ChildMissing:
            return ""

    parts = []
    iptables_chains = {}
    for family in ("ip", "ip6"):
        programs = [f"{family}tables-nft"]
        if machine.files.exists(f"/proc/net/{family}_tables_names"):
            programs.append(f"{family}tables-legacy")
        for program in programs:
            # iptables skips what only nft can express, and nft cannot load the chains of iptables.
            tables = dict(re.findall(r"(?ms)^\*(\w+)\n([^*].*?^COMMIT\n)",
                                     output(f"{program}-save", accept=(0, 1))))
            parts.append(Rules([f"{program}-restore"],
                               "".join(f"*{name}\n{body}" for name, body in tables.items())))
            for name, body in tables.items() if program.endswith("nft") else ():
                iptables_chains[family, name] = re.findall(r"(?m)^:(\S+)", body)
    if any("--match-set" in part.text for part in parts):
        parts.insert(0, Rules(["ipset", "restore"], output("ipset", "save")))
    native = ""
    for family, name in re.findall(r"(?m)^table (\w+) (\S+)", output("nft", "list", "tables")):
        if not name.startswith(_IGNORED_TABLES):
            table = output("nft", "--stateless", "list", "table", family, name)
            for chain in iptables_chains.get((family, name), ()):
                table = re.sub(rf"(?ms)^\tchain {re.escape(chain)} {{.*?^\t}}\n", "", table)
            native += table
    # firewalld needs only the library of nftables.
    if not native and not any("INPUT_ZONES" in part.text for part in parts) \
            and runs_firewalld(machine):
        raise errors.Failed("the rules of firewalld cannot be read without the nft command",
                            remedy="install the package nftables")
    # A table with an owner, such as firewalld's, would vanish when nft exits.
    parts.append(nft_rules(re.sub(r"(?m)^\tflags owner.*$", "", native)))
    return [part for part in parts if part.text]


def closed_ports(machine: Machine, rules: Sequence[Rules], address: str, ports: Sequence[int],
                 networks: Sequence[str] = ()) -> dict[int, list[str]]:
    """Return the ports that strangers cannot reach, each with those of the networks that can.

    Raises errors.Failed if the result is unknown.
    """
    if not rules:
        return {}
    version = ipaddress.ip_address(address).version
    stranger, targets = routes.STRANGER[version], forwardings(machine, rules, version)
    try:
        with _replica(machine, rules, address, ports, targets) as (_, clients):
            def admitted(attempts: list[tuple[str, int]]) -> list[tuple[str, int]]:
                passed = []
                for first in range(0, len(attempts), MAX_SOCKETS):
                    batch = attempts[first:first + MAX_SOCKETS]
                    passed += clients.submit(_connect, address, batch).result()
                return passed

            public = admitted([(stranger, port) for port in ports])
            closed = [port for port in ports if (stranger, port) not in public]
            attempts = {}
            for network in networks:
                attempts.update({(network, port): (_member(network), port) for port in closed})
            # A rate limit makes an open port look closed. So try the closed ports again, and then
            # one that is known to be open.
            again = [(stranger, port) for port in closed] + public[:1]
            passed = set(admitted([*attempts.values(), *again])) if closed else set(again)
    except OSError as error:
        raise errors.Failed(f"cannot test in a network namespace: {error.strerror}") from None
    if passed.intersection(again) != set(public[:1]):
        raise errors.Failed("the rules limit the rate of connections")
    return {port: [network for network in networks if attempts[network, port] in passed]
            for port in closed}


def blocks_resets(machine: Machine, rules: Sequence[Rules], address: str, ports: Sequence[int],
                  provoke: Callable[[int, str, int], bool]) -> bool:
    """Return True if the rules keep a client from learning that its connection is lost.

    ports: the first one that strangers can reach is tested. Without one, the result is False.
    provoke: sends the packets that lead to a reset, given the port, the client and its port. It
        returns False if one of them is refused.
    Raises errors.Failed or OSError if the result is unknown.
    """
    if not rules:
        return False
    stranger = routes.STRANGER[ipaddress.ip_address(address).version]
    with _replica(machine, rules, address, ports) as (server, clients):
        public = clients.submit(_connect, address, [(stranger, port) for port in ports]).result()
        if not public:
            return False
        _, port = public[0]
        # This client answers each packet. A real one answers when the packets are repeated.
        clients.submit(pathlib.Path(machine.root + _ANSWER_PAUSE).write_text, "0").result()
        with clients.submit(_lost_connection, stranger, address, port).result() as lost:
            if not server.submit(provoke, port, stranger, lost.getsockname()[1]).result():
                return True
            return not select.select([lost], [], [], 5 * HANDSHAKE_TIME)[0]


def _lost_connection(source: str, address: str, port: int) -> socket.socket:
    """Return an established socket that has sent no packet, so that the server does not know it."""
    client = socket.socket(_family(address))
    client.setsockopt(socket.SOL_IP, _IP_FREEBIND, 1)
    client.bind((source, 0))
    client.setsockopt(socket.SOL_TCP, _TCP_REPAIR, 1)
    for queue in _RECEIVE_QUEUE, _SEND_QUEUE:
        client.setsockopt(socket.SOL_TCP, _TCP_REPAIR_QUEUE, queue)
        client.setsockopt(socket.SOL_TCP, _TCP_QUEUE_SEQ, _SEQUENCE_NUMBER)
    client.connect((address, port))
    client.setsockopt(socket.SOL_TCP, _TCP_REPAIR, _REPAIR_OFF_QUIETLY)
    return client


def named_networks(rules: Sequence[Rules], version: int) -> list[str]:
    """Return each network that occurs in the rules, and so may be treated specially.

    Raises errors.Failed if those cannot stand for all clients.
    """
    text = "\n".join(part.text for part in rules)
    if re.search(r"-m (geoip|asn|mac|time)\b|\b(ether saddr|meta (hour|day))\b", text):
        raise errors.Failed("the rules select clients by country, MAC address or time")
    address = r"\d+(?:\.\d+){3}" if version == 4 else r"[\da-f]*:[\da-f]*:[\da-f:]*"
    networks: set[ipaddress.IPv4Network | ipaddress.IPv6Network] = set()
    for first, prefix, last in re.findall(rf"({address})(?:(/\d+)|-({address}))?", text):
        with contextlib.suppress(ValueError):
            if last:
                networks.update(ipaddress.summarize_address_range(ipaddress.ip_address(first),
                                                                  ipaddress.ip_address(last)))
            else:
                networks.add(ipaddress.ip_network(first + prefix, strict=False))
    if len(networks) > MAX_NETWORKS:
        raise errors.Failed(f"the rules name more than {MAX_NETWORKS} networks")
    return sorted(str(network) for network in networks if int(network.network_address) and not (
        network.is_loopback or network.is_multicast or network.is_link_local
        or network.is_reserved))


def _member(network: str) -> str:
    """Return an address of a network. Those at its ends often have rules of their own."""
    parsed = ipaddress.ip_network(network)
    return str(parsed[parsed.num_addresses * 5 // 7])


@contextlib.contextmanager
def _replica(machine: Machine, rules: Sequence[Rules], address: str, ports: Sequence[int],
             targets: Sequence[Forwarding] = ()
             ) -> Iterator[tuple[ThreadPoolExecutor, ThreadPoolExecutor]]:
    """Listen behind a copy of the rules, and yield the threads of the server and of the clients.

    Each namespace belongs to one thread and its children, and ends with that thread.
    """
    version = ipaddress.ip_address(address).version
    interface = routes.interface_for(machine, address)
    targets = [target for target in targets if target.interface != interface]
    bridges = {target.address: target.interface for target in targets}
    existing = {"lo", interface, *bridges.values()}
    # nft refuses some rules unless their interface exists.
    others = [name for _, name in socket.if_nameindex() if name not in existing
              and any(name in part.text for part in rules)]

    def ip(*commands: str) -> None:
        machine.children.run(["ip", f"-{version}", "-batch", "-"], timeout=TIMEOUT,
                             stdin="\n".join(["link set lo up", *commands, ""]).encode())

    def listen(numbers: Iterable[int]) -> None:
        for port in numbers:
            listeners.enter_context(socket.create_server(("", port), family=_family(address),
                                                         backlog=2 * MAX_NETWORKS))

    def forward(container_thread: int) -> None:
        pathlib.Path(machine.root + _FORWARDS[version]).write_text("1")
        commands = []
        for name in sorted(set(bridges.values())):
            peer = f"peer name {name} netns {container_thread}"
            commands += [f"link add name {name} type veth {peer}", f"link set dev {name} {_LINK}"]
        ip(*commands, *(f"route add {host} dev {name}" for host, name in bridges.items()))

    def contain() -> None:
        commands = [f"link set dev {name} {_LINK}" for name in sorted(set(bridges.values()))]
        # Each container answers through its own bridge.
        for table, (host, name) in enumerate(bridges.items(), 1000):
            commands += [f"route add local {host} dev lo", f"rule add from {host} table {table}",
                         f"route add default dev {name} table {table}", f"link show dev {name}"]
        ip(*commands)
        listen({target.port for target in targets})

    def serve(client_thread: int) -> None:
        picks_up = machine.files.text(_PICKS_UP)
        _leave_network()
        if picks_up.strip() == "0":
            pathlib.Path(machine.root + _PICKS_UP).write_text(picks_up)
        ip(f"link add name {interface} type veth peer name client netns {client_thread}",
           *(f"link add name {name} type veth peer name unused{number}"
             for number, name in enumerate(others)),
           f"link set dev {interface} {_LINK}",
           f"address add {address} dev {interface}{' nodad' if version == 6 else ''}",
           f"route add default via {_ROUTER[version]} dev {interface} onlink")
        for part in rules:
            machine.children.run(part.command, stdin=os.fsencode(part.text), timeout=TIMEOUT)
        listen(ports)

    with ThreadPoolExecutor(1) as server, ThreadPoolExecutor(1) as clients, \
            ThreadPoolExecutor(1) as containers, contextlib.ExitStack() as listeners:
        server.submit(serve, clients.submit(_leave_network).result()).result()
        if targets:
            server.submit(forward, containers.submit(_leave_network).result()).result()
            containers.submit(contain).result()
        clients.submit(ip, f"link set dev client {_LINK}", f"route add {address} dev client",
                       "route add local default dev lo table main").result()
        # Reading the state of a link makes the kernel finish bringing it up.
        links = [f"link show dev {name}" for name in (interface, *bridges.values())]
        server.submit(ip, *links).result()
        yield server, clients


def _leave_network() -> int:
    """Move this thread to a new network namespace, and return its id. Raises OSError."""
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return threading.get_native_id()


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _connect(address: str, attempts: Sequence[tuple[str, int]]) -> list[tuple[str, int]]:
    """Connect from each source address to its port, and return the attempts that succeed."""
    with contextlib.ExitStack() as stack:
        poll, by_descriptor = select.poll(), {}
        for source, port in attempts:
            client = stack.enter_context(socket.socket(_family(address)))
            client.setblocking(False)
            client.setsockopt(socket.SOL_IP, _IP_FREEBIND, 1)
            client.bind((source, 0))
            client.connect_ex((address, port))
            poll.register(client, select.POLLOUT)
            by_descriptor[client.fileno()] = (source, port)
        if len(poll.poll(0)) < len(attempts):
            time.sleep(HANDSHAKE_TIME)
        ready = poll.poll(0)
    return [by_descriptor[descriptor] for descriptor, events in ready if events == select.POLLOUT]
