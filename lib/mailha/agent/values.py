# SPDX-License-Identifier: GPL-2.0-or-later
"""The types of values that a parameter can have.

What holds for every type: blanks around a value are not part of it; control characters, line
breaks, quotes, a leading dash and bytes that are not UTF-8 are refused. None of them has ever been
meant. They come from a shell that quoted once too often or from a pasted line, and further on they
would end up in the arguments of a command, in a unit file or in a log.
"""

from __future__ import annotations

import socket
from typing import Any

from mailha.common import errors

LONGEST = 4096
"""Characters of a value; PATH_MAX, which is more than anything else needs."""

LONGEST_NAME = 255
"""Bytes of one part of a path (NAME_MAX)."""

LONGEST_USER = 32
"""Characters of a user name (useradd(8))."""

_SHOWN = 60
"""Characters of a value that are quoted in a message."""

_QUOTES = "'\"`"

TRUE = ("true", "on", "yes", "y", "1")
FALSE = ("false", "off", "no", "n", "0")

_ASCII_LETTERS = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
_IN_USER = _ASCII_LETTERS + "0123456789._-"

_IN_LABEL = frozenset("abcdefghijklmnopqrstuvwxyz0123456789-")

_UNITS = {"": 1.0, "ms": 0.001, "msec": 0.001, "s": 1.0, "sec": 1.0, "m": 60.0, "min": 60.0,
          "h": 3600.0, "hr": 3600.0}
"""The units of time that Pacemaker takes (pcmk_parse_interval_spec), in seconds."""

_MOST_DIGITS = 18

_TAGS = ("UUID=", "LABEL=", "PARTUUID=", "PARTLABEL=")


class Invalid(ValueError):
    """A value is not of its type; the text says in one line what was found and what is expected."""


class Type:
    """What a value has to look like.

    content_type: the OCF type, one of string, integer, boolean, select. options: the values of a
    select. expected: what is expected, for messages and man pages; fits into "where ... is
    expected". absent: the value of a parameter that is not set and has no default.
    """

    content_type = "string"
    options: tuple[str, ...] = ()
    expected = "a text"
    absent: Any = None

    def parse(self, text: str) -> Any:
        """Return the value that the text stands for. Raises Invalid."""
        raise NotImplementedError

    def plain(self, text: str, *, blanks: bool = False) -> str:
        """Return the text without the blanks around it, if it has nothing that is never allowed.

        blanks: whether there may be blanks inside. Raises Invalid.
        """
        value = text.strip(" ")
        if not value:
            raise Invalid(f"nothing but blanks is given, where {self.expected} is expected")
        if not value.isprintable():
            raise self.refusal(text, _unprintable(value))
        if len(value) > LONGEST:
            raise self.refusal(text, f"has more than {LONGEST} characters")
        if value.startswith("-"):
            raise self.refusal(text, "begins with a dash")
        if any(quote in value for quote in _QUOTES):
            raise self.refusal(text, "has a quote in it")
        if not blanks and " " in value:
            raise self.refusal(text, "has a blank in it")
        return value

    def refusal(self, text: str, complaint: str) -> Invalid:
        """Return the error for a text, the complaint following on it: 'x' has a blank in it."""
        return Invalid(f"{shown(text)} {complaint}, where {self.expected} is expected")


# Words and numbers

class Choice(Type):
    """One of a few words, exactly as they are declared."""

    content_type = "select"
    absent = ""

    def __init__(self, *options: str) -> None:
        self.options = options
        self.expected = f"one of {', '.join(options)}"

    def parse(self, text: str) -> str:
        """Return the word. Raises Invalid."""
        value = self.plain(text)
        if value not in self.options:
            raise self.refusal(text, "is unknown")
        return value


class Boolean(Type):
    """Yes or no, in the words that Pacemaker takes (crm_str_to_boolean), in any case."""

    content_type = "boolean"
    expected = "true or false"
    absent = False

    def parse(self, text: str) -> bool:
        """Return whether it is yes. Raises Invalid."""
        value = self.plain(text).lower()
        if value in TRUE:
            return True
        if value in FALSE:
            return False
        raise self.refusal(text, "is neither")


class Words(Type):
    """A list of words, separated by blanks or commas.

    allowed: the words that are accepted, None for any. unique: refuse a word that is named twice.
    """

    absent: tuple[str, ...] = ()

    def __init__(self, allowed: tuple[str, ...] | None = None, *, unique: bool = True) -> None:
        self._allowed = allowed
        self._unique = unique
        self.expected = "a list of words with blanks or commas between them"
        if allowed is not None:
            self.expected = f"a list of some of {', '.join(allowed)}"

    def parse(self, text: str) -> tuple[str, ...]:
        """Return the words in their order. Raises Invalid, which names the word."""
        words = self.plain(text, blanks=True).replace(",", " ").split()
        if not words:
            raise self.refusal(text, "names nothing")
        for number, word in enumerate(words):
            if word.startswith("-"):
                raise self.refusal(text, f"has {shown(word)} in it, which begins with a dash")
            if self._allowed is not None and word not in self._allowed:
                raise self.refusal(text, f"has {shown(word)} in it, which is unknown")
            if self._unique and word in words[:number]:
                raise self.refusal(text, f"names {shown(word)} twice")
        return tuple(words)


