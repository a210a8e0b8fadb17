# SPDX-License-Identifier: GPL-2.0-or-later
"""The types of parameter values.

Every type strips surrounding spaces. Every type rejects control characters, line breaks, quotes, a
leading dash and invalid UTF-8. These are never intended: they come from an extra level of shell
quoting or from a pasted line. If accepted, they would end up in command arguments, a unit file or a
log.
"""

from __future__ import annotations

import socket
from typing import Any

from mailha.common import errors

MAX_LENGTH = 4096
"""Maximum length of a value in characters. This is PATH_MAX; no other type needs more."""

MAX_NAME = 255
"""Maximum length of one path component in bytes (NAME_MAX)."""

MAX_USER = 32
"""Maximum length of a user name in characters (useradd(8))."""

_MAX_QUOTED = 60
"""A value that is quoted in a message is truncated to this many characters."""

_QUOTES = "'\"`"

TRUE = ("true", "on", "yes", "y", "1")
FALSE = ("false", "off", "no", "n", "0")

_ASCII_LETTERS = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
_USER_CHARS = _ASCII_LETTERS + "0123456789._-"

_LABEL_CHARS = frozenset("abcdefghijklmnopqrstuvwxyz0123456789-")

_UNITS = {"": 1.0, "ms": 0.001, "msec": 0.001, "s": 1.0, "sec": 1.0, "m": 60.0, "min": 60.0,
          "h": 3600.0, "hr": 3600.0}
"""The time units that Pacemaker accepts (pcmk_parse_interval_spec), in seconds."""

_MAX_DIGITS = 18

_DEVICE_TAGS = ("UUID=", "LABEL=", "PARTUUID=", "PARTLABEL=")


class Invalid(ValueError):
    """A value does not match its type. The one-line message shows it and says what is expected."""


class Type:
    """The base class of parameter types.

    content_type: the OCF type: string, integer, boolean or select.
    options: the allowed values of a select.
    expected: describes a valid value, for man pages and for messages ("expected ...").
    absent: the value of a parameter that is not set and has no default.
    """

    content_type = "string"
    options: tuple[str, ...] = ()
    expected = "a string"
    absent: Any = None

    def parse(self, text: str) -> Any:
        """Parse the text and return the value. Raises Invalid."""
        raise NotImplementedError

    def clean(self, text: str, *, allow_spaces: bool = False) -> str:
        """Strip surrounding spaces and apply the checks that all types share. Raises Invalid.

        allow_spaces: accept spaces inside the value.
        """
        value = text.strip(" ")
        if not value:
            raise Invalid(f"the value is blank, expected {self.expected}")
        if not value.isprintable():
            raise self.invalid(text, _describe_unprintable(value))
        if len(value) > MAX_LENGTH:
            raise self.invalid(text, f"is longer than {MAX_LENGTH} characters")
        if value.startswith("-"):
            raise self.invalid(text, "begins with a dash")
        if any(quote in value for quote in _QUOTES):
            raise self.invalid(text, "contains a quote")
        if not allow_spaces and " " in value:
            raise self.invalid(text, "contains a space")
        return value

    def invalid(self, text: str, problem: str) -> Invalid:
        """Return the error for an invalid value.

        problem: what is wrong with it, for example "contains a space".
        """
        return Invalid(f"{quote_value(text)} {problem}, expected {self.expected}")


# Words and numbers

class Choice(Type):
    """One of several fixed words, spelled exactly as declared."""

    content_type = "select"
    absent = ""

    def __init__(self, *options: str) -> None:
        self.options = options
        self.expected = f"one of {', '.join(options)}"

    def parse(self, text: str) -> str:
        """Return the word. Raises Invalid."""
        value = self.clean(text)
        if value not in self.options:
            raise self.invalid(text, "is unknown")
        return value


