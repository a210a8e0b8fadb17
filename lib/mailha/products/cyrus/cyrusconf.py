# SPDX-License-Identifier: GPL-2.0-or-later
"""cyrus.conf(5): what Cyrus's master runs, and where its services listen.

It is read as the master reads it (master/masterconf.c, 2.4 to 3.10; compared with the master of
3.6): a section is its name and "{" in one line, then one entry a line, to a line that begins with
"}"; an entry is a name of letters and digits, and arguments KEY=VALUE, of which those with blanks
stand in double quotes; "#" begins a comment, also between quotes; of two values of a key, and of
two sections of a name, the first one counts. What makes the master itself end is refused here in
one line that names the file and the line, and so is what it passes over in silence and nobody can
have meant.

When the master cannot listen, it writes one line to the log, leaves out the service, and serves the
others. So what would prevent it has to be found before it starts.
"""

from __future__ import annotations

from typing import Iterable, Mapping, NamedTuple

from mailha.common import errors
from mailha.node.processes import configuration_of
from mailha.node.sockets import canonical
from mailha.products.cyrus.imapd import (BYTE_ORDER_MARK, ConfigurationUnusable, combined,
                                         require_text)
from mailha.products.cyrus.profile import PROGRAMS

START, SERVICES, EVENTS, DAEMON = "START", "SERVICES", "EVENTS", "DAEMON"
SECTIONS = (START, SERVICES, EVENTS, DAEMON)

LONGEST_LINE = 4094
"""Characters of a line; the master reads what follows as a line of its own."""

WRAPPERS = ("chrt", "env", "ionice", "nice", "nohup", "taskset", "timeout", "sh", "bash", "dash")
"""What runs the program that is named behind it. Debian's own cyrus.conf has nice before one."""

_BLANKS = " \t\n\v\f\r"
_TRANSPORTS = ("tcp", "tcp4", "tcp6", "udp", "udp4", "udp6")

TLS = "tls"
NO_GREETING = "cyrus"
"""What a service speaks besides the protocols in _PROTOCOLS: TLS from the first byte, or something
of which no greeting is known."""

# By program.
_PROTOCOLS = {"imapd": "imap", "proxyd": "imap", "pop3d": "pop3", "pop3proxyd": "pop3",
              "lmtpd": "lmtp", "lmtpproxyd": "lmtp", "timsieved": "sieve", "httpd": "http"}
# Whose option -s means TLS from the first byte.
_WITH_TLS = ("imapd", "proxyd", "pop3d", "pop3proxyd", "httpd", "nntpd")

_PORT_OF_LMTP = "24"
"""Cyrus's documents write "lmtp", which /etc/services often does not have, as in Debian."""


class MasterEntry(NamedTuple):
    """One entry.

    section: one of SECTIONS. name: of the entry. arguments: by key. path, line: where it stands.
    """

    section: str
    name: str
    arguments: dict[str, str]
    path: str
    line: int

    @property
    def place(self) -> str:
        """Where it stands, for a message."""
        return f"{self.path} line {self.line}"

    @property
    def words(self) -> list[str]:
        """The command, in words as the master splits it; there are no quotes within it."""
        return self.arguments.get("cmd", "").split()

    @property
    def command(self) -> list[str]:
        """The words from the program of Cyrus on, without what stands before it, such as nice."""
        words = self.words
        if words and _name(words[0]) in WRAPPERS:
            for number, word in enumerate(words):
                if _name(word) == "cyrus" or _name(word) in PROGRAMS:
                    return words[number:]
        return words

    @property
    def program(self) -> str:
        """The file name of what it runs; of Debian's "/usr/sbin/cyrus COMMAND" the command."""
        words = self.command
        name = _name(words[0]) if words else ""
        return words[1] if name == "cyrus" and len(words) > 1 else name

    @property
    def configuration(self) -> str:
        """The imapd.conf that the command names with -C, "" if it names none."""
        return configuration_of(self.command, "", "-C")

    @property
    def listen(self) -> str:
        """What it listens on, as it stands there; "" outside of SERVICES."""
        return self.arguments.get("listen", "")

    @property
    def protocol(self) -> str:
        """Its transport: tcp, tcp4, tcp6, udp, udp4 or udp6."""
        return self.arguments.get("proto", "tcp")

    @property
    def most_children(self) -> int:
        """How many processes of it there may be at a time, -1 for any number (maxchild)."""
        value = self.arguments.get("maxchild", "-1")
        return int(value) if value.lstrip("-").isdigit() and len(value) < 10 else -1

    def wrong(self, complaint: str, remedy: str) -> ConfigurationUnusable:
        """Return the error for this entry."""
        return ConfigurationUnusable(f"{self.place}: {self.name}: {complaint}", remedy=remedy)

    def __repr__(self) -> str:
        return f"<{self.section} {self.name} line {self.line}>"


