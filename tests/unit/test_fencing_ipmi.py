# SPDX-License-Identifier: GPL-2.0-or-later
"""Interpreting the IPMI responses of a BMC."""

from __future__ import annotations

import os
import socket
import threading

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from mailha.fencing import failures, fence_ipmi, ipmi, values
from mailha.fencing.deadline import Deadline
from mailha.fencing.declaration import FenceSettings

LOGIN = ipmi.IpmiLogin("192.0.2.7", 623, b"fence", b"s3cret")
STATUS = bytes([0x61, 0, 0x40])


class Script(ipmi.IpmiSession):
    """A session that returns the given responses, and then repeats the last one."""

    def __init__(self, *answers):
        self._login = LOGIN
        self.answers = list(answers)
        self.requests = []

    def request(self, function, command, data=b""):
        self.requests.append((function, command, list(data)))
        return self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]


@example(0, bytes([0x61, 0, 0]))
@example(0, bytes([0x60, 0, 0]))
@given(st.integers(0, 255), st.binary(max_size=8))
def test_only_a_valid_response_is_a_reading(code, data):
    device = Script((code, data))
    if code == 0 and len(data) >= 3:
        assert device.is_on() == bool(data[0] & 1)
    else:
        with pytest.raises(failures.FencingFailed):
            device.is_on()


@pytest.mark.parametrize("code, maybe_done", [
    (0xd5, True), (0xcc, True), (0xff, True), (0xc1, False), (0xd6, False)])
def test_refused_power_command_is_never_a_success(code, maybe_done):
    with pytest.raises(failures.PowerCommandRefused,
                       match=f"192.0.2.7 refused.*{code:#x}") as caught:
        Script((code, b"")).set_power(False)
    assert caught.value.maybe_done is maybe_done


def test_power_command_to_a_busy_bmc_is_repeated():
    with pytest.raises(failures.FencingFailed) as caught:
        Script((0xc0, b"")).set_power(False)
    assert caught.value.transient


# The login


@pytest.mark.parametrize("status, kind", [
    (0x01, failures.SessionsExhausted), (0x0b, failures.SessionsExhausted),
    (0x09, failures.PrivilegeTooLow), (0x0a, failures.PrivilegeTooLow),
    (0x0d, failures.LoginRefused), (0x12, failures.LoginRefused), (0x0f, failures.LoginRefused),
    (0x77, failures.BadResponse)])
def test_each_status_has_its_class(status, kind):
    assert type(LOGIN.refused(status)) is kind


@given(st.integers(0, 255))
def test_login_error_shows_no_secret_and_no_timeout(status):
    reason = str(LOGIN.refused(status))
    assert "192.0.2.7" in reason
    assert "s3cret" not in reason
    assert "timeout" not in reason and "timed out" not in reason
    assert "\n" not in reason


def test_a_user_may_have_any_name():
    assert ipmi.IpmiLogin("h", 623, b"\xff\n", b"").user_label == r"user '\\xff\n'"
    assert ipmi.IpmiLogin("h", 623, b"", b"").user_label == "the null user"


def test_an_unusual_port_is_named():
    assert ipmi.IpmiLogin("h", 623, b"", b"").name == "h"
    assert ipmi.IpmiLogin("h", 6230, b"", b"").name == "h port 6230"


# The address


def test_dead_name_server_does_not_block(monkeypatch):
    over = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *words, **more: over.wait(60) and [])
    with pytest.raises(failures.NameUnknown, match="no response from any name server"):
        values.resolve("bmc.example", 623, 0.05)
    over.set()


@pytest.mark.parametrize("name", ["a..b", "x" * 70 + ".example"])
def test_invalid_host_name_is_unknown(name):
    with pytest.raises(failures.NameUnknown):
        values.resolve(name, 623, 60)


@pytest.mark.parametrize("text, key", [
    ("00ff", b"\x00\xff"), ("0x00FF", b"\x00\xff"), (" 00ff ", b"\x00\xff"), ("0000", b"")])
def test_key_is_accepted_in_every_notation(monkeypatch, text, key):
    monkeypatch.setattr(ipmi, "IpmiSession", lambda login, deadline: login)
    settings = FenceSettings(fence_ipmi.AGENT, {"ip": "192.0.2.7", "hexadecimal_kg": text})
    assert settings.problems == [] and ipmi.connect(settings).key == key


# Only the BMC's reply to this request is a reading


class Wired(ipmi.IpmiSession):
    """A session that hands its datagrams directly to a simulated BMC, and so never waits.

    network: returns the datagram that arrives in place of a reply.
    """

    def __init__(self, bmc, password=b"secret"):
        self.bmc, self.replies, self.network = bmc, [], lambda datagram: datagram
        bmc.send = lambda datagram, sender: self.replies.append(self.network(datagram))
        super().__init__(ipmi.IpmiLogin("bmc", 623, b"admin", password), Deadline(600))

    def _connect(self):
        self._socket = self.bmc.socket

    def _send(self, packet):
        self.bmc.receive(ipmi.RMCP + packet, None)

    def _receive(self, seconds):
        while self.replies:
            yield self.replies.pop(0)


@pytest.fixture(params=[17, 3])
def bmc(request):
    """A BMC with one cipher suite, whose node is off."""
    pytest.importorskip("cryptography")
    from contract.bmc_responder import Responder

    bmc = Responder({"port": 0, "log": os.devnull, "suites": [request.param], "power": False})
    with bmc.socket, bmc.log:
        yield bmc


def test_power_follows_the_commands(bmc):
    session = Wired(bmc)
    for on in (True, False):
        session.set_power(on)
        assert bmc.power is session.is_on() is session.poll_power() is on


@pytest.mark.parametrize("position", [-1, -12, 10], ids=["end", "middle", "signed header"])
def test_off_with_a_wrong_signature_is_no_reading(bmc, position):
    def damage(datagram):
        changed = bytearray(datagram)
        changed[position] ^= 1
        return bytes(changed)

    session = Wired(bmc)
    session.network = damage
    assert session.poll_power() is None
    with pytest.raises(failures.SessionLost):
        session.is_on()


def test_late_copy_of_an_earlier_off_is_no_reading(bmc):
    session, copies = Wired(bmc), []
    session.network = lambda datagram: copies.append(datagram) or datagram
    assert not session.is_on()
    bmc.power = True
    session.replies.append(copies[0])
    assert session.is_on()


def test_reply_to_another_command_is_no_reading():
    reply = bytes([0x81, (ipmi.CHASSIS + 1) << 2, 0, 0x20, 4, ipmi.GET_STATUS, 0, *STATUS, 0])
    assert ipmi._parse_response(reply, ipmi.CHASSIS, ipmi.GET_STATUS, 1) == (0, STATUS)
    assert ipmi._parse_response(reply, ipmi.CHASSIS, ipmi.CONTROL, 1) is None
    assert ipmi._parse_response(reply, ipmi.APPLICATION, ipmi.GET_STATUS, 1) is None


def test_bmc_must_prove_that_it_knows_the_password(bmc):
    bmc._rakp3 = lambda body: pytest.fail("the login continued")
    with pytest.raises(failures.LoginRefused, match="wrong password"):
        Wired(bmc, b"another")


def test_bmc_with_another_key_is_refused(bmc):
    bmc.settings["kg"] = "0102"
    with pytest.raises(failures.WrongKey):
        Wired(bmc)