class Boolean(Type):
    """A boolean in any spelling that Pacemaker accepts (crm_str_to_boolean), ignoring case."""

    content_type = "boolean"
    expected = "true or false"
    absent = False

    def parse(self, text: str) -> bool:
        """Return the boolean. Raises Invalid."""
        value = self.clean(text).lower()
        if value in TRUE:
            return True
        if value in FALSE:
            return False
        raise self.invalid(text, "is not a boolean")


class Words(Type):
    """A list of words, separated by spaces or commas.

    allowed: the accepted words, or None to accept any word.
    unique: reject duplicates.
    """

    absent: tuple[str, ...] = ()

    def __init__(self, allowed: tuple[str, ...] | None = None, *, unique: bool = True) -> None:
        self._allowed = allowed
        self._unique = unique
        self.expected = "a list of words separated by spaces or commas"
        if allowed is not None:
            self.expected = f"one or more of {', '.join(allowed)}"

    def parse(self, text: str) -> tuple[str, ...]:
        """Return the words in the order given. Raises Invalid, which names the offending word."""
        words = self.clean(text, allow_spaces=True).replace(",", " ").split()
        if not words:
            raise self.invalid(text, "is an empty list")
        for index, word in enumerate(words):
            if word.startswith("-"):
                raise self.invalid(text, f"contains {quote_value(word)}, which begins with a dash")
            if self._allowed is not None and word not in self._allowed:
                raise self.invalid(text, f"contains the unknown word {quote_value(word)}")
            if self._unique and word in words[:index]:
                raise self.invalid(text, f"contains {quote_value(word)} twice")
        return tuple(words)


class ListOf(Type):
    """A list of values of one type, separated by spaces or commas."""

    absent: tuple[Any, ...] = ()

    def __init__(self, item: Type) -> None:
        self._item = item
        self.expected = f"a list in which each item is {item.expected}"

    def parse(self, text: str) -> tuple[Any, ...]:
        """Return the values in the order given. Raises Invalid."""
        return tuple(map(self._item.parse, Words().parse(text)))


class Release(Type):
    """A software release such as 4.9 or 5.1.2, or "auto".

    majors: the supported major versions. If none is given, all are accepted.
    """

    expected = "auto, or a release such as 4.9"
    absent = "auto"

    def __init__(self, *majors: int) -> None:
        self._majors = majors

    def parse(self, text: str) -> str:
        """Return the release as it is written. Raises Invalid."""
        value = self.clean(text)
        parts = value.split(".")
        if value != "auto" and not (1 < len(parts) < 6 and all(
                part.isascii() and part.isdigit() and len(part) < 10 for part in parts)):
            raise self.invalid(text, "is not a release")
        if value != "auto" and self._majors and int(parts[0]) not in self._majors:
            supported = ", ".join(f"{major}.x" for major in self._majors)
            raise self.invalid(text, f"is not a supported release ({supported})")
        return value


class Integer(Type):
    """A non-negative integer. minimum and maximum are inclusive."""

    content_type = "integer"

    def __init__(self, minimum: int = 0, maximum: int = 2**31 - 1) -> None:
        self._minimum = minimum
        self._maximum = maximum
        self.expected = f"an integer from {minimum} to {maximum}"

    def parse(self, text: str) -> int:
        """Return the number. Raises Invalid."""
        value = self.clean(text)
        if not (value.isascii() and value.isdigit()):
            raise self.invalid(text, "is not a whole number")
        # Check the length first, because Python refuses to convert thousands of digits.
        if len(value) > _MAX_DIGITS or not self._minimum <= int(value) <= self._maximum:
            raise self.invalid(text, "is out of range")
        return int(value)


