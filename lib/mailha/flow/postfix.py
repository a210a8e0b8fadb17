# SPDX-License-Identifier: GPL-2.0-or-later
"""What Postfix depends on: filters, policy services, LMTP servers and lookup tables.

The probe connects from mynetworks, for which Postfix skips most restrictions. It gets 250 while
every other client gets 451, so each dependency is tested by itself.
"""

from __future__ import annotations

import functools
import os
import re
import socket
from typing import Callable, Iterator, Mapping, NamedTuple

from mailha.common import errors
from mailha.flow.clients import reply_of, text_of
from mailha.flow.result import (CRITICAL, DELIVERY, FILTER, OK, POLICY, TABLE, UNKNOWN, WARNING,
                                Outcome)
from mailha.node.commands import ChildMissing, ChildTimedOut
from mailha.node.machine import Machine

TIMEOUT = 15.0
"""Seconds for a command of Postfix, a lookup, or the banner of a busy filter."""

KEY = "probe@mailha.invalid"
"""What is looked up in each table. Only the lookup has to work: no table has this key."""

_WITH_TABLES = re.compile(r"(?!proxy_(read|write)_).*_(maps|domains|restrictions|checks|networks|"
                          r"access_list|reply_filter)|mynetworks|mydestination")
_TABLE = re.compile(r"!?((?:proxy:)?([a-z]+):\S.*)")
_NO_TABLES = ("inet", "static", "inline", "randmap", "fail", "environ", "internal")
_TRANSPORTS = ("virtual_transport", "mailbox_transport", "local_transport")


class Instance(NamedTuple):
    """A Postfix that runs.

    settings: all of main.cf, expanded. explicit: the names that main.cf sets. overrides: the -o
    options of each service of master.cf. programs: the command of each service.
    """

    directory: str
    settings: Mapping[str, str]
    explicit: frozenset[str]
    overrides: Mapping[str, Mapping[str, str]]
    programs: Mapping[str, str]

    def command(self, program: str, *arguments: str) -> list[str]:
        """Return the command line of one of its programs."""
        return [f"{self.settings['command_directory']}/{program}", "-c", self.directory, *arguments]

    @property
    def expects_proxy(self) -> bool:
        """True if port 25 takes only connections through HAProxy."""
        return any(self.overrides.get(service, {}).get(name, self.settings.get(name))
                   for service in ("smtp/inet", "25/inet")
                   for name in ("smtpd_upstream_proxy_protocol",
                                "postscreen_upstream_proxy_protocol"))


class Dependency(NamedTuple):
    """A service that Postfix connects to.

    address: "HOST:PORT" or the path of a socket. has_banner: True for SMTP and LMTP. is_optional:
    True if Postfix goes on without it.
    """

    kind: str
    address: str
    has_banner: bool = False
    is_optional: bool = False


def instances(machine: Machine) -> list[Instance]:
    """Return the instances that run here, the primary one first. Raises errors.Failed."""
    try:
        primary = _read(machine, "/etc/postfix")
    except ChildMissing:
        return []
    others = [_read(machine, directory)
              for directory in words(primary.settings.get("multi_instance_directories", ""))]
    # "master -t" fails if a master runs. Unlike "postfix status" it logs nothing.
    return [instance for instance in (primary, *others) if machine.children.run(
        [f"{instance.settings['daemon_directory']}/master", "-c", instance.directory, "-t"],
        timeout=TIMEOUT, accept=(0, 1)).code]


def _read(machine: Machine, directory: str) -> Instance:
    def postconf(option: str) -> str:
        return os.fsdecode(machine.children.run(["postconf", "-c", directory, option],
                                                timeout=TIMEOUT).stdout)

    return parse(directory, postconf("-x"), postconf("-n"), postconf("-xP"), postconf("-M"))


def parse(directory: str, everything: str, explicit: str, options: str, master: str) -> Instance:
    """Return an instance from the output of postconf with -x, -n, -xP and -M."""
    def pairs(text: str) -> dict[str, str]:
        return {name: value.strip() for line in text.splitlines()
                for name, _, value in [line.partition(" =")]}

    overrides: dict[str, dict[str, str]] = {}
    for key, value in pairs(options).items():
        service, _, name = key.rpartition("/")
        overrides.setdefault(service, {})[name] = value
    return Instance(directory, pairs(everything), frozenset(pairs(explicit)), overrides,
                    {row[0]: row[7] for row in map(str.split, master.splitlines()) if len(row) > 7})


