# SPDX-License-Identifier: GPL-2.0-or-later
"""Every parameter type: the values that it accepts and refuses, and its messages."""

from __future__ import annotations

import ipaddress
import os
from typing import Any, List

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mailha.agent.values import (MAX_LENGTH, Address, Boolean, Choice, Host, Integer, Invalid, Name,
                                 Path, Port, Seconds, Type, User, Words, quote_value)

TYPES: List[Type] = [Choice("systemd", "direct"), Boolean(),
                     Words(("server", "dagent")), Words(), Path(), Name(), User(), Integer(),
                     Integer(3, 5), Port(), Seconds(), Seconds(1, 60), Address(), Host()]

ANYTHING = st.text() | st.binary().map(os.fsdecode) | st.text("-./ ,:'\"\n\t\0ab1s\udcff\u2028")


def refusal(kind: Type, text: str) -> str:
    """Return the message with which the type refuses the text."""
    with pytest.raises(Invalid) as caught:
        kind.parse(text)
    return str(caught.value)


@given(kind=st.sampled_from(TYPES), text=ANYTHING)
def test_any_text_is_refused_in_one_line_or_is_safe(
        kind: Type, text: str) -> None:
    try:
        value = kind.parse(text)
    except Invalid as error:
        message = str(error)
        assert message and message.isprintable() and len(message) < 1000
        assert f"expected {kind.expected}" in message
        return
    for word in value if isinstance(value, tuple) else [value]:
        written = str(word)
        assert written and written.isprintable() and not set("'\"`") & set(written)
        assert not written.startswith("-")


@pytest.mark.parametrize("text, complaint", [
    ("-x", "begins with a dash"), ("  --help", "begins with a dash"),
    ("a\nb", "contains a line break"), ("a\n", "contains a line break"),
    ("a\rb", "contains a line break"), ("a\u2028b", "contains a line break"),
    ("a\tb", "contains an unprintable character (U+0009)"),
    ("a\0b", "contains an unprintable character (U+0000)"),
    ("a\x1b[31mb", "contains an unprintable character (U+001B)"),
    ("a\u202eb", "contains an unprintable character (U+202E)"),
    ("a\u00a0b", "contains an unprintable character (U+00A0)"),
    (os.fsdecode(b"caf\xe9"), "is not UTF-8"), ("a\ud800", "is not UTF-8"),
    ("it's", "contains a quote"), ('"server"', "contains a quote"), ("`id`", "contains a quote"),
    ("   ", "the value is blank"),
    ("x" * (MAX_LENGTH + 1), f"is longer than {MAX_LENGTH} characters"),
])
def test_unsafe_text_is_refused_by_every_type(text: str, complaint: str) -> None:
    for kind in TYPES:
        assert complaint in refusal(kind, text), kind


def test_inner_space_is_refused_by_every_type_but_a_list() -> None:
    for kind in TYPES:
        if not isinstance(kind, (Words, Seconds)):
            assert "contains a space" in refusal(kind, "/var/lib/my mail"), kind


def test_every_type_has_a_description_and_an_ocf_type() -> None:
    for kind in TYPES:
        assert kind.content_type in ("string", "integer", "boolean", "select")
        assert (kind.content_type == "select") == bool(kind.options)
        assert kind.expected and kind.expected.isprintable()


@pytest.mark.parametrize("kind, text, value", [
    (Choice("systemd", "direct"), "direct", "direct"), (Choice("systemd", "direct"), " direct ",
                                                        "direct"),
    (Words(("a", "b", "c")), "c a", ("c", "a")),
    (Words(("a", "b", "c")), "a, b,c", ("a", "b", "c")),
    (Words(), "one", ("one",)), (Words(unique=False), "a a", ("a", "a")),
    (Path(), "/", "/"), (Path(), "/var//lib/./kopano/", "/var/lib/kopano"),
    (Path(), "/srv/Büro", "/srv/Büro"), (Path(), "/a..b/..c", "/a..b/..c"),
    (Name(), "kopano_server-1.example:0", "kopano_server-1.example:0"),
    (User(), "kopano", "kopano"), (User(), "_apt", "_apt"),
    (Integer(), "0", 0), (Integer(), " 007 ", 7), (Integer(3, 5), "3", 3), (Integer(3, 5), "5", 5),
    (Port(), "236", 236), (Port(), "65535", 65535),
    (Seconds(), "20", 20.0), (Seconds(), "20s", 20.0), (Seconds(), "2min", 120.0),
    (Seconds(), "500ms", 0.5), (Seconds(), "2 m", 120.0), (Seconds(), "1H", 3600.0),
    (Address(), "192.0.2.1", "192.0.2.1"), (Address(), "2001:DB8:0::1", "2001:db8::1"),
    (Host(), "Mail.Example.org.", "mail.example.org"), (Host(), "localhost", "localhost"),
    (Host(), "::1", "::1"), (Host(), "3com.example", "3com.example"),
])
def test_valid_value_is_parsed(kind: Type, text: str, value: Any) -> None:
    parsed = kind.parse(text)
    assert parsed == value and type(parsed) is type(value)