class Seconds(Type):
    """A duration: 20, 20s, 500ms, 2min, 1h.

    minimum, maximum: in seconds, inclusive.
    """

    def __init__(self, minimum: float = 0.0, maximum: float = 7 * 86400.0) -> None:
        self._minimum = minimum
        self._maximum = maximum
        self.expected = (f"a time from {minimum:g}s to {maximum:.10g}s such as 20, 20s, 500ms or "
                         "2min")

    def parse(self, text: str) -> float:
        """Return the duration in seconds. Raises Invalid."""
        value = self.clean(text, allow_spaces=True)
        number = value.rstrip("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ")
        factor = _UNITS.get(value[len(number):].lower())
        number = number.rstrip(" ")
        if factor is None:
            raise self.invalid(text, "has an unknown unit")
        if not (number.isascii() and number.isdigit()):
            raise self.invalid(text, "is not a duration")
        if len(number) > _MAX_DIGITS \
                or not self._minimum <= int(number) * factor <= self._maximum:
            raise self.invalid(text, "is out of range")
        return int(number) * factor


# Names of resources, nodes and users

class Name(Type):
    """The name of a resource or a node."""

    expected = "a name (letters, digits and . _ : - only)"
    absent = ""

    def parse(self, text: str) -> str:
        """Return the name. Raises Invalid."""
        value = self.clean(text)
        for char in value:
            if not char.isalnum() and char not in "._:-":
                raise self.invalid(text, f"contains {quote_value(char)}")
        if value.startswith("."):
            raise self.invalid(text, "begins with a dot")
        return value


class User(Type):
    """The name of a system user."""

    expected = "a user name (letters, digits and . _ - only)"
    absent = ""

    def parse(self, text: str) -> str:
        """Return the name. Raises Invalid."""
        value = self.clean(text)
        if len(value) > MAX_USER:
            raise self.invalid(text, f"is longer than {MAX_USER} characters")
        if value[0] not in _ASCII_LETTERS and value[0] != "_":
            raise self.invalid(text, "does not begin with a letter")
        for char in value:
            if char not in _USER_CHARS:
                raise self.invalid(text, f"contains {quote_value(char)}")
        return value


# Network addresses

class Address(Type):
    """A numeric IPv4 or IPv6 address, without a zone, a prefix length or brackets."""

    expected = "a numeric IPv4 or IPv6 address"
    absent = ""

    def parse(self, text: str) -> str:
        """Return the address in canonical form. Raises Invalid."""
        value = self.clean(text)
        address = canonical_address(value)
        if not address:
            raise self.invalid(text, "is not an IP address")
        return address


class Host(Type):
    """A host name (RFC 1123) or a numeric address. The name is not resolved."""

    expected = "a host name or a numeric address"
    absent = ""

    def parse(self, text: str) -> str:
        """Return the address, or the name in lower case without a trailing dot. Raises Invalid."""
        value = self.clean(text)
        address = canonical_address(value)
        if address:
            return address
        name = value.lower()
        if name.endswith("."):
            name = name[:-1]
        labels = name.split(".")
        if len(name) > 253 or not all(_is_label(label) for label in labels):
            raise self.invalid(text, "is not a valid host name")
        # 192.0.2.300 and 10.1 are mistyped addresses. A resolver might even read them as some
        # other address.
        if labels[-1].isdigit():
            raise self.invalid(text, "is not a valid address or host name")
        return name


class Port(Integer):
    """A TCP port."""

    def __init__(self) -> None:
        super().__init__(1, 65535)
        self.expected = "a port from 1 to 65535"


def canonical_address(value: str) -> str:
    """Return a numeric address in canonical form, or "" if the value is not one."""
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            return str(socket.inet_ntop(family, socket.inet_pton(family, value)))
        except (OSError, ValueError):
            continue
    return ""


def _is_label(label: str) -> bool:
    """Return True if this is a valid label (the part between two dots) of a host name."""
    return 0 < len(label) < 64 and _LABEL_CHARS.issuperset(label) \
        and not label.startswith("-") and not label.endswith("-")


# Files and devices

