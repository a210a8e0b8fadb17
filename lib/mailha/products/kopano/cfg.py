# SPDX-License-Identifier: GPL-2.0-or-later
"""Parse Kopano's configuration files, and the listen addresses in them.

mailha.products.kopano.configuration interprets the values.
"""

from __future__ import annotations

import os
import re
from typing import Iterator, NamedTuple

from mailha.agent.values import Invalid
from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.sockets import canonical

MAX_FILE_SIZE = 1 << 20
"""The maximum file size in bytes. The largest file that Kopano ships is 30,000 bytes."""
_INCLUDE_TIMEOUT = 5.0
_MAX_FILES = 64
_BLANKS = " \t\r\n"
_NAME = r"[A-Za-z][A-Za-z0-9_]*"
_CONTROL_CHARACTER = rb"[\x00-\x08\x0e-\x1f\x7f]"


class Assignment(NamedTuple):
    """The value of a key, and the file and line that set it."""

    value: str
    path: str
    line: int


class CfgSettings:
    """The content of a configuration file and of the files that it includes.

    assigned: the effective assignment of each key.
    skipped: the lines (file, number) without "=", which Kopano skips.
    unnamed: the lines whose text before "=" is not a valid option name.
    """

    def __init__(self) -> None:
        self.assigned: dict[str, Assignment] = {}
        self.skipped: list[tuple[str, int]] = []
        self.unnamed: list[tuple[str, int]] = []

    def values(self) -> dict[str, str]:
        """Return the values by key."""
        return {key: assignment.value for key, assignment in self.assigned.items()}


def read(machine: Machine, path: str, *, indented_comments: bool = False) -> CfgSettings:
    """Return the settings in a file and in the files that it includes.

    The rules are those of Kopano's parser (ECConfigImpl.cpp). A line is "key = value", and the last
    assignment of a key wins. Whitespace around key and value is removed, but quotes are part of the
    value. A comment must have its "#" in the first column. "!include FILE" reads another file at
    that point; see _included_path() for a relative FILE. Each file is read only once. Other
    directives and lines without "=" are skipped.

    indented_comments: allow whitespace before "#", as the services written in Python do.

    Raises FileNotFoundError if the file itself is missing. Raises errors.NotAllowedHere, naming the
    file and line, if a file is unreadable or is not text.
    """
    settings = CfgSettings()
    _add_file(machine, path, settings, indented_comments, {path})
    return settings


def _add_file(machine: Machine, path: str, settings: CfgSettings, indented_comments: bool,
              seen_files: set[str], included_from: str = "") -> None:
    """Add the content of one file to settings.

    included_from: the location of the !include line that refers to this file, or "".
    """
    for number, line in _lines(_read_file(machine, path, included_from), path, indented_comments):
        if line.startswith("!"):
            directive, _, argument = line[1:].replace("\t", " ").partition(" ")
            if directive == "include":
                target = _included_path(machine, path, argument.strip(_BLANKS),
                                        f"{path} line {number}")
                if target not in seen_files:
                    seen_files.add(target)
                    if len(seen_files) > _MAX_FILES:
                        raise errors.NotAllowedHere(
                            f"{path} line {number}: more than {_MAX_FILES} files are included",
                            remedy="check whether files include each other under different names")
                    _add_file(machine, target, settings, indented_comments, seen_files,
                              f"{path} line {number}")
            continue
        key, separator, value = line.partition("=")
        key = key.strip(_BLANKS)
        if not separator:
            if key:
                settings.skipped.append((path, number))
        elif not key:
            continue
        elif re.fullmatch(_NAME, key):
            settings.assigned[key] = Assignment(value.strip(_BLANKS), path, number)
        else:
            settings.unnamed.append((path, number))


def _lines(content: bytes, path: str, indented_comments: bool) -> Iterator[tuple[int, str]]:
    """Yield the lines that are not comments, with their numbers.

    Bytes that are not UTF-8 are allowed, as Kopano reads bytes.
    """
    for number, line in enumerate(content.split(b"\n"), 1):
        if indented_comments:
            line = line.lstrip(_BLANKS.encode())
        if line.startswith(b"#"):
            continue
        match = re.search(_CONTROL_CHARACTER, line)
        if match:
            raise errors.NotAllowedHere(
                f"{path} line {number}: not a text file (byte 0x{match.group()[0]:02x})",
                remedy="restore the file from a backup or from the other node")
        yield number, line.decode("utf-8", "surrogateescape")


