# SPDX-License-Identifier: GPL-2.0-or-later
"""Parsing stdin and the command line as fence_ipmilan does, without losing or leaking values."""

from __future__ import annotations

from typing import Dict

import pytest
from fencing_node import GOOD, Node, call

from mailha.fencing import fence_ipmi, fence_racadm, request
from mailha.fencing.failures import InvalidOption

OPTIONS = fence_ipmi.AGENT.options


def lines(text: bytes) -> Dict[str, str]:
    """Return the options parsed from stdin."""
    return request.from_lines(text, OPTIONS).texts


def words(*arguments: str) -> Dict[str, str]:
    """Return the options parsed from the command line."""
    return request.from_arguments(arguments, OPTIONS).texts


@pytest.mark.parametrize("password", [
    "a=b", "it's", "back\\slash", "$(reboot)", "`x`", "a;b", "a#b", "#a", "a|b & c", "tab\there",
    "schl\u00fcssel", "\u5bc6\u7801", " leading", "trailing ", "  both  ", "a\"b", "\"", "'q'",
    "a%sb", "-o off", "\u00a0nbsp\u00a0"])
def test_a_password_arrives_as_it_was_sent(password: str) -> None:
    assert lines(f"password={password}\n".encode())["password"] == password
    assert words(f"--password={password}")["password"] == password
    assert words("-p", password)["password"] == password
    node = Node()
    result = call(node, {**GOOD, "action": "status", "password": password})
    assert result.code == 0 and node.passwords == [password]


def test_non_utf_8_password_arrives_unchanged() -> None:
    text = lines(b"password=\xfcber\xff\n")["password"]
    assert text.encode("utf-8", "surrogateescape") == b"\xfcber\xff"


@pytest.mark.parametrize("text, value", [
    (b'password="two words"', "two words"), (b'password=" ends "', " ends "),
    (b'password="a"b"', 'a"b'), (b'password=""', ""), (b'password="a" ', "a"),
    (b'password= "a"', ' "a"'), (b'  password="a"', "a"), (b'password="a"\r', "a"),
    (b'password=a\r', "a"), (b'password="a', '"a')])
def test_double_quotes_around_a_value_are_removed(text: bytes, value: str) -> None:
    assert lines(text)["password"] == value


@pytest.mark.parametrize("text", [
    b"ip=192.0.2.7", b"ip= 192.0.2.7 ", b"\tip=192.0.2.7", b'ip="192.0.2.7"', b"ip=192.0.2.7\r\n",
    b"ipaddr=192.0.2.7", b"ip = 192.0.2.7", b"ip=192.0.2.6\nip=192.0.2.7",
    b"ipaddr=192.0.2.6\nip=192.0.2.7", b"#ip=192.0.2.6\n\n  # ip=1\nip=192.0.2.7"])
def test_whitespace_comments_and_old_names_are_handled(text: bytes) -> None:
    assert lines(text) == {"ip": "192.0.2.7"}


def test_dash_and_underscore_are_equivalent_in_a_name() -> None:
    for name in ("power_timeout", "power-timeout"):
        assert lines(f"{name}=30".encode()) == {"power_timeout": "30"}
        assert words(f"--{name}=30") == {"power_timeout": "30"}


def test_last_duplicate_wins_and_no_value_is_logged() -> None:
    parsed = request.from_lines(b"password=first\npassword=second\n", OPTIONS)
    assert parsed.texts == {"password": "second"}
    assert len(parsed.notes) == 1 and "option password" in parsed.notes[0]
    assert "first" not in parsed.notes[0] and "second" not in parsed.notes[0]


@pytest.mark.parametrize("line", [
    "pasword=hunter2hunter2", "hunter2hunter2", "my hunter2hunter2=x", "=hunter2hunter2",
    "hunter2hunter2hunter2hunter2hunter2=x", "pcmk_host_list=hunter2hunter2"])
def test_unknown_line_is_ignored_and_not_logged_in_full(line: str) -> None:
    node = Node()
    result = call(node, stdin=("\n".join([*(f"{k}={v}" for k, v in GOOD.items()), "action=status",
                                          "verbose=1", line])).encode())
    assert result.code == 0
    assert "hunter2" not in result.everything
    assert "unknown and ignored" in result.logged and "line 6" in result.logged
    if line.startswith("pasword"):
        assert "pasword" in result.logged


