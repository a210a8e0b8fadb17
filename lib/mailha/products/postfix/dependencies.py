# SPDX-License-Identifier: GPL-2.0-or-later
"""The dependencies of Postfix: filters, policy services, LMTP servers and lookup tables."""

from __future__ import annotations

import os
import re
import socket
from typing import Iterator, Mapping, NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.postfix.instances import TIMEOUT, PostfixInstance, words

FILTER, POLICY, DELIVERY, TABLE = KINDS = ("filter", "policy", "delivery", "table")

_PARAMETER_WITH_TABLES = re.compile(
    r"(?!proxy_(read|write)_).*_(maps|domains|restrictions|checks|networks|"
    r"access_list|reply_filter)|mynetworks|mydestination")
_TABLE = re.compile(r"!?((?:proxy:)?([a-z]+):\S.*)")
_SKIPPED_TABLE_TYPES = ("inet", "static", "inline", "randmap", "fail", "environ", "internal")
_TRANSPORTS = ("virtual_transport", "mailbox_transport", "local_transport")


class Dependency(NamedTuple):
    """A service that Postfix connects to.

    address: "HOST:PORT" or the path of a socket.
    has_banner: True for SMTP and LMTP.
    is_optional: True if Postfix continues without the service.
    """

    kind: str
    address: str
    has_banner: bool = False
    is_optional: bool = False


# Services

def services(instance: PostfixInstance) -> list[Dependency]:
    """Return each service once. A service is optional only if all its uses are optional."""
    variants: list[Mapping[str, str]] = [{}, *instance.overrides.values()]
    uses = [dependency for overrides in variants
            for dependency in _dependencies(instance, {**instance.settings, **overrides})]
    uses.sort(key=lambda dependency: not dependency.is_optional)
    return list({dependency.address: dependency for dependency in uses}.values())


def _dependencies(instance: PostfixInstance, settings: Mapping[str, str]) -> Iterator[Dependency]:
    for milter in words(f"{settings.get('smtpd_milters', '')} "
                        f"{settings.get('non_smtpd_milters', '')}"):
        address, action = _parse_address_and_action(milter,
                                                    settings.get("milter_default_action", ""))
        yield Dependency(FILTER, address, is_optional=action == "accept")
    for name in _restriction_lists(settings):
        elements = words(settings.get(name, ""))
        for keyword, server in zip(elements, elements[1:]):
            if keyword.lower() == "check_policy_service":
                address, action = _parse_address_and_action(
                    server, settings.get("smtpd_policy_service_default_action", ""))
                yield Dependency(POLICY, address, is_optional=action in ("dunno", "ok"))
    if settings.get("smtpd_proxy_filter"):
        yield Dependency(FILTER, _address(settings["smtpd_proxy_filter"]), has_banner=True)
    for name in ("content_filter", *_TRANSPORTS):
        transport, _, nexthop = settings.get(name, "").partition(":")
        entry = instance.services.get(f"{transport}/unix")
        address = _nexthop(entry.program, nexthop, settings) if entry else ""
        # virtual_transport is unused unless there is a virtual domain.
        if address and (name != "virtual_transport" or settings.get("virtual_mailbox_domains")):
            yield Dependency(FILTER if name == "content_filter" else DELIVERY, address, True)
    for table in _named_tables(settings, settings):
        if table.startswith("socketmap:"):
            yield Dependency(TABLE, _address(table.partition(":")[2].rpartition(":")[0]))


def _restriction_lists(settings: Mapping[str, str]) -> list[str]:
    return [*(name for name in settings if re.fullmatch(r"smtpd_\w+_restrictions", name)),
            *words(settings.get("smtpd_restriction_classes", ""))]


def _parse_address_and_action(element: str, default: str) -> tuple[str, str]:
    """Return (address, default action) from "inet:..." or "{ inet:..., default_action=... }"."""
    inner = element[1:-1] if element.startswith("{") else element
    action = re.search(r"\bdefault_action\s*=\s*\{?\s*(\w+)", inner)
    return _address((words(inner) or [""])[0]), (action[1] if action else default).lower()


def _address(text: str) -> str:
    return re.sub(r"^(inet|unix|local):", "", text)


def _nexthop(program: str, nexthop: str, settings: Mapping[str, str]) -> str:
    """Return the single server of a transport; "" for a pipe, a list of servers or an MX lookup."""
    if program not in ("smtp", "lmtp") or len(words(nexthop)) != 1:
        return ""
    if nexthop.startswith("unix:"):
        return _address(nexthop)
    server = re.fullmatch(r"(\[.*\]|[^:]+)(?::(\w+))?", _address(nexthop))
    if server is None \
            or program == "smtp" and not re.fullmatch(r"\[.*|[\d.]+|localhost", server[1]):
        return ""
    return f"{server[1]}:{server[2] or settings.get(f'{program}_tcp_port', '25')}"


def connect(instance: PostfixInstance, address: str) -> socket.socket:
    """Connect to a service. Raises OSError."""
    host, _, port = address.rpartition(":")
    if host and "/" not in address:
        return socket.create_connection((host.strip("[]").removeprefix("ipv6:"), int(port)
                                         if port.isdigit() else socket.getservbyname(port)),
                                        TIMEOUT)
    # A Postfix service may run chrooted in the queue directory, so look for the socket there first.
    in_chroot = f"{instance.settings['queue_directory']}/{address.lstrip('/')}"
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(TIMEOUT)
        connection.connect(address if address.startswith("/") and not os.path.exists(in_chroot)
                           else in_chroot)
    except OSError:
        connection.close()
        raise
    return connection


# Tables

def tables(instance: PostfixInstance) -> list[str]:
    """Return only the explicitly configured tables, because a default table might not exist."""
    explicit = {name: instance.settings.get(name, "") for name in sorted(instance.explicit)}
    return list(dict.fromkeys(
        table for settings in (explicit, *instance.overrides.values())
        for table in _named_tables(settings, instance.settings)
        if not table.startswith("socketmap:")))


def _named_tables(settings: Mapping[str, str], all_settings: Mapping[str, str]) -> Iterator[str]:
    classes = words(all_settings.get("smtpd_restriction_classes", ""))
    for name, value in settings.items():
        elements = words(value) if _PARAMETER_WITH_TABLES.fullmatch(name) or name in classes else []
        for before, element in zip(["", *elements], elements):
            table = _TABLE.fullmatch(element)
            if table and table[2] not in _SKIPPED_TABLE_TYPES \
                    and before.lower() != "check_policy_service" \
                    and not re.fullmatch(r"[0-9a-f:/]+", element):      # an IPv6 network
                yield table[1]


def look_up(machine: Machine, instance: PostfixInstance, table: str, key: str) -> bool:
    """Return True if a table contains a key. Raises errors.Failed with postmap's error message."""
    # postmap exits with 1 both for "not found" and for an error, so only stderr tells them apart.
    result = machine.children.run(instance.command("postmap", "-q", key, table), timeout=TIMEOUT,
                                  accept=range(256))
    stderr = os.fsdecode(result.stderr)
    if "fatal:" in stderr:
        causes = re.findall(r"(?:error|fatal|warning): (.*)", stderr)
        raise errors.Failed(next(cause for cause in causes if "older than source" not in cause))
    return not result.code