def _read_file(machine: Machine, path: str, included_from: str) -> bytes:
    """Return the content of a file.

    An included file is read in a child process with a timeout, because it may be on any disk.
    """
    try:
        if not included_from:
            return machine.files.read(path, MAX_FILE_SIZE)

        def read_included() -> bytes:
            return machine.files.read(path, MAX_FILE_SIZE)

        return machine.children.bounded(read_included, timeout=_INCLUDE_TIMEOUT)
    except FileNotFoundError:
        raise
    except OSError as error:
        text = error.strerror or str(error)
    except ChildFailed as error:
        text = os.strerror(error.errno) if error.errno else error.reason
    except errors.MailhaError as error:
        text = error.reason
    raise errors.NotAllowedHere(
        f"cannot read {path}{f', included in {included_from}' if included_from else ''}: {text}",
        remedy="Kopano would not start without it" if included_from
        else "make it readable, or restore it")


def _included_path(machine: Machine, path: str, argument: str, where: str) -> str:
    """Return the absolute path of an included file.

    A relative path is relative to the directory of the including file, with links resolved.
    """
    if argument.startswith("/"):
        return argument

    def real_directory() -> bytes:
        real = os.path.realpath(machine.root + path)
        return os.fsencode(os.path.dirname(real)[len(machine.root):])

    try:
        directory = os.fsdecode(machine.children.bounded(real_directory,
                                                         timeout=_INCLUDE_TIMEOUT))
    except ChildFailed as error:
        raise errors.NotAllowedHere(f"{where}: cannot follow the links to {path}: {error.reason}",
                                    remedy="check the path with 'namei -l'") from None
    return os.path.join(directory or "/", argument)


# The addresses in keys such as server_listen

class Listener(NamedTuple):
    """One address on which a service listens.

    host: "*", a numeric address or "localhost".
    path: the path of a unix socket, otherwise "".
    reachable: False if the address is bound to an interface other than lo, so that this node cannot
        connect to it.
    """

    host: str
    port: int
    path: str
    reachable: bool = True


def parse_listeners(text: str, default_port: int) -> list[Listener]:
    """Return the addresses in a listen key, which are separated by spaces (ECChannel.cpp).

    default_port: the port to use if none is specified, or 0 if every address must have a port.

    Raises Invalid.
    """
    return [_parse_listener(word, default_port) for word in text.split()]


def _parse_listener(word: str, default_port: int) -> Listener:
    """Parse one address from a listen key.

    The format is "address:port", "[IPv6 address]:port", "*:port" or "unix:PATH", with an optional
    "%interface" before the port.

    Raises Invalid.
    """
    if word.startswith("unix:"):
        path = word[len("unix:"):]
        if not path.startswith("/"):
            raise Invalid(f"'{word}' has no absolute path; write unix:/PATH")
        return Listener("", 0, os.path.normpath(path))
    if word.startswith("["):
        host, bracket, rest = word[1:].partition("]")
        if not bracket:
            raise Invalid(f"'{word}' has no closing bracket; write [IPV6-ADDRESS]:PORT")
    else:
        if word.count(":") > 1:
            raise Invalid(
                f"'{word}' is an IPv6 address without brackets; write [IPV6-ADDRESS]:PORT")
        host, colon, port = word.partition(":")
        host, percent, interface = host.partition("%")
        rest = percent + interface + colon + port
    interface = ""
    if rest.startswith("%"):
        interface, colon, port = rest[1:].partition(":")
        rest = colon + port
    return Listener(_parse_host(host, word), _parse_port(rest, word, default_port), "",
                    interface in ("", "lo"))


def parse_bind_address(text: str) -> str:
    """Return the address in server_bind, "*" if it is empty. Raises Invalid."""
    if not text:
        return "*"
    if len(text.split()) > 1:
        raise Invalid(f"'{text}' is more than one address; write one address, or leave it empty "
                      "for all addresses")
    return _parse_host(text.strip("[]"), text)


def parse_old_port(text: str) -> int:
    """Return the port in an old-style key (before 8.7), such as imap_port. Raises Invalid."""
    return _parse_port(f":{text}", text, 0)


def _parse_host(host: str, word: str) -> str:
    if host in ("", "*"):
        return "*"
    if host == "localhost" or canonical(host):
        return host
    # Names are not resolved, because the DNS servers may be down. Kopano itself refuses names since
    # 8.x (AI_NUMERICHOST).
    raise Invalid(f"'{word}' is not a numeric address; write the address instead of the name")


def _parse_port(rest: str, word: str, default_port: int) -> int:
    if not rest and default_port:
        return default_port
    text = rest[1:]
    if rest[:1] != ":" or not text.isascii() or not text.isdigit() or len(text) > 5 \
            or not 0 < int(text) < 65536:
        raise Invalid(f"'{word}' has no port between 1 and 65535; write ADDRESS:PORT")
    return int(text)
