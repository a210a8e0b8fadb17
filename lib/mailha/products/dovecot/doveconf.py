# SPDX-License-Identifier: GPL-2.0-or-later
"""Dovecot's settings, as `doveconf` prints them: of 2.3, and of 2.4, which has new names for most.

The files are never read here: they include others, and doveconf knows the defaults.
"""

from __future__ import annotations

import re
from typing import Iterator, NamedTuple

from mailha.common import errors
from mailha.node.commands import ChildFailed, ChildMissing
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.sockets import ANYWHERE, canonical
from mailha.services.service import Listening

_FATAL = re.compile(r"^doveconf: Fatal: (.*)$", re.MULTILINE)

_LOGINS = {"imap-login": "imap", "pop3-login": "pop3", "submission-login": "submission",
           "managesieve-login": "sieve", "lmtp": "lmtp"}
"""The protocol without which Dovecot does not start a service."""

_PORTS = {"imap": 143, "imaps": 993, "pop3": 110, "pop3s": 995, "submission": 587,
          "submissions": 465}
"""Dovecot 2.4 does not print them."""


class Certificate(NamedTuple):
    """A certificate and its key; password: of the key, "" for none."""

    file: str
    key: str
    password: str


class Block:
    """The settings between two braces, or all of them.

    kind, name: as in "service lmtp {". blocks: those in it.
    """

    def __init__(self, kind: str = "", name: str = "") -> None:
        self.kind = kind
        self.name = name
        self.settings: dict[str, str] = {}
        self.blocks: list[Block] = []

    def __getitem__(self, key: str) -> str:
        """Return the value of a setting, "" where it is not set or this release has none."""
        return self.settings.get(key, "")

    def below(self, kind: str) -> Iterator[Block]:
        """Yield all blocks of a kind, however deep."""
        for each in self.blocks:
            if each.kind == kind:
                yield each
            yield from each.below(kind)

    def every(self, key: str) -> Iterator[str]:
        """Yield each value that a setting has, here and in the blocks."""
        if self[key]:
            yield self[key]
        for each in self.blocks:
            yield from each.every(key)


def parse(text: str) -> Block:
    """Return the settings in what doveconf prints."""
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
    """All settings of the Dovecot of a node, with the same questions for both releases."""

    def __init__(self, text: str) -> None:
        self.all = parse(text)

    def socket(self, name: str) -> str:
        """Return the path of one of Dovecot's own sockets."""
        return f"{self.all['base_dir'] or '/run/dovecot'}/{name}"

    def protocols(self) -> set[str]:
        """Return what Dovecot speaks: "imap", "lmtp"..."""
        found = set(self.all["protocols"].split())
        for each in self.all.blocks:
            if each.kind == "protocols":
                found |= {name for name, value in each.settings.items() if value == "yes"}
        return found

    def listens(self) -> list[Listening]:
        """Return its TCP listeners. Those that send no banner first speak "tls" or "tcp"."""
        listens = []
        protocols = self.protocols()
        for service in self.all.below("service"):
            protocol = _LOGINS.get(service.name, "")
            if protocol not in protocols:
                continue
            for listener in service.below("inet_listener"):
                port = int(listener["port"] or _PORTS.get(listener.name, 0))
                tls = listener["ssl"] == "yes" or listener.name in ("imaps", "pop3s", "submissions")
                if not port or tls and self.all["ssl"] == "no":
                    continue        # doveconf prints it, and Dovecot does not open it
                # In 2.4 a listener inherits the settings of its service.
                haproxy = listener["haproxy"] or service["inet_listener_haproxy"] \
                    or self.all["inet_listener_haproxy"]
                hosts = listener["address"] or listener["listen"] or service["listen"] \
                    or self.all["listen"] or "*"
                speaks = "tls" if tls else "tcp" if haproxy == "yes" else \
                    "smtp" if protocol == "submission" else protocol
                listens += [Listening(speaks, host, port) for host in _hosts(hosts)]
        return listens

    def unix_listeners(self) -> list[str]:
        """Return the sockets that it makes outside of its own directory, mostly for Postfix."""
        return [path for service in self.all.below("service")
                for kind in ("unix_listener", "fifo_listener") for path in _paths(service, kind)
                if path.startswith("/")]

    def lmtp_sockets(self) -> list[str]:
        """Return the unix sockets of the service lmtp."""
        return [path if path.startswith("/") else self.socket(path)
                for service in self.all.below("service")
                if service.name == "lmtp" and "lmtp" in self.protocols()
                for path in _paths(service, "unix_listener")]

    def certificates(self) -> list[Certificate]:
        """Return the certificates, none where TLS is switched off."""
        if self.all["ssl"] == "no":
            return []
        found: list[Certificate] = []
        for block in [self.all, *self.all.below("local_name"), *self.all.below("local"),
                      *self.all.below("protocol")]:
            for certificate, key in ("cert", "key"), ("alt_cert", "alt_key"):
                # 2.3 has "ssl_cert = </FILE", 2.4 "ssl_server { cert_file = FILE }".
                for file, own, password in [
                        (block[f"ssl_{certificate}"], block[f"ssl_{key}"],
                         block["ssl_key_password"]),
                        *((each[f"{certificate}_file"], each[f"{key}_file"], each["key_password"])
                          for each in block.blocks if each.kind == "ssl_server")]:
                    pair = Certificate(file.lstrip("<"), own.lstrip("<"), password)
                    # Without "<" it may be the text itself.
                    if pair.file.startswith("/") and pair.key.startswith("/"):
                        found.append(pair)
        return list(dict.fromkeys(found))

    def user_files(self) -> list[str]:
        """Return the files with all users, none where another database has some of them.

        Neither where each domain has a file of its own, as in "/etc/vmail/%d/users".
        """
        files = [_file_of(block) for block in self.all.below("userdb")]
        return [*dict.fromkeys(files)] if all(files) and "%" not in "".join(files) else []

    def sql_files(self) -> list[str]:
        """Return the files in which Dovecot 2.3 has the settings for SQL."""
        return [*dict.fromkeys(each["args"] for kind in ("userdb", "passdb")
                               for each in self.all.below(kind) if each["driver"] == "sql")]