@pytest.mark.parametrize("kind, text, complaint", [
    (Choice("systemd", "direct"), "Direct", "'Direct' is unknown, expected one of systemd, direct"),
    (Boolean(), "maybe", "'maybe' is not a boolean, expected true or false"),
    (Words(("server",)), "server ical", "contains the unknown word 'ical'"),
    (Words(("server", "ical")), "server ical server", "contains 'server' twice"),
    (Words(), "server -f", "contains '-f', which begins with a dash"),
    (Words(), ", ,", "is an empty list"),
    (Path(), "var/lib", "does not begin with a slash"),
    (Path(), "/var/../etc", "contains '..'"), (Path(), "/..", "contains '..'"),
    (Path(), "/" + "x" * 256, "contains a name longer than 255 bytes"),
    (Path(), "/" + "ü" * 128, "contains a name longer than 255 bytes"),
    (Name(), "a/b", "contains '/'"), (Name(), "..", "begins with a dot"),
    (User(), "1st", "does not begin with a letter"), (User(), "root;id", "contains ';'"),
    (User(), "x" * 33, "is longer than 32 characters"),
    (Integer(), "1.5", "is not a whole number"), (Integer(), "+5", "is not a whole number"),
    (Integer(), "٣", "is not a whole number"), (Integer(), "1_000", "is not a whole number"),
    (Integer(), "9" * 4000, "is out of range"), (Integer(3, 5), "6", "is out of range"),
    (Port(), "0", "is out of range"), (Port(), "65536", "is out of range"),
    (Seconds(), "20x", "has an unknown unit"), (Seconds(), "s", "is not a duration"),
    (Seconds(), "1e9", "is not a duration"), (Seconds(), "inf", "has an unknown unit"),
    (Seconds(), "9" * 400, "is out of range"), (Seconds(1, 60), "999ms", "is out of range"),
    (Address(), "192.0.2.1/24", "is not an IP address"),
    (Address(), "10.1", "is not an IP address"),
    (Address(), "010.0.0.1", "is not an IP address"), (Address(), "[::1]", "is not an IP address"),
    (Address(), "fe80::1%eth0", "is not an IP address"),
    (Address(), "localhost", "is not an IP address"),
    (Host(), "192.0.2.300", "is not a valid address or host name"),
    (Host(), "10.1", "is not a valid address or host name"),
    (Host(), "under_score", "is not a valid host name"),
    (Host(), "a..b", "is not a valid host name"), (Host(), "mail-", "is not a valid host name"),
    (Host(), "x" * 64, "is not a valid host name"), (Host(), ".", "is not a valid host name"),
    (Host(), ("a" * 60 + ".") * 5, "is not a valid host name"),
])
def test_a_wrong_value_is_refused_and_named(kind: Type, text: str, complaint: str) -> None:
    assert complaint in refusal(kind, text)


@pytest.mark.parametrize("text", ["true", "on", "yes", "y", "1", "TRUE", "Yes"])
def test_pacemakers_spellings_of_true_are_accepted(text: str) -> None:
    assert Boolean().parse(text) is True


@pytest.mark.parametrize("text", ["false", "off", "no", "n", "0", "FALSE", "No"])
def test_pacemakers_spellings_of_false_are_accepted(text: str) -> None:
    assert Boolean().parse(text) is False


@given(st.integers(0, 2**31 - 1))
def test_every_number_in_range_is_accepted(number: int) -> None:
    assert Integer().parse(str(number)) == number


@given(st.ip_addresses())
def test_address_and_host_accept_every_address_form(address: Any) -> None:
    for text in (str(address), address.exploded, address.exploded.upper()):
        value = Address().parse(text)
        assert ipaddress.ip_address(value) == address
        assert Host().parse(text) == value == Address().parse(value)


@given(st.lists(st.text("abcdefghij.-_é", min_size=1, max_size=9), min_size=1, max_size=6))
def test_path_normalization_is_idempotent(parts: List[str]) -> None:
    try:
        value = Path().parse("//" + "/".join(parts) + "/")
    except Invalid:
        assert ".." in parts
        return
    assert Path().parse(value) == value == os.path.normpath(value)


@given(st.lists(st.sampled_from(["server", "dagent", "ical"]), min_size=1, unique=True),
       st.lists(st.sampled_from([" ", ",", ", ", "  ", " , "]), min_size=3, max_size=3))
def test_words_keep_their_order_whatever_separates_them(
        words: List[str], separators: List[str]) -> None:
    text = "".join(word + separator for word, separator in zip(words, separators))
    assert Words(("server", "dagent", "ical")).parse(text) == tuple(words)


@given(st.integers(0, 10**6), st.sampled_from(["ms", "s", "min", ""]))
def test_a_time_is_its_number_times_its_unit(number: int, unit: str) -> None:
    factor = {"ms": 0.001, "s": 1, "min": 60, "": 1}[unit]
    try:
        assert Seconds().parse(f"{number}{unit}") == number * factor
    except Invalid:
        assert number * factor > 7 * 86400


@given(ANYTHING)
def test_a_text_is_shown_on_one_line_of_bounded_length(text: str) -> None:
    quoted = quote_value(text)
    assert quoted.isprintable() and quoted.startswith("'") and quoted.endswith("'") \
        and len(quoted) < 800


def test_invalid_utf8_byte_is_shown() -> None:
    assert refusal(Name(), os.fsdecode(b"caf\xe9")).startswith("'caf\\xe9' is not UTF-8, expected ")