class Path(Type):
    """An absolute path of a file or a directory, without "..".

    ".." is ambiguous: its meaning depends on whether the preceding component is a symbolic link.
    """

    expected = "an absolute path"
    absent = ""

    def parse(self, text: str) -> str:
        """Return the path without empty or "." components or a trailing slash. Raises Invalid."""
        value = self.clean(text)
        if not value.startswith("/"):
            raise self.invalid(text, "does not begin with a slash")
        parts = [part for part in value.split("/") if part not in ("", ".")]
        if ".." in parts:
            raise self.invalid(text, "contains '..'")
        if any(len(part.encode()) > MAX_NAME for part in parts):
            raise self.invalid(text, f"contains a name longer than {MAX_NAME} bytes")
        return "/" + "/".join(parts)


class Paths(Type):
    """A list of absolute paths, separated by spaces or commas.

    slash: keep a trailing slash, for parameters in which it marks a directory.
    """

    expected = "a list of absolute paths separated by spaces or commas"
    absent: tuple[str, ...] = ()

    def __init__(self, *, slash: bool = False) -> None:
        self._slash = slash

    def parse(self, text: str) -> tuple[str, ...]:
        """Return the paths in order, without duplicates.

        Raises Invalid, which names the offending path.
        """
        words = self.clean(text, allow_spaces=True).replace(",", " ").split()
        if not words:
            raise self.invalid(text, "is an empty list")
        return tuple(dict.fromkeys(
            Path().parse(word) + ("/" if self._slash and word.endswith("/") else "")
            for word in words))


class Devices(Type):
    """The devices that paths are expected to be mounted from.

    A plain DEVICE applies to all paths, and PATH=DEVICE to everything at or below PATH. DEVICE is a
    path in /dev, a file system's UUID=... or LABEL=..., a partition's PARTUUID=... or
    PARTLABEL=..., or SERVER:/EXPORT.
    """

    expected = ("a list of DEVICE or PATH=DEVICE, where DEVICE is /dev/..., UUID=..., LABEL=... or "
                "SERVER:/...")
    absent: tuple[tuple[str, str], ...] = ()

    def parse(self, text: str) -> tuple[tuple[str, str], ...]:
        """Return (path, device) pairs; the path "" stands for all paths. Raises Invalid."""
        pairs: dict[str, str] = {}
        for word in self.clean(text, allow_spaces=True).replace(",", " ").split():
            path, equals, device = word.partition("=")
            if not equals or not path.startswith("/"):
                path, device = "", word
            if not _is_device(device):
                raise self.invalid(text, f"contains the invalid device {quote_value(device)}")
            if device.startswith("/"):
                device = Path().parse(device)
            path = Path().parse(path) if path else ""
            if path in pairs:
                raise self.invalid(text, f"specifies two devices for {path or 'all paths'}")
            pairs[path] = device
        if not pairs:
            raise self.invalid(text, "is an empty list")
        return tuple(pairs.items())


def _is_device(text: str) -> bool:
    """Return True if the text is a valid name of a device or an NFS export."""
    if text.startswith(_DEVICE_TAGS):
        return not text.endswith("=")
    if text.startswith("/dev/"):
        return ".." not in text.split("/")
    server, separator, _ = text.partition(":/")
    return bool(server and separator) and "=" not in text and "/" not in server


# Values in messages

def quote_value(text: str) -> str:
    """Quote a string for a message: on one line, printable, and truncated if it is long."""
    truncated = text if len(text) <= _MAX_QUOTED else text[:_MAX_QUOTED - 3] + "..."
    return f"'{errors.printable(truncated)}'"


def _describe_unprintable(value: str) -> str:
    """Describe the unprintable characters in a value, for an error message."""
    if any(0xD800 <= ord(char) <= 0xDFFF for char in value):
        return "is not UTF-8"
    if any(char in "\n\r\v\f\x85\u2028\u2029" for char in value):
        return "contains a line break"
    char = next(char for char in value if not char.isprintable())
    return f"contains an unprintable character (U+{ord(char):04X})"
