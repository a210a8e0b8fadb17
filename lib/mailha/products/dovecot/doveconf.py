# SPDX-License-Identifier: GPL-2.0-or-later
"""Parse the output of `doveconf` for Dovecot 2.3 and for 2.4, in which most settings were renamed.

The configuration files are never read directly, because they include other files and only doveconf
knows the defaults.
"""

from __future__ import annotations

import re
from typing import Iterator, NamedTuple

from mailha.common import errors
from mailha.node.commands import ChildFailed, ChildMissing
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.sockets import ANY_ADDRESS, canonical
from mailha.services.service import Listening

_FATAL = re.compile(r"^doveconf: Fatal: (.*)$", re.MULTILINE)

_PROTOCOL_BY_SERVICE = {"imap-login": "imap", "pop3-login": "pop3",
                        "submission-login": "submission",
                        "managesieve-login": "sieve", "lmtp": "lmtp"}
"""For each service, the protocol that must be enabled for Dovecot to start it."""

_DEFAULT_PORTS = {"imap": 143, "imaps": 993, "pop3": 110, "pop3s": 995, "submission": 587,
                  "submissions": 465}
"""The default ports, which Dovecot 2.4 does not print."""


class Certificate(NamedTuple):
    """A certificate and its key.

    password: the key's password; "" if it has none.
    """

    file: str
    key: str
    password: str


class Block:
    """The settings between two braces, or the whole configuration.

    kind, name: the two words before the brace, as in "service lmtp {".
    blocks: the nested blocks.
    """

    def __init__(self, kind: str = "", name: str = "") -> None:
        self.kind = kind
        self.name = name
        self.settings: dict[str, str] = {}
        self.blocks: list[Block] = []

    def __getitem__(self, key: str) -> str:
        """Return the value of a setting; "" if it is not set or unknown to this release."""
        return self.settings.get(key, "")

    def below(self, kind: str) -> Iterator[Block]:
        """Yield all nested blocks of a kind, at any depth."""
        for block in self.blocks:
            if block.kind == kind:
                yield block
            yield from block.below(kind)

    def every(self, key: str) -> Iterator[str]:
        """Yield every value of a setting, in this block and in all nested blocks."""
        if self[key]:
            yield self[key]
        for block in self.blocks:
            yield from block.every(key)


def parse(text: str) -> Block:
    """Parse the output of doveconf."""
    open_blocks = [Block()]
    for line in map(str.strip, text.splitlines()):
        key, equals, value = line.partition(" =")
        if line.startswith("#") or not line:
            continue
        if line == "}":
            open_blocks.pop()
        elif line.endswith("{") and not equals:
            kind, _, name = line[:-1].strip().partition(" ")
            block = Block(kind, _unquoted(name))
            open_blocks[-1].blocks.append(block)
            open_blocks.append(block)
        else:
            open_blocks[-1].settings[key] = _unquoted(value.strip())
    return open_blocks[0]


def _unquoted(value: str) -> str:
    if len(value) > 1 and value[0] == value[-1] == '"':
        return re.sub(r"\\(.)", r"\1", value[1:-1])
    return value


