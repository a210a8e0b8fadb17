# SPDX-License-Identifier: GPL-2.0-or-later
"""The probe of MySQL: whether it is reachable, and how the connection is closed."""

from __future__ import annotations

import struct
from typing import Any, Dict

import pytest
from fake_machine import FakeMachine, Program, Script
from hypothesis import given
from hypothesis import strategies as st

from mailha.node.commands import ChildResult
from mailha.products.mariadb import database
from mailha.products.mariadb.database import DatabaseAddress

TCP = DatabaseAddress("192.0.2.2", 3306, "", "kopano", "kopano")
LOCAL = DatabaseAddress("localhost", 3306, "", "kopano", "kopano")
SOCKET = "/run/mysqld/mysqld.sock"
DENIED = b"\xff\x15\x04#28000Access denied for user 'mailha-probe'@'a' (using password: NO)"


def packet(content: bytes, sequence: int = 0) -> bytes:
    return struct.pack("<I", len(content))[:3] + bytes([sequence]) + content


def banner(plugin: bytes = b"mysql_native_password\0") -> bytes:
    """Return MariaDB's banner as captured on the wire."""
    capabilities = 0x81bff7fe
    return packet(b"\x0a5.5.5-10.11.6-MariaDB\0" + struct.pack("<I", 7) + b"saltsalt\0"
                  + struct.pack("<HBHHB", capabilities & 0xffff, 45, 2, capabilities >> 16, 21)
                  + bytes(10) + b"twelve more.\0" + plugin)


def machine_with(first_packet: bytes, answers: Dict[bytes, Any] | None = None, *,
                 endpoint: Any = ("192.0.2.2", 3306), mode: str = "answers") -> Any:
    machine = FakeMachine()
    machine.sockets.addresses.add("192.0.2.2")
    machine.processes.run(Program("/usr/sbin/mariadbd", listens={
        endpoint: Script(first_packet, answers or {}, mode)}))
    return machine


