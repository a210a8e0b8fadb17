# SPDX-License-Identifier: GPL-2.0-or-later
"""Parse cyrus.conf(5): what Cyrus's master runs, and where its services listen.

The syntax follows the master's parser (master/masterconf.c, 2.4 to 3.10; verified against 3.6):

* A section starts with its name and "{" on one line, and ends at a line that begins with "}".
* Each line in it is an entry: an alphanumeric name, then KEY=VALUE arguments. A value with blanks
  is in double quotes.
* "#" begins a comment, even between quotes.
* If a key or a section occurs twice, the first one counts.

Two kinds of problems are reported, with file and line: errors that make the master exit, and
obvious mistakes that the master silently ignores.

If the master cannot listen on an address, it logs one line, skips the service, and serves the
others. Such problems must therefore be found before the start.
"""

from __future__ import annotations

from typing import Iterable, Mapping, NamedTuple

from mailha.common import errors
from mailha.node.processes import config_file_in_arguments
from mailha.node.sockets import canonical
from mailha.products.cyrus.imapd import (BYTE_ORDER_MARK, ConfigurationUnusable, combined,
                                         require_text)
from mailha.products.cyrus.profile import PROGRAMS

START, SERVICES, EVENTS, DAEMON = "START", "SERVICES", "EVENTS", "DAEMON"
SECTIONS = (START, SERVICES, EVENTS, DAEMON)

MAX_LINE_LENGTH = 4094
"""Maximum line length, in characters. The master reads any excess as a separate line."""

WRAPPERS = ("chrt", "env", "ionice", "nice", "nohup", "taskset", "timeout", "sh", "bash", "dash")
"""Programs that run the command in their arguments. Debian's cyrus.conf uses nice."""

_BLANKS = " \t\n\v\f\r"
_TRANSPORTS = ("tcp", "tcp4", "tcp6", "udp", "udp4", "udp6")

TLS = "tls"
"""The protocol name for a service with implicit TLS, whose banner cannot be read in plain text."""
NO_BANNER = "cyrus"
"""The protocol name for any other service without a known banner."""

# The protocol of each program.
_PROTOCOLS = {"imapd": "imap", "proxyd": "imap", "pop3d": "pop3", "pop3proxyd": "pop3",
              "lmtpd": "lmtp", "lmtpproxyd": "lmtp", "timsieved": "sieve", "httpd": "http"}
# For these programs, the -s option means implicit TLS.
_WITH_TLS = ("imapd", "proxyd", "pop3d", "pop3proxyd", "httpd", "nntpd")

_PORT_OF_LMTP = "24"
"""The port to suggest for LMTP.

Cyrus's documentation uses the name "lmtp", but /etc/services often lacks it, for example in Debian.
"""


class MasterEntry(NamedTuple):
    """One entry of cyrus.conf.

    section: one of SECTIONS.
    name: the name of the entry.
    arguments: its arguments, by key.
    path, line: its location.
    """

    section: str
    name: str
    arguments: dict[str, str]
    path: str
    line: int

    @property
    def place(self) -> str:
        """The file and line, for a message."""
        return f"{self.path} line {self.line}"

    @property
    def words(self) -> list[str]:
        """The words of the command, split as by the master, which does not support quoting."""
        return self.arguments.get("cmd", "").split()

    @property
    def command(self) -> list[str]:
        """The words from the Cyrus program onwards, without a wrapper such as nice."""
        words = self.words
        if words and _file_name(words[0]) in WRAPPERS:
            for number, word in enumerate(words):
                if _file_name(word) == "cyrus" or _file_name(word) in PROGRAMS:
                    return words[number:]
        return words

    @property
    def program(self) -> str:
        """The file name of the program. For Debian's wrapper, "cyrus COMMAND", it is COMMAND."""
        words = self.command
        name = _file_name(words[0]) if words else ""
        return words[1] if name == "cyrus" and len(words) > 1 else name

    @property
    def configuration(self) -> str:
        """The imapd.conf that the command specifies with -C; "" if it specifies none."""
        return config_file_in_arguments(self.command, "", "-C")

    @property
    def listen(self) -> str:
        """The value of listen, as written; "" outside of SERVICES."""
        return self.arguments.get("listen", "")

    @property
    def protocol(self) -> str:
        """The entry's transport protocol: tcp, tcp4, tcp6, udp, udp4 or udp6."""
        return self.arguments.get("proto", "tcp")

    @property
    def max_children(self) -> int:
        """The maximum number of simultaneous processes (maxchild); -1 for no limit."""
        value = self.arguments.get("maxchild", "-1")
        return int(value) if value.lstrip("-").isdigit() and len(value) < 10 else -1

    def error(self, complaint: str, remedy: str) -> ConfigurationUnusable:
        """Return the error for this entry."""
        return ConfigurationUnusable(f"{self.place}: {self.name}: {complaint}", remedy=remedy)

    def __repr__(self) -> str:
        return f"<{self.section} {self.name} line {self.line}>"


