# SPDX-License-Identifier: GPL-2.0-or-later
"""The files that identify a BlueMind installation."""

from __future__ import annotations

import os

DIRECTORY = "/etc/bm"
TOKEN = f"{DIRECTORY}/bm-core.tok"
IDENTITY = f"{DIRECTORY}/mcast.id"
INI = f"{DIRECTORY}/bm.ini"

SUBSCRIPTION = "/etc/apt/sources.list.d/bm.list"

# The following are the lab's own.
PACKAGES = "/var/cache/bluemind"
"""The package repositories, one subdirectory for each version."""
USERS = "/etc/bluemind-standin/users"
"""The users, as lines "login password"."""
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
    """Return the address that Hazelcast binds to, as ClusterNode.memberAddress() does.

    Without both settings, the real one takes an address of the machine.
    """
    return value("hz-member-address") or value("host") or "127.0.0.1"


def has_token() -> bool:
    """Return True if the token's file exists, even if it is empty (Token.exists)."""
    return os.path.exists(TOKEN)


def users() -> "dict[str, str]":
    """Return the password of each user."""
    return dict(line.split(" ", 1) for line in text(USERS).splitlines())


def subscription(version: str) -> str:
    """Return the text of SUBSCRIPTION that offers the packages of a version."""
    return f"deb [trusted=yes] file:{PACKAGES}/{version} ./\n"


def release(version: str) -> "tuple[int, ...]":
    """Return the release of a version: (4, 9) for "4.9.2"."""
    return tuple(int(part) for part in version.strip().split(".")[:2] if part.isdigit())