def sent(machine: Any) -> list[bytes]:
    """Return the data sent in one of the two connections; both must be the same."""
    packets = [data for _, data in machine.sockets.sent]
    assert packets[:len(packets) // 2] == packets[len(packets) // 2:]
    return packets[:len(packets) // 2]


def reason(machine: Any, address: DatabaseAddress = TCP) -> str:
    """Return why the database cannot be reached."""
    with pytest.raises(database.DatabaseUnreachable) as caught:
        database.probe(machine, address, 10.0)
    text = str(caught.value)
    assert text.startswith("database 'kopano' at ") and text.isprintable()
    assert caught.value.code == 1
    return text


def test_probe_completes_the_login_because_aborting_blocks_the_host() -> None:
    """Measured on MariaDB 10.11; tests/lab/test_kopano_probes.py repeats it."""
    machine = machine_with(banner(), {b"mailha-probe": packet(DENIED, 2)})
    database.probe(machine, TCP, 10.0)
    login, = sent(machine)
    assert login[3] == 1
    capabilities, _, character_set = struct.unpack_from("<IIB", login, 4)
    assert capabilities == 0x88201 and character_set == 33
    assert login[36:] == b"mailha-probe\0\0mysql_native_password\0"


def test_probe_follows_an_authentication_switch() -> None:
    """MySQL 8 pretends that an unknown user has a specific plugin."""
    machine = machine_with(banner(b"caching_sha2_password\0"), {
        b"mailha-probe": packet(b"\xfesha256_password\0salt", 2),
        packet(b"", 3): packet(b"\x01\x04", 4), packet(b"", 5): packet(DENIED, 6)})
    database.probe(machine, TCP, 10.0)
    assert sent(machine)[0].endswith(b"\0\0caching_sha2_password\0")
    assert sent(machine)[1:] == [packet(b"", 3), packet(b"", 5)]


def test_accepted_probe_sends_quit() -> None:
    machine = machine_with(banner(), {b"mailha-probe": packet(b"\0\0\0\2\0\0\0", 2)})
    database.probe(machine, TCP, 10.0)
    assert sent(machine)[-1] == packet(b"\x01", 0)


def test_endless_authentication_is_abandoned() -> None:
    machine = machine_with(banner(), {b"mailha-probe": packet(b"\xfex\0", 2),
                                      b"\0\0\0": packet(b"\xfex\0", 4)})
    database.probe(machine, TCP, 10.0)
    assert len(sent(machine)) < 10


def test_only_the_administrators_connection_is_free() -> None:
    """Measured on MariaDB 10.11: the first connection gets a banner, and the second an error."""
    machine = machine_with(banner())
    full = machine_with(packet(b"\xff\x10\x04Too many connections"))
    connect = machine.sockets.connect
    machine.sockets.connect = lambda *arguments: (
        full.sockets.connect if machine.sockets.connected else connect)(*arguments)
    assert "Too many connections" in reason(machine)


def test_silence_after_the_banner_is_not_a_fault() -> None:
    machine = machine_with(banner())
    database.probe(machine, TCP, 10.0)
    assert machine.clock.slept <= 10.5


@pytest.mark.parametrize("content, text, remedy", [
    (b"\xff\x10\x04Too many connections", "Too many connections", "max_connections"),
    (b"\xff\x10\x04#08004Too many connections", "it replies 'Too many connections'",
     "max_connections"),
    (b"\xffi\x04Host '198.51.100.101' is blocked because of many connection errors; unblock with "
     b"'mariadb-admin flush-hosts'", "is blocked because of many", "flush-hosts"),
    (b"\xffj\x04Host 'dbhost' is not allowed to connect to this MariaDB server",
     "is not allowed to connect", "grant"),
    (b"\xff", "it replies ''", ""),
    (b"\xff\xff\xff\x1b[2J\xff", "it replies '\\x1b[2J\ufffd'", "")])
def test_error_instead_of_a_banner_is_quoted(content: bytes, text: str, remedy: str) -> None:
    message = reason(machine_with(packet(content)))
    assert text in message and remedy in message


def test_refused_connection_is_reported() -> None:
    machine: Any = FakeMachine()
    assert "192.0.2.2:3306 cannot be reached: " in reason(machine)
    assert "Connection refused" in reason(machine)


@pytest.mark.parametrize("mode", ["unresponsive", "hangs"])
def test_hanging_database_times_out(mode: str) -> None:
    machine = machine_with(banner(), mode=mode)
    assert "timed out" in reason(machine)
    assert machine.clock.slept <= 10.5


@pytest.mark.parametrize("mode, text", [("closes", "without a banner"), ("resets", "reset by")])
def test_immediate_close_is_reported(mode: str, text: str) -> None:
    assert text in reason(machine_with(b"", mode=mode))


@pytest.mark.parametrize("data", [b"SSH-2.0-OpenSSH_9.2p1\r\n", b"220 mail.example.com ESMTP\r\n",
                                  packet(b"\x09old"), packet(b"")])
def test_other_protocol_is_reported(data: bytes) -> None:
    assert "is not MySQL" in reason(machine_with(data))


@given(st.binary(min_size=1))
def test_probe_survives_any_banner(data: bytes) -> None:
    machine = machine_with(data, mode="closes")
    try:
        database.probe(machine, TCP, 10.0)
    except database.DatabaseUnreachable as error:
        assert str(error).isprintable()


# Where the database is

def test_localhost_means_the_unix_socket() -> None:
    machine = machine_with(banner(), {b"mailha-probe": packet(DENIED, 2)}, endpoint=SOCKET)
    database.probe(machine, LOCAL, 10.0)
    assert set(machine.sockets.connected) == {SOCKET}
    other: Any = FakeMachine()
    assert "no MySQL socket" in reason(other, LOCAL)


def test_configured_socket_counts_for_localhost_only() -> None:
    machine = machine_with(banner(), {b"mailha-probe": packet(DENIED, 2)}, endpoint="/run/my.s")
    database.probe(machine, LOCAL._replace(socket="/run/my.s"), 10.0)
    assert "192.0.2.2:3306 cannot" in reason(machine, TCP._replace(socket="/run/my.s"))
    assert "at /run/gone cannot be reached" in reason(machine, LOCAL._replace(socket="/run/gone"))


def test_name_is_resolved_in_a_child() -> None:
    machine = machine_with(banner(), {b"mailha-probe": packet(DENIED, 2)})
    machine.children.answer(["getent", "ahosts", "--", "db"], stdout=(
        b"2001:db8::2     STREAM db\n2001:db8::2     DGRAM\n192.0.2.2 STREAM\n"))
    database.probe(machine, TCP._replace(host="db"), 10.0)
    assert list(dict.fromkeys(machine.sockets.connected)) == [("2001:db8::2", 3306),
                                                              ("192.0.2.2", 3306)]


def test_unresponsive_first_address_leaves_time_for_the_second() -> None:
    machine = machine_with(banner(), {b"mailha-probe": packet(DENIED, 2)})
    machine.sockets.addresses.add("192.0.2.3")
    machine.processes.run(Program("/usr/bin/unresponsive", listens={
        ("192.0.2.3", 3306): Script(mode="unresponsive")}))
    machine.children.answer(["getent"], stdout=b"192.0.2.3 STREAM db\n192.0.2.2 STREAM\n")
    database.probe(machine, TCP._replace(host="db"), 10.0)
    assert machine.clock.slept <= 6


def test_unresolvable_names_are_reported() -> None:
    address = TCP._replace(host="db")
    machine: Any = FakeMachine()
    machine.children.answer(["getent"], function=lambda ran: ChildResult(2))
    assert "unknown host name" in reason(machine, address)
    assert "set mysql_host in server.cfg" in reason(machine, address)
    machine.children.answer(["getent"], stdout=b"\n")
    assert "has no address" in reason(machine, address)
    machine.children.answer(["getent"], takes=1000)
    assert "timed out after" in reason(machine, address)
    assert machine.clock.slept <= 10


def test_database_name_in_messages() -> None:
    assert database.name_of(TCP) == "database 'kopano' at 192.0.2.2:3306"
    assert database.name_of(TCP._replace(host="2001:db8::1")).endswith("at [2001:db8::1]:3306")
    assert database.name_of(LOCAL).endswith("at localhost")
    assert database.name_of(LOCAL._replace(socket="/run/s")).endswith("at /run/s")
