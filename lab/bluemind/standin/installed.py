# SPDX-License-Identifier: GPL-2.0-or-later
"""The files that identify a BlueMind installation."""

from __future__ import annotations

DIRECTORY = "/etc/bm"
TOKEN = f"{DIRECTORY}/bm-core.tok"
IDENTITY = f"{DIRECTORY}/mcast.id"
INI = f"{DIRECTORY}/bm.ini"

VERSION = "/usr/share/bm-core/version"
SCHEMA = "/var/spool/bm-hollowed/schema.version"
"""The version that last opened the data. The real BlueMind reads it from PostgreSQL."""


def text(path: str) -> str:
    """Return the content of a file, or "" if it is missing."""
    try:
        with open(path, encoding="utf-8") as file:
            return file.read()
    except OSError:
        return ""


def value(key: str) -> str:
    """Return a value of bm.ini, or "" if it is missing."""
    for line in text(INI).splitlines():
        name, equals, setting = line.partition("=")
        if equals and name.strip() == key:
            return setting.strip()
    return ""


def member_address() -> str:
    """Return the address that Hazelcast binds to, as ClusterNode.memberAddress() does."""
    return value("hz-member-address") or value("host") or "127.0.0.1"


def is_installed() -> bool:
    """Return True if core would find its installation."""
    return bool(text(TOKEN)) and bool(text(IDENTITY))


def release(version: str) -> "tuple[int, ...]":
    """Return the release of a version: (4, 9) for "4.9.2"."""
    return tuple(int(part) for part in version.strip().split(".")[:2] if part.isdigit())
