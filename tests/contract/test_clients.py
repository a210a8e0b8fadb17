# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:clients with real packets: clients - NAT router - (alice, bob), in namespaces."""

import contextlib
import os
import re
import select
import socket
import subprocess
from pathlib import Path

import pytest

from mailha.check import clients as check_clients
from mailha.node.machine import Machine
from mailha.node.namespaces import network_of
from mailha.pair.waiting import wait_until
from mailha.services.clients import LIST_NAME, waking
from mailha.services.clients.connections import ClientConnection

AGENT = Path(__file__).resolve().parents[2] / "agents/clients"

V4, V6 = FLOATING = ("198.51.100.100", "2001:db8:1::100")
PORT, PROXY_PORT, SSH, PATIENCE = 993, 10993, 22, 40

NAT = """table inet router {
    chain out { type nat hook postrouting priority 100; iifname home masquerade; }
    chain in { type filter hook prerouting priority 0; meta l4proto tcp ct state invalid drop; }
}"""

FIREWALL = f"""table inet firewall {{
    chain in {{
        type filter hook input priority 0; policy drop
        meta l4proto ipv6-icmp accept
        ct state established accept
        tcp dport {PORT} tcp flags == syn accept
    }}
}}"""

OBSTACLES = {
    "only replies": "nft add rule inet firewall out meta l4proto tcp ct state != established drop",
    "nothing invalid": "nft add rule inet firewall out meta l4proto tcp ct state invalid drop",
    "strict tracking": "echo 0 >/proc/sys/net/netfilter/nf_conntrack_tcp_loose",
}

PUBLISHED_PORT = f"""table inet docker {{
    chain in {{
        type nat hook prerouting priority -100
        tcp dport {PORT} dnat ip to 203.0.113.2:1993
        tcp dport {PORT} dnat ip6 to [2001:db8:3::2]:1993
    }}
}}"""

BOOT = """mount -t tmpfs tmpfs /run; ip link set lo up; cd /proc/sys/net
echo 0 >ipv6/conf/default/accept_dad; echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding
mkdir /run/etc /run/work
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work /etc
echo up; exec cat"""


class Host:
    """A network namespace with its own /run and /etc."""

    def __init__(self, stack):
        command = ["unshare", "--net", "--mount", "sh", "-ec", BOOT]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.pid, self._stack = stack.enter_context(process).pid, stack
        assert process.stdout.readline() == b"up\n"
        stack.callback(self.run, "rm", "-rf", "/run/mailha")  # this ends the waking

    def run(self, *command, stdin="", code=0):
        command = ["nsenter", f"--target={self.pid}", "--net", "--mount", *command]
        result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120)
        assert result.returncode == code, result.stderr
        return result.stdout + result.stderr

    def ip(self, *lines):
        self.run("ip", "-batch", "-", stdin="\n".join(lines))

    def configure(self, card, subnet, number):
        """Give a card an address of each family. Number 1 is the gateway of the others."""
        v4, v6 = ("198.51.100.", "192.0.2.", "203.0.113.")[subnet - 1], f"2001:db8:{subnet}::"
        lines = [f"link set {card} up"]
        for prefix, bits in (v4, 24), (v6, 64):
            lines.append(f"address add {prefix}{number}/{bits} dev {card}")
            if number != 1:
                lines.append(f"route add default via {prefix}1")
        self.ip(*lines)

    def take_addresses(self):
        self.ip(f"address add {V4}/24 dev eth0", f"address add {V6}/64 dev eth0")

    def listen(self, port=PORT):
        with network_of(self.pid):
            server = socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
        return self._stack.enter_context(server)

    def dial(self, address, port=PORT):
        """Send a SYN, and return the socket."""
        with network_of(self.pid):
            client = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
        client.setblocking(False)
        client.connect_ex((address, port))
        return self._stack.enter_context(client)