def words(value: str) -> list[str]:
    """Return the elements of a list as Postfix splits it: what is in braces stays together."""
    elements, depth = [""], 0
    for character in value:
        depth += (character == "{") - (character == "}")
        if depth <= 0 and character in ", \t":
            elements.append("")
        else:
            elements[-1] += character
    return [element for element in elements if element]


def tests(machine: Machine, instance: Instance) -> list[Callable[[], Outcome]]:
    """Return a test of each dependency."""
    return [*(functools.partial(_connect, instance, dependency)
              for dependency in dependencies(instance)),
            *(functools.partial(_open, machine, instance, table) for table in tables(instance))]


# Services

def dependencies(instance: Instance) -> list[Dependency]:
    """Return each service once. It is optional only if it is so wherever it is named."""
    variants: list[Mapping[str, str]] = [{}, *instance.overrides.values()]
    named = [dependency for overrides in variants
             for dependency in _dependencies(instance, {**instance.settings, **overrides})]
    named.sort(key=lambda dependency: not dependency.is_optional)
    return list({dependency.address: dependency for dependency in named}.values())


def _dependencies(instance: Instance, settings: Mapping[str, str]) -> Iterator[Dependency]:
    for milter in words(f"{settings.get('smtpd_milters', '')} "
                        f"{settings.get('non_smtpd_milters', '')}"):
        address, action = _with_default(milter, settings.get("milter_default_action", ""))
        yield Dependency(FILTER, address, is_optional=action == "accept")
    for name in _restriction_lists(settings):
        elements = words(settings.get(name, ""))
        for keyword, server in zip(elements, elements[1:]):
            if keyword.lower() == "check_policy_service":
                address, action = _with_default(
                    server, settings.get("smtpd_policy_service_default_action", ""))
                yield Dependency(POLICY, address, is_optional=action in ("dunno", "ok"))
    if settings.get("smtpd_proxy_filter"):
        yield Dependency(FILTER, _address(settings["smtpd_proxy_filter"]), has_banner=True)
    for name in ("content_filter", *_TRANSPORTS):
        transport, _, nexthop = settings.get(name, "").partition(":")
        address = _nexthop(instance.programs.get(transport, ""), nexthop, settings)
        # virtual_transport does not count without a virtual domain.
        if address and (name != "virtual_transport" or settings.get("virtual_mailbox_domains")):
            yield Dependency(FILTER if name == "content_filter" else DELIVERY, address, True)
    for table in _named_tables(settings, settings):
        if table.startswith("socketmap:"):
            yield Dependency(TABLE, _address(table.partition(":")[2].rpartition(":")[0]))


def _restriction_lists(settings: Mapping[str, str]) -> list[str]:
    return [*(name for name in settings if re.fullmatch(r"smtpd_\w+_restrictions", name)),
            *words(settings.get("smtpd_restriction_classes", ""))]


def _with_default(element: str, default: str) -> tuple[str, str]:
    """Return address and default action of "inet:..." or "{ inet:..., default_action=... }"."""
    inner = element[1:-1] if element.startswith("{") else element
    action = re.search(r"\bdefault_action\s*=\s*\{?\s*(\w+)", inner)
    return _address((words(inner) or [""])[0]), (action[1] if action else default).lower()


def _address(text: str) -> str:
    return re.sub(r"^(inet|unix|local):", "", text)


def _nexthop(program: str, nexthop: str, settings: Mapping[str, str]) -> str:
    """Return the one server of a transport; "" for a pipe, a list of servers or an MX lookup."""
    if program not in ("smtp", "lmtp") or len(words(nexthop)) != 1:
        return ""
    if nexthop.startswith("unix:"):
        return _address(nexthop)
    server = re.fullmatch(r"(\[.*\]|[^:]+)(?::(\w+))?", _address(nexthop))
    if server is None or program == "smtp" and not re.fullmatch(r"\[.*|[\d.]+|localhost",
                                                                server[1]):
        return ""
    return f"{server[1]}:{server[2] or settings.get(f'{program}_tcp_port', '25')}"