def test_nodename_is_not_an_unknown_option() -> None:
    parsed = request.from_lines(b"nodename=bob\nplug=bob\n", OPTIONS)
    assert parsed.nodename == "bob" and parsed.notes == [] and parsed.texts == {"plug": "bob"}


def test_a_password_line_without_its_equals_sign_is_refused() -> None:
    with pytest.raises(InvalidOption):
        lines(b"password\n")


def test_endless_input_is_refused() -> None:
    with open("/dev/zero", "rb") as endless, pytest.raises(InvalidOption, match="bytes"):
        request.read_all(endless.fileno())


@pytest.mark.parametrize("arguments", [
    ("-a", "192.0.2.7", "-l", "fencer", "-p", "x", "-o", "off"),
    ("-a192.0.2.7", "-lfencer", "-px", "-ooff"),
    ("--ip=192.0.2.7", "--username=fencer", "--password=x", "--action=off"),
    ("--ip", "192.0.2.7", "--username", "fencer", "--password", "x", "--action", "off"),
    ("--ip=192.0.2.7", "--user=fencer", "--password=x", "--act=off"),
    ("--ipaddr=192.0.2.7", "--login=fencer", "--passwd=x", "-o", "on", "-o", "off")])
def test_command_line_follows_getopt(arguments: str) -> None:
    assert words(*arguments) == {"ip": "192.0.2.7", "username": "fencer", "password": "x",
                                 "action": "off"}


def test_short_options_can_be_bundled() -> None:
    assert words("-vPa", "192.0.2.7") == {"verbose": "1", "lanplus": "1", "ip": "192.0.2.7"}
    assert words("-vvqCthree") == {"verbose": "1", "quiet": "1", "cipher": "three"}


def test_flags_and_names_are_unique() -> None:
    for agent in (fence_ipmi.AGENT, fence_racadm.AGENT):
        flags = [option.flag for option in agent.options if option.flag]
        assert len(flags) == len(set(flags))
        names = [name for option in agent.options for name in (option.name, *option.obsoletes)]
        assert len(names) == len(set(names))


@pytest.mark.parametrize("arguments, complaint", [
    (("off",), "unexpected argument"), (("-a", "192.0.2.7", "off"), "unexpected argument"),
    (("--", "off"), "unexpected argument"), (("-",), "unexpected argument"),
    (("",), "unexpected argument"), (("-y",), "unknown option -y"),
    (("--colour=1",), "unknown option"),
    (("--i=1",), "is ambiguous"), (("--ip",), "requires a value"), (("-a",), "requires a value"),
    (("-n", "1"), "no plugs"), (("--=x",), "unknown option")])
def test_invalid_command_line_is_refused(arguments: tuple[str, ...],
                                         complaint: str) -> None:
    with pytest.raises(InvalidOption, match=complaint) as caught:
        words(*arguments)
    assert "\n" not in str(caught.value)


def test_refused_argument_is_hidden_like_a_password() -> None:
    for arguments in (("hunter2",), ("-p", "x", "hunter2"), ("--hunter2 is it=1",)):
        with pytest.raises(InvalidOption) as caught:
            words(*arguments)
        assert "hunter2" not in str(caught.value)


def test_password_on_the_command_line_works_with_a_warning() -> None:
    node = Node()
    result = call(node, arguments=("-a", "192.0.2.7", "-p", "hunter2", "-o", "status"))
    assert result.code == 0 and node.passwords == ["hunter2"]
    assert "WARNING: option password is on the command line" in result.logged
    assert "hunter2" not in result.everything


def test_plug_argument_is_accepted_with_port_as_ip() -> None:
    assert words("--port-as-ip", "-n", "192.0.2.7")["plug"] == "192.0.2.7"
    node = Node()
    result = call(node, arguments=("--port-as-ip", "-n", "192.0.2.8", "-o", "status", "-v"))
    assert result.code == 0 and "ip=192.0.2.8" in result.logged


def test_plug_is_the_address_with_port_as_ip_on_stdin_too() -> None:
    node = Node()
    result = call(node, {**GOOD, "action": "status", "plug": "192.0.2.9", "port_as_ip": "1",
                         "nodename": "bob", "node": "bob"})
    assert result.code == 0 and "ip=192.0.2.9" in result.logged
    result = call(node, {**GOOD, "action": "status", "plug": "192.0.2.9", "port_as_ip": "0"})
    assert result.code == 0 and "ip=192.0.2.7" in result.logged