class Network:
    """The hosts. alice has the floating addresses."""

    def __init__(self, stack, disk):
        self._stack, self.list = stack, disk / LIST_NAME
        self.router, self.clients, self.alice, self.bob = (Host(stack) for _ in range(4))
        self.router.ip(
            "link add lan type bridge mcast_snooping 0",
            f"link add home type veth peer eth0 netns {self.clients.pid}",
            f"link add alice up master lan type veth peer eth0 netns {self.alice.pid}",
            f"link add bob up master lan type veth peer eth0 netns {self.bob.pid}",
        )
        self.router.configure("lan", 1, 1)
        self.router.configure("home", 2, 1)
        self.router.run("nft", NAT)
        self.clients.configure("eth0", 2, 2)
        self.alice.configure("eth0", 1, 11)
        self.bob.configure("eth0", 1, 12)
        self.alice.take_addresses()

    def container_on(self, node):
        container = Host(self._stack)
        node.ip(f"link add docker type veth peer eth0 netns {container.pid}")
        node.configure("docker", 3, 1)
        container.configure("eth0", 3, 2)
        node.run("nft", PUBLISHED_PORT)
        return container

    def call(self, node, part, action, code=0, **values):
        values.update(part=part, addresses=" ".join(FLOATING), directory=self.list.parent)
        values["CRM_meta_interval"] = 10000
        variables = [f"OCF_RESKEY_{name}={value}" for name, value in values.items()]
        variables.append(f"OCF_RESOURCE_INSTANCE={part}")
        return node.run("env", *variables, AGENT, action, code=code)

    def sessions(self, server, count=10, port=PORT):
        """Return both ends of `count` idle connections to each floating address."""
        server.settimeout(PATIENCE)
        result = []
        for address in FLOATING * count:
            client = self.clients.dial(address, port)
            result.append((client, self._stack.enter_context(server.accept()[0])))
            assert is_alive(*result[-1])
        return result

    def record(self):
        self.call(self.alice, "wake", "start")
        return self.call(self.alice, "wake", "monitor")


@pytest.fixture
def net(tmp_path):
    if os.geteuid():
        pytest.skip("the namespaces need root")
    with contextlib.ExitStack() as stack:
        yield Network(stack, tmp_path)


def is_alive(client, session):
    client.settimeout(PATIENCE)
    session.sendall(b"+")
    return client.recv(1) == b"+"


def harden(node, obstacle):
    node.run("nft", FIREWALL)
    node.run("nft", "add chain inet firewall out { type filter hook output priority 0; }")
    node.run("sh", "-ec", obstacle)


def unwoken(node):
    """Return the addresses that `mailha check` would name."""
    with network_of(node.pid):
        return list(check_clients.unwoken(Machine(), FLOATING))


def outcome(client, timeout=PATIENCE):
    """Return what has become of dial()."""
    if not select.select([], [client], [], timeout)[1]:
        return "waiting"
    with contextlib.suppress(OSError):
        client.getpeername()
        return "connected"
    return "refused"


@pytest.mark.parametrize("kind", ["plain", "firewall", "remedy", "container", "proxy"])
def test_waiting_clients_behind_nat_notice_a_failover(net, kind):
    port = PROXY_PORT if kind == "proxy" else PORT
    if kind == "container":
        server, _ = (net.container_on(node).listen(1993) for node in (net.alice, net.bob))
    else:
        server, _ = net.alice.listen(port), net.bob.listen(port)
    if kind == "firewall":
        net.bob.run("nft", FIREWALL)
    elif kind == "remedy":
        for obstacle in OBSTACLES.values():
            harden(net.bob, obstacle)
        net.bob.run("nft", f"insert rule inet firewall in tcp dport {PORT} accept")
        net.bob.run("nft", f"insert rule inet firewall out tcp sport {PORT} accept")
    assert unwoken(net.bob) == []
    clients = [client for client, _ in net.sessions(server, port=port)]
    net.record()
    net.router.ip("link set alice down", "neighbour flush dev lan")
    net.call(net.bob, "hold", "start")
    net.bob.take_addresses()
    assert not select.select(clients, [], [], 0)[0]
    net.call(net.bob, "wake", "start")
    for client in clients:
        with pytest.raises(ConnectionResetError):
            client.recv(1)


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_check_finds_a_firewall_that_stops_the_waking(net, obstacle):
    harden(net.bob, OBSTACLES[obstacle])
    assert unwoken(net.bob) == [V4, V6]


def test_packets_end_no_living_session(net):
    sessions = net.sessions(net.alice.listen())
    net.record()
    lines = net.list.read_text().splitlines()
    assert len(lines) == len(sessions)
    with network_of(net.alice.pid):
        for address, port, client, client_port in map(str.split, lines):
            waking.send(ClientConnection(address, int(port), client, int(client_port)))
    assert all(is_alive(client, end) and is_alive(end, client) for client, end in sessions)


def test_list_is_private_has_only_clients_and_is_written_only_after_a_change(net):
    net.sessions(net.alice.listen(), 1)
    net.alice.listen(SSH)
    others = net.clients.dial(V4, SSH), net.clients.dial("198.51.100.11"), net.alice.dial(V4)
    assert set(map(outcome, others)) == {"connected"}
    net.record()
    before = net.list.stat()
    assert before.st_mode & 0o777 == 0o600 and len(net.list.read_text().splitlines()) == 2
    net.call(net.alice, "wake", "monitor")
    assert net.list.stat().st_ino == before.st_ino


