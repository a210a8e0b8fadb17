# SPDX-License-Identifier: GPL-2.0-or-later
"""No input on stdin or the command line causes a traceback or a false success."""

from __future__ import annotations

from typing import List

from fencing_node import GOOD, Node, Result, call
from hypothesis import assume, given
from hypothesis import strategies as some

from mailha.fencing import fence_ipmi

NAMES = [name for option in fence_ipmi.AGENT.options
         for name in (option.name, *option.obsoletes)]
FLAGS = [option.flag for option in fence_ipmi.AGENT.options if option.flag]

words = some.one_of(
    some.text(max_size=20), some.sampled_from(
        ["", "0", "1", "-1", "yes", "off", "on", "reboot", "status", "192.0.2.7", "::1", "a b",
         "$(reboot)", "'", '"', "%s", "\u202e", "\ud800", "9" * 30, "cycle", "onoff", "bob"]))


# No lambdas: hypothesis rereads the source of each one for every value that it generates.
def line(name: str, value: str) -> bytes:
    """Return a line of stdin."""
    return f"{name}={value}".encode("utf-8", "surrogatepass")


def word(name: str, value: str) -> str:
    """Return a word of the command line."""
    return f"--{name}={value}"


lines = some.one_of(
    some.binary(max_size=40),
    some.builds(line, some.sampled_from(NAMES + ["nodename", "pcmk_host_list"]), words))


def check(result: Result, node: Node) -> None:
    """Assert that the result is consistent with the state of the node."""
    assert result.code in (0, 1, 2)
    assert "Traceback" not in result.everything and "internal error" not in result.everything
    if result.code == 1:
        assert result.stdout == ""
    if result.stdout == "Success: Powered OFF\n":
        assert not node.is_on and node.names()[-3:] == ["read", "read", "close"]
    if node.events:
        assert result.stdout != "" or result.code == 1 or node.names() == ["login", "read", "close"]
    assert node.open_sessions == 0


@given(given=some.lists(lines, max_size=12))
def test_no_stdin_causes_a_traceback_or_false_success(given: List[bytes]) -> None:
    # Other tests cover the options that write files or run programs.
    text = b"\n".join(given)
    assume(not any(word in text for word in (b"debug", b"script", b"file", b"delay")))
    node = Node()
    check(call(node, stdin=text), node)


@given(given=some.lists(some.one_of(
    words, some.sampled_from([f"--{name.replace('_', '-')}" for name in NAMES]),
    some.sampled_from([f"-{flag}" for flag in FLAGS]),
    some.builds(word, some.sampled_from(NAMES), words)),
    min_size=1, max_size=8))
def test_no_arguments_cause_a_traceback_or_false_success(given: List[str]) -> None:
    given = [word.encode("utf-8", "surrogatepass").decode("utf-8", "surrogateescape")
             for word in given]
    assume(not any("script" in word or "file" in word or "deb" in word or "del" in word
                   or "pas" in word or word[:2] in ("-D", "-S")
                   or word.startswith("-") and not word.startswith("--")
                   and ("D" in word or "S" in word) for word in given))
    node = Node()
    check(call(node, arguments=tuple(given)), node)


@given(password=some.text(some.characters(blacklist_characters="\n\0", blacklist_categories=["Cs"]),
                          max_size=20))
def test_any_password_arrives_and_is_never_shown(password: str) -> None:
    assume(not password.rstrip().endswith('"') and not password.endswith("\r"))
    assume(len(password.encode()) <= 20)
    node = Node()
    result = call(node, {**GOOD, "action": "status", "password": password})
    assert result.code == 0 and node.passwords == [password]
    if len(password) > 7:
        assert password not in result.everything