class Place(NamedTuple):
    """Where one service listens.

    entry: its entry. speaks: "imap", "pop3", "lmtp", "sieve", "http", TLS or NO_GREETING. host: as
    it stands there, "" for none. port: its number. path: of a unix socket, then host and port mean
    nothing.
    """

    entry: MasterEntry
    speaks: str
    host: str
    port: int
    path: str

    @property
    def stream(self) -> bool:
        """Whether it takes connections."""
        return self.entry.protocol.startswith("tcp")


def parse(content: bytes, path: str) -> tuple[list[MasterEntry], list[str]]:
    """Return all entries in their order, and sentences about what the master passes over.

    path: for messages. Raises ConfigurationUnusable, for all lines that are wrong.
    """
    if content.startswith(BYTE_ORDER_MARK + b"#"):
        content = content[len(BYTE_ORDER_MARK):]        # before a comment it does no harm
    require_text(content, path)
    entries: list[MasterEntry] = []
    warnings: list[str] = []
    faults: list[ConfigurationUnusable] = []
    seen: dict[str, int] = {}
    section = ""                    # the one that is open, as it is spelled in SECTIONS
    counts = False                  # whether the master reads this one
    for number, line in enumerate(content.decode("utf-8", "surrogateescape").split("\n"), 1):
        place = f"{path} line {number}"
        if len(line) > LONGEST_LINE:
            raise ConfigurationUnusable(f"{place} has more than {LONGEST_LINE} characters, so "
                                        "Cyrus would read it as two", remedy="shorten it")
        text = line.partition("#")[0].strip(_BLANKS)
        if not text:
            continue
        if not section:
            section = _opened(text, place)
            if section in seen:
                warnings.append(f"{place}: a second section {section}, which Cyrus does not read; "
                                f"the first is in line {seen[section]}")
            counts = section in SECTIONS and section not in seen
            if section not in SECTIONS:
                warnings.append(f"{place}: Cyrus knows no section {section}")
            seen.setdefault(section, number)
        elif text.startswith("}"):
            section = ""
        elif counts:
            try:
                entries.append(_entry(section, text, path, number))
            except ConfigurationUnusable as error:
                faults.append(error)
    faults += _doubled(entries)
    if section:
        faults.append(ConfigurationUnusable(f"{path} line {seen[section]}: the section {section} "
                                            "has no end", remedy="close it with a line '}'"))
    if faults:
        raise combined(faults)
    return entries, warnings


def _doubled(entries: Iterable[MasterEntry]) -> list[ConfigurationUnusable]:
    """Return what is wrong with services that have the name of another one."""
    first: dict[str, MasterEntry] = {}
    return [entry.wrong(f"line {first[entry.name].line} has a service of this name already",
                        "give it a name of its own; Cyrus ends at a double name")
            for entry in entries if entry.section == SERVICES
            and first.setdefault(entry.name, entry) is not entry]


def places(entries: Iterable[MasterEntry], ports: Mapping[str, int]) -> list[Place]:
    """Return where each service listens.

    ports: the ports by name, of /etc/services. Raises ConfigurationUnusable for
    unknown ports, with which the master would leave out the services.
    """
    found: list[Place] = []
    faults: list[ConfigurationUnusable] = []
    for entry in entries:
        if entry.section == SERVICES:
            try:
                found.append(_place(entry, ports))
            except ConfigurationUnusable as error:
                faults.append(error)
    if faults:
        raise combined(faults)
    return found


def parse_services(content: bytes) -> dict[str, int]:
    """Return the TCP ports by name, of an /etc/services."""
    found: dict[str, int] = {}
    for line in content.decode("utf-8", "replace").split("\n"):
        words = line.partition("#")[0].split()
        if len(words) < 2:
            continue
        number, _, protocol = words[1].partition("/")
        if number.isascii() and number.isdigit() and len(number) < 6 and protocol == "tcp":
            for name in (words[0], *words[2:]):
                found.setdefault(name, int(number))
    return found


def speaks(entry: MasterEntry) -> str:
    """Return what a service speaks to those who connect."""
    program = entry.program
    options = "".join(word.partition("C")[0] for word in entry.command[1:]
                      if word.startswith("-") and word[1:2] != "-")
    if program in _WITH_TLS and "s" in options:
        return TLS
    if "H" in options:
        return NO_GREETING          # it waits for HAProxy to say first who connects
    return _PROTOCOLS.get(program, NO_GREETING)