_NAMES = {FILTER: "the filter", POLICY: "the policy service", DELIVERY: "the LMTP server",
          TABLE: "the table server"}


def _connect(instance: Instance, dependency: Dependency) -> Outcome:
    """Connect to a service, read its banner if it has one, and leave."""
    kind, address = dependency.kind, dependency.address
    name = f"{_NAMES[kind]} at {address}"
    try:
        with _socket(instance.settings["queue_directory"], address) as connection:
            if not dependency.has_banner:
                return Outcome(kind, address, OK, f"{name} accepts connections")
            with connection.makefile("rb") as stream:
                banner = text_of(stream.readline(1000))
                if banner.startswith("220"):
                    connection.sendall(b"QUIT\r\n")
                    stream.readline(1000)
                    return Outcome(kind, address, OK, f"{name} answers")
        trouble = f"answers '{banner}'" if banner else "closes the connection"
    except OSError as error:
        trouble = f"does not answer ({reply_of(error)})"
    return Outcome(kind, address, WARNING if dependency.is_optional else CRITICAL,
                   f"{name} {trouble}" + ", so mail passes without it" * dependency.is_optional,
                   "start its service: 'systemctl --failed' and 'journalctl -e' show which one it "
                   "is, and why it is down")


def _socket(queue: str, address: str) -> socket.socket:
    """Return a connection. Raises OSError."""
    host, _, port = address.rpartition(":")
    if host and "/" not in address:
        return socket.create_connection((host.strip("[]").removeprefix("ipv6:"), int(port)
                                         if port.isdigit() else socket.getservbyname(port)),
                                        TIMEOUT)
    # A service of Postfix may run chrooted in the queue directory.
    inside = f"{queue}/{address.lstrip('/')}"
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(TIMEOUT)
        connection.connect(address if address.startswith("/") and not os.path.exists(inside)
                           else inside)
    except OSError:
        connection.close()
        raise
    return connection


# Tables

def tables(instance: Instance) -> list[str]:
    """Return the tables that the administrator has named. A default may name one that is absent."""
    explicit = {name: instance.settings.get(name, "") for name in sorted(instance.explicit)}
    return list(dict.fromkeys(
        table for settings in (explicit, *instance.overrides.values())
        for table in _named_tables(settings, instance.settings)
        if not table.startswith("socketmap:")))


def _named_tables(settings: Mapping[str, str], everything: Mapping[str, str]) -> Iterator[str]:
    classes = words(everything.get("smtpd_restriction_classes", ""))
    for name, value in settings.items():
        elements = words(value) if _WITH_TABLES.fullmatch(name) or name in classes else []
        for before, element in zip(["", *elements], elements):
            table = _TABLE.fullmatch(element)
            if table and table[2] not in _NO_TABLES and before.lower() != "check_policy_service" \
                    and not re.fullmatch(r"[0-9a-f:/]+", element):      # an IPv6 network
                yield table[1]


def look_up(machine: Machine, instance: Instance, table: str, key: str) -> bool:
    """Return whether a table has a key. Raises errors.Failed with the words of postmap."""
    # It ends with 1 both for "not found" and for an error.
    done = machine.children.run(instance.command("postmap", "-q", key, table), timeout=TIMEOUT,
                                accept=range(256))
    said = os.fsdecode(done.stderr)
    if "fatal:" in said:
        causes = re.findall(r"(?:error|fatal|warning): (.*)", said)
        raise errors.Failed(next(cause for cause in causes if "older than source" not in cause))
    return not done.code


def _open(machine: Machine, instance: Instance, table: str) -> Outcome:
    try:
        look_up(machine, instance, table, KEY)
    except ChildMissing as error:
        return Outcome(TABLE, table, UNKNOWN, error.reason)
    except errors.Failed as error:
        reason = f"no answer within {TIMEOUT:g} s" if isinstance(error, ChildTimedOut) \
            else error.reason
        return Outcome(TABLE, table, CRITICAL, f"the table {table} cannot be read ({reason})",
                       f"restore its file or start its database; test it with 'postmap -q x "
                       f"{table}'")
    return Outcome(TABLE, table, OK, f"the table {table} can be read")