class CyrusListener(NamedTuple):
    """Where one service listens.

    entry: the service's entry in cyrus.conf.
    speaks: "imap", "pop3", "lmtp", "sieve", "http", TLS or NO_BANNER.
    host: the host as written; "" if there is none.
    port: the port number.
    path: the unix socket. If it is set, host and port are unused.
    """

    entry: MasterEntry
    speaks: str
    host: str
    port: int
    path: str

    @property
    def stream(self) -> bool:
        """True if the service accepts connections (TCP)."""
        return self.entry.protocol.startswith("tcp")


def parse(content: bytes, path: str) -> tuple[list[MasterEntry], list[str]]:
    """Return all entries in order, and warnings about sections that the master ignores.

    path: the file name to use in messages.

    Raises a single ConfigurationUnusable that covers all invalid lines.
    """
    if content.startswith(BYTE_ORDER_MARK + b"#"):
        content = content[len(BYTE_ORDER_MARK):]        # before a comment it does no harm
    require_text(content, path)
    entries: list[MasterEntry] = []
    warnings: list[str] = []
    faults: list[ConfigurationUnusable] = []
    first_line: dict[str, int] = {}
    section = ""                    # the open section, in upper case
    is_read = False                 # True if the master reads the open section
    for number, line in enumerate(content.decode("utf-8", "surrogateescape").split("\n"), 1):
        place = f"{path} line {number}"
        if len(line) > MAX_LINE_LENGTH:
            raise ConfigurationUnusable(
                f"{place} is longer than {MAX_LINE_LENGTH} characters, so Cyrus would read it as "
                "two lines", remedy="shorten it")
        text = line.partition("#")[0].strip(_BLANKS)
        if not text:
            continue
        if not section:
            section = _section_name(text, place)
            if section in first_line:
                warnings.append(f"{place}: Cyrus ignores this second {section} section; the first "
                                f"is on line {first_line[section]}")
            is_read = section in SECTIONS and section not in first_line
            if section not in SECTIONS:
                warnings.append(f"{place}: Cyrus ignores the unknown section {section}")
            first_line.setdefault(section, number)
        elif text.startswith("}"):
            section = ""
        elif is_read:
            try:
                entries.append(_entry(section, text, path, number))
            except ConfigurationUnusable as error:
                faults.append(error)
    faults += _duplicate_names(entries)
    if section:
        faults.append(ConfigurationUnusable(
            f"{path} line {first_line[section]}: the {section} section is not closed",
            remedy="add a line with '}'"))
    if faults:
        raise combined(faults)
    return entries, warnings


def _duplicate_names(entries: Iterable[MasterEntry]) -> list[ConfigurationUnusable]:
    """Return an error for each service that has the same name as an earlier one."""
    first: dict[str, MasterEntry] = {}
    return [entry.error(f"line {first[entry.name].line} already has a service with this name",
                        "rename it; Cyrus exits on a duplicate name")
            for entry in entries if entry.section == SERVICES
            and first.setdefault(entry.name, entry) is not entry]


def parse_listeners(entries: Iterable[MasterEntry],
                    ports: Mapping[str, int]) -> list[CyrusListener]:
    """Return where each service listens.

    ports: the port numbers by name, from /etc/services.

    Raises ConfigurationUnusable for unknown ports, because the master would skip those services.
    """
    listeners: list[CyrusListener] = []
    faults: list[ConfigurationUnusable] = []
    for entry in entries:
        if entry.section == SERVICES:
            try:
                listeners.append(_parse_listener(entry, ports))
            except ConfigurationUnusable as error:
                faults.append(error)
    if faults:
        raise combined(faults)
    return listeners


def parse_services(content: bytes) -> dict[str, int]:
    """Parse /etc/services, and return the TCP ports by name."""
    ports: dict[str, int] = {}
    for line in content.decode("utf-8", "replace").split("\n"):
        words = line.partition("#")[0].split()
        if len(words) < 2:
            continue
        number, _, protocol = words[1].partition("/")
        if number.isascii() and number.isdigit() and len(number) < 6 and protocol == "tcp":
            for name in (words[0], *words[2:]):
                ports.setdefault(name, int(number))
    return ports