def split(listen: str) -> tuple[str, str]:
    """Return host and port of "host:port", "[address]:port" or "port", as the master splits it."""
    head, bracket, tail = listen.rpartition("]")
    if bracket:
        return head.lstrip("["), tail[1:] if tail.startswith(":") else ""
    host, colon, port = listen.rpartition(":")
    return (host, port) if colon else ("", listen)


def at(place: Place) -> tuple[str, int, str]:
    """Return what two services cannot both have: address, port and transport, or the path."""
    if place.path:
        return place.path, 0, ""
    return canonical(place.host) or place.host, place.port, place.entry.protocol[:3]


def _opened(text: str, place: str) -> str:
    """Return the name of the section that a line opens, in upper case."""
    name = text[:_letters(text)]
    if not name or text[len(name):].strip(_BLANKS) != "{":
        raise ConfigurationUnusable(f"{place} opens no section: '{errors.plain(text[:60])}'",
                                    remedy="write 'SERVICES {' in one line, its entries in the "
                                           "lines behind it")
    return name.upper()


def _entry(section: str, text: str, path: str, number: int) -> MasterEntry:
    """Return what one line of a section says."""
    end = _letters(text)
    entry = MasterEntry(section, text[:end], {}, path, number)
    if not end or text[end:end + 1] not in ("", *_BLANKS):
        raise ConfigurationUnusable(
            f"{entry.place} begins with no name of letters and digits: '{errors.plain(text[:60])}'",
            remedy="correct it; Cyrus ends when it reads it")
    rest = text[end:].strip(_BLANKS)
    while rest:
        length = _letters(rest)
        if rest[length:length + 1] != "=":
            raise entry.wrong(f"'{errors.plain(rest[:60])}' is not of the form KEY=VALUE",
                              "correct it; Cyrus ends when it reads it")
        key, rest = rest[:length], rest[length + 1:]
        if rest.startswith('"'):
            value, quote, rest = rest[1:].partition('"')
            if not quote:
                raise entry.wrong(f"the value of {key} has no second quote ('#' begins a comment "
                                  "also between quotes)", "correct it; Cyrus ends when it reads it")
        else:
            value = rest.split(None, 1)[0] if rest[:1] not in ("", *_BLANKS) else ""
            rest = rest[len(value):]
        entry.arguments.setdefault(key, value)
        rest = rest.strip(_BLANKS)
    _require(entry)
    return entry


def _require(entry: MasterEntry) -> None:
    """Raise ConfigurationUnusable for an entry that lacks what its section wants."""
    if not entry.words:
        raise entry.wrong("it has no cmd", "say what it shall run; Cyrus ends when it reads it")
    if entry.section != SERVICES:
        return
    if not entry.listen:
        raise entry.wrong("it has no listen", "say where it shall listen; Cyrus ends when it "
                                              "reads it")
    if entry.protocol not in _TRANSPORTS:
        raise entry.wrong(f"proto={entry.protocol} is unknown, and Cyrus leaves out a service with "
                          "it", f"use one of {', '.join(_TRANSPORTS)}")


def _place(entry: MasterEntry, ports: Mapping[str, int]) -> Place:
    """Return where one service listens."""
    listen = entry.listen
    if listen.startswith("/"):
        return Place(entry, speaks(entry), "", 0, listen)
    host, port = split(listen)
    if port.isascii() and port.isdigit():
        number = int(port) if len(port) < 6 else 0
    else:
        number = ports.get(port, 0)
        if not number:
            number_of_lmtp = f" (LMTP's is {_PORT_OF_LMTP})" if port == "lmtp" else ""
            raise entry.wrong(
                f"listen=\"{listen}\": /etc/services of this node has no port '{port}', so Cyrus "
                "would leave out the service without a word",
                f"write the number of the port{number_of_lmtp}")
    if not 0 < number < 65536:
        raise entry.wrong(f"listen=\"{listen}\" names no port", "write ADDRESS:PORT")
    return Place(entry, speaks(entry), host, number, "")


def _name(word: str) -> str:
    """Return the file name of a program."""
    return word.rpartition("/")[2]


def _letters(text: str) -> int:
    """Return how many letters and digits a text begins with."""
    for number, character in enumerate(text):
        if not (character.isascii() and character.isalnum()):
            return number
    return len(text)