class Settings:
    """All Dovecot settings on a node, with one interface for both releases."""

    def __init__(self, text: str) -> None:
        self.all = parse(text)

    def socket(self, name: str) -> str:
        """Return the path of a socket in Dovecot's base_dir."""
        return f"{self.all['base_dir'] or '/run/dovecot'}/{name}"

    def protocols(self) -> set[str]:
        """Return the enabled protocols, such as "imap" and "lmtp"."""
        names = set(self.all["protocols"].split())
        for block in self.all.blocks:
            if block.kind == "protocols":
                names |= {name for name, value in block.settings.items() if value == "yes"}
        return names

    def listens(self) -> list[Listening]:
        """Return the TCP listeners. Those that send no banner get the protocol "tls" or "tcp"."""
        return [listening for listening, _ in self._inet_listeners()]

    def proxied_ports(self) -> set[int]:
        """Return the ports that expect the PROXY protocol."""
        return {listening.port for listening, is_proxied in self._inet_listeners() if is_proxied}

    def _inet_listeners(self) -> Iterator[tuple[Listening, bool]]:
        """Yield each TCP listener, and whether it expects the PROXY protocol."""
        for service in self.started_services():
            protocol = _PROTOCOL_BY_SERVICE.get(service.name)
            if protocol is None:
                continue
            for listener, hosts, port in self.open_ports(service):
                # In 2.4 a listener inherits the settings of its service.
                haproxy = listener["haproxy"] or service["inet_listener_haproxy"] \
                    or self.all["inet_listener_haproxy"]
                speaks = "tls" if _is_tls(listener) else "tcp" if haproxy == "yes" else \
                    "smtp" if protocol == "submission" else protocol
                for host in _numeric(hosts):
                    yield Listening(speaks, host, port), haproxy == "yes"

    def started_services(self) -> Iterator[Block]:
        """Yield the services, apart from those of a protocol that is not enabled."""
        protocols = self.protocols()
        for service in self.all.below("service"):
            protocol = _PROTOCOL_BY_SERVICE.get(service.name) or service["protocol"]
            if not protocol or protocol in protocols:
                yield service

    def open_ports(self, service: Block) -> Iterator[tuple[Block, list[str], int]]:
        """Yield each TCP listener of a service, with its hosts as written, and its port."""
        for listener in service.below("inet_listener"):
            port = int(listener["port"] or _DEFAULT_PORTS.get(listener.name, 0))
            if not port or _is_tls(listener) and self.all["ssl"] == "no":
                continue        # doveconf prints it, but Dovecot does not open it
            hosts = listener["address"] or listener["listen"] or service["listen"] \
                or self.all["listen"] or "*"
            yield listener, hosts.replace(",", " ").split(), port

    def unix_listeners(self) -> list[str]:
        """Return the sockets that Dovecot creates outside its base_dir, mostly for Postfix."""
        return [path for service in self.all.below("service")
                for kind in ("unix_listener", "fifo_listener") for path in _paths(service, kind)
                if path.startswith("/")]

    def lmtp_sockets(self) -> list[str]:
        """Return the unix sockets of the lmtp service."""
        return [path if path.startswith("/") else self.socket(path)
                for service in self.all.below("service")
                if service.name == "lmtp" and "lmtp" in self.protocols()
                for path in _paths(service, "unix_listener")]

    def certificates(self) -> list[Certificate]:
        """Return the certificates; [] if TLS is off."""
        if self.all["ssl"] == "no":
            return []
        certificates: list[Certificate] = []
        for block in [self.all, *self.all.below("local_name"), *self.all.below("local"),
                      *self.all.below("protocol")]:
            for certificate, key in ("cert", "key"), ("alt_cert", "alt_key"):
                # 2.3 uses "ssl_cert = </FILE"; 2.4 uses "ssl_server { cert_file = FILE }".
                for file, key_file, password in [
                        (block[f"ssl_{certificate}"], block[f"ssl_{key}"],
                         block["ssl_key_password"]),
                        *((server[f"{certificate}_file"], server[f"{key}_file"],
                           server["key_password"])
                          for server in block.blocks if server.kind == "ssl_server")]:
                    pair = Certificate(file.lstrip("<"), key_file.lstrip("<"), password)
                    # In 2.3, a value without "<" may be the certificate itself. Keep only paths.
                    if pair.file.startswith("/") and pair.key.startswith("/"):
                        certificates.append(pair)
        return list(dict.fromkeys(certificates))

    def user_files(self) -> list[str]:
        """Return the user files, provided that together they contain all users.

        The result is [] if some users are in another database, or if each domain has its own file,
        as in "/etc/vmail/%d/users".
        """
        files = [_file_of(block) for block in self.all.below("userdb")]
        return [*dict.fromkeys(files)] if all(files) and "%" not in "".join(files) else []

    def has_database_server(self) -> bool:
        """Return True if another server may hold users or passwords."""
        blocks = [*self.all.below("userdb"), *self.all.below("passdb")]
        return any((block["driver"] or block.name) in ("sql", "ldap", "dict", "lua")
                   for block in blocks)

    def sql_files(self) -> list[str]:
        """Return the files with the SQL settings of Dovecot 2.3."""
        return [*dict.fromkeys(block["args"] for kind in ("userdb", "passdb")
                               for block in self.all.below(kind) if block["driver"] == "sql")]


def _file_of(block: Block) -> str:
    """Return the file of a passwd-file user database; "" for any other driver."""
    if "passwd-file" not in (block["driver"], block.name):
        return ""
    # 2.3: "args = username_format=%u /etc/dovecot/users"
    return block["passwd_file_path"] or block["args"].rpartition(" ")[2]


def _paths(service: Block, kind: str) -> list[str]:
    """Return the paths of a service's listeners of one kind. Mode 0 disables a listener."""
    return [listener["path"] or listener.name for listener in service.below(kind)
            if int(listener["mode"] or "0600", 8)]


def _is_tls(listener: Block) -> bool:
    return listener["ssl"] == "yes" or listener.name in ("imaps", "pop3s", "submissions")


def _numeric(names: list[str]) -> list[str]:
    """Return the listen addresses that a monitor can check.

    A host name becomes ANY_ADDRESS, because only Dovecot knows what it has resolved the name to.
    "::" is left out unless it is the only address, because Dovecot skips it on a machine without
    IPv6.
    """
    hosts = [host if host in ("*", "localhost") else canonical(host) or ANY_ADDRESS
             for host in names]
    return [host for host in hosts if host != "::"] or hosts


def read(machine: Machine, timeout: float) -> Settings:
    """Return the settings. They contain secrets, so they must never be logged.

    Raises errors.NotInstalled if Dovecot is not installed.
    Raises errors.NotAllowedHere, with the file and line, if the configuration contains an error.
    Raises errors.Failed if the settings are unknown.
    """
    try:
        result = machine.children.run(["doveconf", "-aP"], timeout=timeout, accept=range(256))
    except ChildMissing:
        raise errors.NotInstalled("Dovecot is not installed on this node",
                                  remedy="install the same release as on the other node") from None
    if result.code:
        messages = _FATAL.findall(result.stderr.decode("utf-8", "replace"))
        reason = errors.one_line(messages[-1] if messages else "?")
        raise errors.NotAllowedHere(f"Dovecot refuses its configuration: {reason}",
                                    remedy="correct it, and test it with 'doveconf -n'")
    settings = Settings(result.stdout.decode("utf-8", "surrogateescape"))
    if not settings.all.blocks and not any(settings.all.settings.values()):
        raise errors.Failed("cannot parse the output of 'doveconf -a'",
                            remedy="run it by hand; this Dovecot may need a newer mailha")
    return settings


def version(machine: Machine, timeout: float) -> Version:
    """Return the installed version of Dovecot. Raises errors.NotInstalled or errors.Failed."""
    try:
        # "2.3.19.1 (9b53102964)"
        output = machine.children.run(["dovecot", "--version"], timeout=timeout).stdout
    except ChildMissing:
        raise errors.NotInstalled("Dovecot is not installed on this node",
                                  remedy="install the same release as on the other node") from None
    except ChildFailed as error:
        raise errors.Failed(f"cannot determine the version of Dovecot: {error.reason}",
                            remedy="run 'dovecot --version' by hand") from None
    return Version(output.decode("ascii", "replace").partition(" ")[0].strip())