def test_damaged_foreign_or_unwritable_list_fails_no_action(net):
    good = f"{V4} {PORT} 192.0.2.2 40000"
    net.list.write_text(f"\0\0\n{good}\n{good}0\n{V4} {PORT} name 1\n{good[:-1]}")
    net.list.chmod(0o600)
    assert "connections to wake: 1" in net.call(net.alice, "wake", "start")
    net.call(net.alice, "wake", "stop")
    net.call(net.alice, "wake", "monitor", code=7)
    os.chown(net.list, 5000, 5000)
    assert "other users than root can change" in net.call(net.alice, "wake", "start")
    net.list.unlink()
    net.list.mkdir()
    assert "the list of clients is not updated" in net.call(net.alice, "wake", "monitor")


def test_stop_holds_only_new_clients_and_releases_a_server_that_stays(net):
    sessions = net.sessions(net.alice.listen(), 1)
    net.alice.listen(SSH)
    # This cibadmin reports a pending stop while /run/stopping exists.
    script = """mkdir -p /etc/corosync
    printf 'nodelist {\nnode {\nring0_addr: 198.51.100.12\n}\n}\n' >/etc/corosync/corosync.conf
    mount -t tmpfs tmpfs /usr/local/sbin; cd /usr/local/sbin; touch /run/stopping
    printf '#!/bin/sh\ntest -e /run/stopping' >cibadmin; chmod +x cibadmin"""
    net.alice.run("sh", "-ec", script)
    net.call(net.alice, "hold", "start")
    net.call(net.alice, "hold", "stop")
    net.alice.listen(PROXY_PORT)
    held = [net.clients.dial(V4), net.clients.dial(V6), net.clients.dial(V4, PROXY_PORT)]
    spared = net.clients.dial(V4, SSH), net.bob.dial(V4), net.alice.dial(V6)
    assert set(map(outcome, spared)) == {"connected"}
    assert all(is_alive(end, client) for client, end in sessions)
    assert {outcome(client, 0) for client in held} == {"waiting"}
    assert re.search(r"65535 timeout [1-5]\ds", net.alice.run("nft", "list ruleset"))
    net.alice.run("rm", "/run/stopping")
    assert set(map(outcome, held)) == {"connected"}


@pytest.mark.parametrize("in_container", [False, True])
def test_client_is_not_refused_while_the_server_starts(net, in_container):
    host, port = (net.container_on(net.alice), 1993) if in_container else (net.alice, PORT)
    assert {outcome(net.clients.dial(address)) for address in FLOATING} == {"refused"}
    net.call(net.alice, "hold", "start")
    held = [net.clients.dial(address) for address in FLOATING]
    assert outcome(net.clients.dial(V4, SSH)) == outcome(net.alice.dial(V4)) == "refused"
    assert {outcome(client, 0) for client in held} == {"waiting"}
    host.listen(port)
    assert set(map(outcome, held)) == {"connected"}
    net.call(net.alice, "wake", "start")
    assert outcome(net.clients.dial(V4, 25)) == "refused"


@pytest.mark.parametrize("values, result", [({}, "connected"), ({"ports": "25 993"}, "refused")])
def test_port_of_a_proxy_is_held_unless_the_ports_are_chosen(net, values, result):
    net.call(net.alice, "hold", "start", **values)
    client = net.clients.dial(V4, PROXY_PORT)
    assert outcome(net.clients.dial(V4, SSH)) == "refused"
    net.alice.listen(PROXY_PORT)
    assert outcome(client) == result


def test_slow_stop_on_the_old_node_does_not_use_up_the_hold_of_the_new_one(net):
    def seconds_left(node):
        return int(re.search(r"expires (\d+)s", node.run("nft", "list ruleset"))[1])

    for node in net.bob, net.alice:
        net.call(node, "hold", "start")
    assert wait_until(PATIENCE, lambda: seconds_left(net.bob) > seconds_left(net.alice) + 1)
    net.bob.ip(f"address add {V4}/32 dev lo")
    assert wait_until(PATIENCE, lambda: seconds_left(net.bob) < 52)


def test_without_nft_nothing_is_held_and_no_action_fails(net):
    net.alice.run("sh", "-ec", 'mount --bind /dev/null "$(command -v nft)"')
    for action in ("start", "stop"):
        assert net.call(net.alice, "hold", action) == ""
        assert outcome(net.clients.dial(V4)) == "refused"