class Release(Type):
    """A release of a software, as in 4.9 or 5.1.2, or "auto".

    known: the first numbers of the releases that can be run; without any, all of them.
    """

    expected = "auto, or a release such as 4.9"
    absent = "auto"

    def __init__(self, *known: int) -> None:
        self._known = known

    def parse(self, text: str) -> str:
        """Return the release as it is written. Raises Invalid."""
        value = self.plain(text)
        parts = value.split(".")
        if value != "auto" and not (1 < len(parts) < 6 and all(
                part.isascii() and part.isdigit() and len(part) < 10 for part in parts)):
            raise self.refusal(text, "is neither")
        if value != "auto" and self._known and int(parts[0]) not in self._known:
            raise self.refusal(text, "is none of the releases that are known here, "
                                     f"{', '.join(f'{number}.x' for number in self._known)}")
        return value


class Integer(Type):
    """A whole number, which is never negative. minimum and maximum are allowed themselves."""

    content_type = "integer"

    def __init__(self, minimum: int = 0, maximum: int = 2**31 - 1) -> None:
        self._minimum = minimum
        self._maximum = maximum
        self.expected = f"a whole number from {minimum} to {maximum}"

    def parse(self, text: str) -> int:
        """Return the number. Raises Invalid."""
        value = self.plain(text)
        if not (value.isascii() and value.isdigit()):
            raise self.refusal(text, "is no whole number")
        # The length is looked at first: Python refuses to convert thousands of digits.
        if len(value) > _MOST_DIGITS or not self._minimum <= int(value) <= self._maximum:
            raise self.refusal(text, "is out of range")
        return int(value)


class Seconds(Type):
    """A length of time: 20, 20s, 500ms, 2min, 1h.

    minimum, maximum: seconds, allowed themselves.
    """

    def __init__(self, minimum: float = 0.0, maximum: float = 7 * 86400.0) -> None:
        self._minimum = minimum
        self._maximum = maximum
        self.expected = (f"a time from {minimum:g}s to {maximum:.10g}s such as 20, 20s, 500ms or "
                         "2min")

    def parse(self, text: str) -> float:
        """Return seconds. Raises Invalid."""
        value = self.plain(text, blanks=True)
        number = value.rstrip("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ")
        factor = _UNITS.get(value[len(number):].lower())
        number = number.rstrip(" ")
        if factor is None:
            raise self.refusal(text, "has an unknown unit")
        if not (number.isascii() and number.isdigit()):
            raise self.refusal(text, "is no time")
        if len(number) > _MOST_DIGITS \
                or not self._minimum <= int(number) * factor <= self._maximum:
            raise self.refusal(text, "is out of range")
        return int(number) * factor


# Names of resources, nodes and users

class Name(Type):
    """The name of a resource or a node."""

    expected = "a name (letters, digits and . _ : - only)"
    absent = ""

    def parse(self, text: str) -> str:
        """Return the name. Raises Invalid."""
        value = self.plain(text)
        for letter in value:
            if not letter.isalnum() and letter not in "._:-":
                raise self.refusal(text, f"has {shown(letter)} in it")
        if value.startswith("."):
            raise self.refusal(text, "begins with a dot")
        return value


class User(Type):
    """The name of a user of the machine."""

    expected = "a user name (letters, digits and . _ - only)"
    absent = ""

    def parse(self, text: str) -> str:
        """Return the name. Raises Invalid."""
        value = self.plain(text)
        if len(value) > LONGEST_USER:
            raise self.refusal(text, f"has more than {LONGEST_USER} characters")
        if value[0] not in _ASCII_LETTERS and value[0] != "_":
            raise self.refusal(text, "does not begin with a letter")
        for letter in value:
            if letter not in _IN_USER:
                raise self.refusal(text, f"has {shown(letter)} in it")
        return value


# Places in the network

class Address(Type):
    """A numeric IPv4 or IPv6 address, without a zone, a prefix length or brackets."""

    expected = "a numeric IPv4 or IPv6 address"
    absent = ""

    def parse(self, text: str) -> str:
        """Return the address in the one way in which the kernel writes it. Raises Invalid."""
        value = self.plain(text)
        address = numeric(value)
        if not address:
            raise self.refusal(text, "is no address")
        return address


class Host(Type):
    """A host name (RFC 1123) or a numeric address. Nothing is looked up."""

    expected = "a host name or a numeric address"
    absent = ""

    def parse(self, text: str) -> str:
        """Return the name in lower case and without a dot at the end, or the address.

        Raises Invalid.
        """
        value = self.plain(text)
        address = numeric(value)
        if address:
            return address
        name = value.lower()
        if name.endswith("."):
            name = name[:-1]
        labels = name.split(".")
        if len(name) > 253 or not all(_is_label(label) for label in labels):
            raise self.refusal(text, "is no host name")
        # 192.0.2.300 and 10.1 are addresses with a slip, which a resolver would even take for some
        # other address.
        if labels[-1].isdigit():
            raise self.refusal(text, "is no address and no host name")
        return name