def speaks(entry: MasterEntry) -> str:
    """Return the protocol that a service speaks to its clients."""
    program = entry.program
    options = "".join(word.partition("C")[0] for word in entry.command[1:]
                      if word.startswith("-") and word[1:2] != "-")
    if program in _WITH_TLS and "s" in options:
        return TLS
    if "H" in options:
        return NO_BANNER          # it waits for HAProxy's PROXY header first
    return _PROTOCOLS.get(program, NO_BANNER)


def split(listen: str) -> tuple[str, str]:
    """Split "host:port", "[address]:port" or "port" into host and port, as the master does."""
    head, bracket, tail = listen.rpartition("]")
    if bracket:
        return head.lstrip("["), tail[1:] if tail.startswith(":") else ""
    host, colon, port = listen.rpartition(":")
    return (host, port) if colon else ("", listen)


def endpoint_of(listener: CyrusListener) -> tuple[str, int, str]:
    """Return the endpoint that two services cannot share: address, port and transport, or path."""
    if listener.path:
        return listener.path, 0, ""
    return canonical(listener.host) or listener.host, listener.port, listener.entry.protocol[:3]


def _section_name(text: str, place: str) -> str:
    """Return the name of the section that a line opens, in upper case."""
    name = text[:_name_length(text)]
    if not name or text[len(name):].strip(_BLANKS) != "{":
        raise ConfigurationUnusable(
            f"{place} does not open a section: '{errors.one_line(text[:60])}'",
            remedy="write 'SERVICES {' on one line, and its entries on the following lines")
    return name.upper()


def _entry(section: str, text: str, path: str, number: int) -> MasterEntry:
    """Parse one line of a section."""
    end = _name_length(text)
    entry = MasterEntry(section, text[:end], {}, path, number)
    if not end or text[end:end + 1] not in ("", *_BLANKS):
        raise ConfigurationUnusable(
            f"{entry.place} does not begin with an alphanumeric name: "
            f"'{errors.one_line(text[:60])}'",
            remedy="correct it; Cyrus exits on this line")
    rest = text[end:].strip(_BLANKS)
    while rest:
        length = _name_length(rest)
        if rest[length:length + 1] != "=":
            raise entry.error(f"'{errors.one_line(rest[:60])}' is not of the form KEY=VALUE",
                              "correct it; Cyrus exits on this line")
        key, rest = rest[:length], rest[length + 1:]
        if rest.startswith('"'):
            value, quote, rest = rest[1:].partition('"')
            if not quote:
                raise entry.error(f"the value of {key} has no closing quote ('#' begins a comment "
                                  "even between quotes)", "correct it; Cyrus exits on this line")
        else:
            value = rest.split(None, 1)[0] if rest[:1] not in ("", *_BLANKS) else ""
            rest = rest[len(value):]
        entry.arguments.setdefault(key, value)
        rest = rest.strip(_BLANKS)
    _require_arguments(entry)
    return entry


def _require_arguments(entry: MasterEntry) -> None:
    """Raise ConfigurationUnusable if an entry lacks an argument that its section requires."""
    if not entry.words:
        raise entry.error("cmd is missing", "add the command to run; Cyrus exits on this line")
    if entry.section != SERVICES:
        return
    if not entry.listen:
        raise entry.error("listen is missing", "add the address; Cyrus exits on this line")
    if entry.protocol not in _TRANSPORTS:
        raise entry.error(f"proto={entry.protocol} is unknown, so Cyrus would skip the service",
                          f"use one of {', '.join(_TRANSPORTS)}")


def _parse_listener(entry: MasterEntry, ports: Mapping[str, int]) -> CyrusListener:
    """Return where one service listens."""
    listen = entry.listen
    if listen.startswith("/"):
        return CyrusListener(entry, speaks(entry), "", 0, listen)
    host, port = split(listen)
    if port.isascii() and port.isdigit():
        number = int(port) if len(port) < 6 else 0
    else:
        number = ports.get(port, 0)
        if not number:
            lmtp_hint = f" ({_PORT_OF_LMTP} for LMTP)" if port == "lmtp" else ""
            raise entry.error(
                f"listen=\"{listen}\": port '{port}' is not in this node's /etc/services, so Cyrus "
                "would silently skip the service", f"use the port number{lmtp_hint}")
    if not 0 < number < 65536:
        raise entry.error(f"listen=\"{listen}\" has no valid port", "write ADDRESS:PORT")
    return CyrusListener(entry, speaks(entry), host, number, "")


def _file_name(word: str) -> str:
    """Return the file name of a program."""
    return word.rpartition("/")[2]


def _name_length(text: str) -> int:
    """Return the number of ASCII alphanumeric characters at the start of a string."""
    for number, character in enumerate(text):
        if not (character.isascii() and character.isalnum()):
            return number
    return len(text)
