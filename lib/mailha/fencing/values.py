# SPDX-License-Identifier: GPL-2.0-or-later
"""Parse the option values for which fence agents are more lenient than mailha.agent.values."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from typing import Any

from mailha.agent.values import (Boolean, Choice, Host, Invalid, Seconds, canonical_address,
                                 quote_value)
from mailha.fencing.failures import NameUnknown

MAX_SECONDS = 3600
"""The longest allowed time, in seconds. Fencing never waits for an hour, so a larger value was
probably meant as milliseconds."""


def parse_line(text: str) -> str:
    """Parse any printable text and strip surrounding spaces. Raises Invalid."""
    value = text.strip()
    if not value.isprintable():
        raise Invalid(f"{quote_value(text)} contains an unprintable character or is not UTF-8, "
                      "expected a line of text")
    return value


def parse_verbose(text: str) -> bool:
    """Parse a boolean that may also be a count, as in verbose=2. Raises Invalid."""
    value = text.strip()
    return int(value) > 0 if value.isascii() and value.isdigit() and len(value) < 10 \
        else Boolean().parse(text)


def parse_number(text: str) -> float:
    """Parse any number or duration, for an option that has no effect. Raises Invalid.

    There is no range check, because existing definitions contain values such as retry_on=-1 and
    login_timeout=7200.
    """
    value = text.strip()
    return Seconds(0, 2**31 - 1).parse(value[1:] if value.startswith("-") else value)


def parse_delay(text: str) -> float:
    """Parse a delay in seconds. A negative value means 0, as in Pacemaker. Raises Invalid."""
    return 0.0 if parse_number(text) and text.strip().startswith("-") \
        else Seconds(0, MAX_SECONDS).parse(text)


def parse_timeout(text: str) -> float:
    """Parse a timeout in seconds; a huge value ("forever") becomes MAX_SECONDS. Raises Invalid."""
    return min(Seconds(0, 2**31 - 1).parse(text), float(MAX_SECONDS))


def parse_choice(text: str, choices: tuple[str, ...]) -> str:
    """Return the matching choice in its declared spelling, ignoring case. Raises Invalid."""
    declared = {word.lower(): word for word in choices}
    return declared.get(text.strip().lower()) or Choice(*choices).parse(text)


def parse_address(text: str) -> str:
    """Parse a BMC's numeric address or host name (returned in lower case). Raises Invalid.

    Unlike mailha.agent.values.Host, this accepts underscores in a name, which are common in
    /etc/hosts. An IPv6 address may have a zone ("%eth0") or brackets. The name is not resolved.
    """
    value = text.strip()
    if value.startswith("[") and value.endswith("]"):
        value = value[1:-1]
    host, _, interface = value.partition("%")
    if ":" in canonical_address(host) and _is_interface(interface):
        return f"{canonical_address(host)}%{interface}"
    if "_" in value:
        with suppress(Invalid):
            Host().parse(value.replace("_", "x"))
            return value.lower().rstrip(".")
    return Host().parse(value)


def is_numeric(host: str) -> bool:
    """Return True if a result of parse_address() is a numeric address."""
    return bool(canonical_address(host.partition("%")[0]))


def resolve(host: str, port: int, seconds: float) -> list[tuple[int, Any]]:
    """Return (family, socket address) for each address of a host. Raises NameUnknown.

    A name is resolved in a thread, because getaddrinfo() has no timeout argument. With a dead name
    server it blocks for as long as resolv.conf specifies.
    """
    addresses: list[tuple[int, Any]] = []
    cause = ["no response from any name server"]

    def look_up() -> None:
        try:
            addresses.extend((family, address) for family, _, _, _, address in socket.getaddrinfo(
                host, port, type=socket.SOCK_DGRAM))
        except (OSError, UnicodeError) as error:
            cause[0] = getattr(error, "strerror", None) or str(error)

    if is_numeric(host):
        look_up()
    else:
        thread = threading.Thread(target=look_up, daemon=True)
        thread.start()
        thread.join(seconds)
    if not addresses:
        raise NameUnknown(f"cannot resolve {host} on this node: {cause[0]}",
                          remedy="set ip to the BMC's address, or add its name to /etc/hosts, "
                                 "because fencing must work without a name server")
    return addresses


def _is_interface(name: str) -> bool:
    """Return True if this is a valid interface name (dev_valid_name in the kernel)."""
    return 0 < len(name) < 16 and name.isascii() and name.isprintable() \
        and not any(char in "/: %" for char in name)