def _file_of(block: Block) -> str:
    """Return the file of a database of users, "" if it is of another kind."""
    if "passwd-file" not in (block["driver"], block.name):
        return ""
    # 2.3: "args = username_format=%u /etc/dovecot/users"
    return block["passwd_file_path"] or block["args"].rpartition(" ")[2]


def _paths(service: Block, kind: str) -> list[str]:
    """Return the paths of a service's listeners of one kind. Mode 0 switches a listener off."""
    return [listener["path"] or listener.name for listener in service.below(kind)
            if int(listener["mode"] or "0600", 8)]


def _hosts(text: str) -> list[str]:
    """Return the addresses in a list; ANYWHERE for a host name, which only Dovecot resolves.

    "::" counts only if it stands alone: Dovecot does without IPv6 where the machine has none.
    """
    hosts = [host if host in ("*", "localhost") else canonical(host) or ANYWHERE
             for host in text.replace(",", " ").split()]
    return [host for host in hosts if host != "::"] or hosts


def read(machine: Machine, timeout: float) -> Settings:
    """Return the settings, with secrets in them: nothing of them may get into a log.

    Raises errors.NotInstalled, and errors.NotAllowedHere with file and line of a mistake.
    """
    try:
        done = machine.children.run(["doveconf", "-aP"], timeout=timeout, accept=range(256))
    except ChildMissing:
        raise errors.NotInstalled("there is no Dovecot on this node",
                                  remedy="install the release that the other node has") from None
    if done.code:
        said = _FATAL.findall(done.stderr.decode("utf-8", "replace"))
        raise errors.NotAllowedHere(
            f"Dovecot refuses its configuration: {errors.plain(said[-1] if said else '?')}",
            remedy="correct it; 'doveconf -n' shows whether Dovecot takes it")
    return Settings(done.stdout.decode("utf-8", "surrogateescape"))


def version(machine: Machine, timeout: float) -> Version:
    """Return which Dovecot is installed. Raises errors.NotInstalled, and errors.Failed."""
    try:
        # "2.3.19.1 (9b53102964)"
        said = machine.children.run(["dovecot", "--version"], timeout=timeout).stdout
    except ChildMissing:
        raise errors.NotInstalled("there is no Dovecot on this node",
                                  remedy="install the release that the other node has") from None
    except ChildFailed as error:
        raise errors.Failed(f"Dovecot does not tell its version: {error.reason}",
                            remedy="run 'dovecot --version' by hand") from None
    return Version(said.decode("ascii", "replace").partition(" ")[0].strip())