class Port(Integer):
    """A TCP port."""

    def __init__(self) -> None:
        super().__init__(1, 65535)
        self.expected = "a port from 1 to 65535"


def numeric(value: str) -> str:
    """Return a numeric address in the kernel's way of writing it, "" if it is none."""
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            return str(socket.inet_ntop(family, socket.inet_pton(family, value)))
        except (OSError, ValueError):
            continue
    return ""


def _is_label(label: str) -> bool:
    """Return whether this may stand between two dots of a host name."""
    return 0 < len(label) < 64 and _IN_LABEL.issuperset(label) \
        and not label.startswith("-") and not label.endswith("-")


# Files and devices

class Path(Type):
    """An absolute path of a file or a directory, without "..".

    What ".." leads to depends on whether the part before it is a symbolic link, so that two people
    who read the same path may think of two directories.
    """

    expected = "an absolute path"
    absent = ""

    def parse(self, text: str) -> str:
        """Return the path without empty and "." parts and without a slash at the end.

        Raises Invalid.
        """
        value = self.plain(text)
        if not value.startswith("/"):
            raise self.refusal(text, "does not begin with a slash")
        parts = [part for part in value.split("/") if part not in ("", ".")]
        if ".." in parts:
            raise self.refusal(text, "has '..' in it")
        if any(len(part.encode()) > LONGEST_NAME for part in parts):
            raise self.refusal(text, f"has a name of more than {LONGEST_NAME} bytes in it")
        return "/" + "/".join(parts)


class Paths(Type):
    """A list of absolute paths, separated by blanks or commas.

    slash: keep a slash at the end of a path, where it means "this is a directory".
    """

    expected = "a list of absolute paths with blanks or commas between them"
    absent: tuple[str, ...] = ()

    def __init__(self, *, slash: bool = False) -> None:
        self._slash = slash

    def parse(self, text: str) -> tuple[str, ...]:
        """Return the paths in their order, each once. Raises Invalid, which names the path."""
        words = self.plain(text, blanks=True).replace(",", " ").split()
        if not words:
            raise self.refusal(text, "names nothing")
        return tuple(dict.fromkeys(
            Path().parse(word) + ("/" if self._slash and word.endswith("/") else "")
            for word in words))


class Devices(Type):
    """What must be mounted where: DEVICE for all, PATH=DEVICE for what lies at or below a path.

    DEVICE is a path in /dev, UUID=... or LABEL=... of a file system (or PARTUUID=, PARTLABEL= of a
    partition), or SERVER:/EXPORT.
    """

    expected = ("a list of DEVICE or PATH=DEVICE, where DEVICE is /dev/..., UUID=..., LABEL=... or "
                "SERVER:/...")
    absent: tuple[tuple[str, str], ...] = ()

    def parse(self, text: str) -> tuple[tuple[str, str], ...]:
        """Return pairs of path and device, the path being "" for all. Raises Invalid."""
        pairs: dict[str, str] = {}
        for word in self.plain(text, blanks=True).replace(",", " ").split():
            path, equals, device = word.partition("=")
            if not equals or not path.startswith("/"):
                path, device = "", word
            if not _is_device(device):
                raise self.refusal(text, f"has {shown(device)} in it, which is none")
            if device.startswith("/"):
                device = Path().parse(device)
            path = Path().parse(path) if path else ""
            if path in pairs:
                raise self.refusal(text, f"has two devices for {path or 'all paths'}")
            pairs[path] = device
        if not pairs:
            raise self.refusal(text, "names nothing")
        return tuple(pairs.items())


def _is_device(text: str) -> bool:
    """Return whether a text can be the name of a device or an export."""
    if text.startswith(_TAGS):
        return not text.endswith("=")
    if text.startswith("/dev/"):
        return ".." not in text.split("/")
    server, separator, _ = text.partition(":/")
    return bool(server and separator) and "=" not in text and "/" not in server


# Values in messages

def shown(text: str) -> str:
    """Return a text for a message: quoted, on one line, printable, and cut where it is long."""
    cut = text if len(text) <= _SHOWN else text[:_SHOWN - 3] + "..."
    return f"'{errors.printable(cut)}'"


def _unprintable(value: str) -> str:
    """Return what is wrong with a text that has characters which cannot be printed."""
    if any(0xD800 <= ord(letter) <= 0xDFFF for letter in value):
        return "is not UTF-8"
    if any(letter in "\n\r\v\f\x85\u2028\u2029" for letter in value):
        return "has a line break in it"
    letter = next(letter for letter in value if not letter.isprintable())
    return f"has a character in it that cannot be printed (U+{ord(letter):04X})"
