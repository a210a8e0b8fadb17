# SPDX-License-Identifier: GPL-2.0-or-later
"""Where the mail is: no single setting of Dovecot says it.

Mostly each user has a home that the user database names, and the settings say where in it the mail
lies. Indexes, old mail and attachments may lie elsewhere. A path of a setting counts up to its
first variable: of "/srv/index/%d/%n" it is /srv/index.
"""

from __future__ import annotations

import os
import re
from typing import Iterable, Iterator, Mapping, NamedTuple

from mailha.node.machine import Machine
from mailha.node.paths import touch
from mailha.products.dovecot import userdb
from mailha.products.dovecot.doveconf import Settings

_PATHS = ("mail_path", "mail_inbox_path", "mail_index_path", "mail_index_private_path",
          "mail_control_path", "mail_alt_path", "mail_ext_attachment_path")
"""Of Dovecot 2.4."""

_LOCATIONS = ("mail_location", "location")
"""Of 2.3: "maildir:~/Maildir:INDEX=/srv/index/%u"; the second one is that of a namespace."""

SYSTEM = ("/", "/home", "/srv", "/mnt", "/var", "/var/lib", "/var/spool", "/opt", "/usr", "/etc",
          "/root", "/run")
"""Directories in which not only mail is."""

_IN_MEMORY = ("VOLATILEDIR", "ITERINDEX")

_HOME = re.compile(r"^(?:~|%h|%\{home\})(?=/|$)")

_NAMED_HOME = re.compile(r"(?:^|\s)home=(/\S*)")


def of_settings(settings: Settings, home: str = "") -> list[str]:
    """Return the directories that the settings name, those in a home where that is known."""
    return _certain(_named(settings), home)


def of_user(settings: Settings, user: Mapping[str, str]) -> list[str]:
    """Return where a user's mail is or will be. user: what the user database says of him."""
    home = user.get("home") or _literal(settings.all["mail_home"])
    # The database may name another place for some users.
    own = [*_of_location(user.get("mail", "")), *(user.get(key, "") for key in _PATHS)]
    # Without a setting Dovecot 2.3 looks for what there is.
    return _certain([*own, *_named(settings)], home) or _certain(["~/Maildir", "~/mail"], home)


def mailboxes(settings: Settings, users: Iterable[Mapping[str, str]]) -> list[str]:
    """Return where the mail of users lies who are not the system's. The first letter makes it."""
    return [path for user in users if userdb.OF_THE_SYSTEM not in user
            for path in of_user(settings, user)[:1]]


class FoundPath(NamedTuple):
    """What is found at a path. real: without links, up to the last part that exists."""

    path: str
    real: str
    exists: bool


def look(machine: Machine, paths: Iterable[str], timeout: float) -> list[FoundPath]:
    """Return what is found at paths. Raises errors.Failed if a disk does not answer in time."""
    wanted = list(dict.fromkeys(paths))

    def answer() -> bytes:
        lines = []
        for path in wanted:
            there = path
            while not os.path.exists(machine.root + there):
                there = os.path.dirname(there)
            real = os.path.realpath(machine.root + there)[len(machine.root):] or "/"
            lines.append(f"{'+' if there == path else '-'}{real}")
        return os.fsencode("\0".join(lines))

    if not wanted:
        return []
    found = os.fsdecode(touch(machine, ", ".join(wanted), answer, timeout)).split("\0")
    return [FoundPath(path, said[1:], said[0] == "+") for path, said in zip(wanted, found)]


def _named(settings: Settings) -> list[str]:
    """Return the paths for mail as the settings have them."""
    found = [path for key in _PATHS for path in settings.all.every(key)]
    for key in _LOCATIONS:
        for value in settings.all.every(key):
            found += _of_location(value)
    return [*found, *settings.all.every("mail_attachment_dir")]


def homes(settings: Settings) -> list[str]:
    """Return the directories with homes that the settings of the user database name.

    They say nothing where each user has his own there, or where it is asked by SQL or LDAP.
    """
    found = []
    for block in settings.all.below("userdb"):
        for key in ("args", "default_fields", "override_fields"):
            found += _NAMED_HOME.findall(block[key])
        for fields in block.below("fields"):
            # "home:default" holds where the database has no other.
            found += [value for key, value in fields.settings.items()
                      if key.partition(":")[0] == "home"]
    return _certain(found, "")


def _of_location(value: str) -> Iterator[str]:
    """Yield the paths in "maildir:~/Maildir:INDEX=/srv/index"."""
    for part in value.split(":")[1:]:
        name, equals, path = part.partition("=")
        if not equals:
            yield part
        elif name not in _IN_MEMORY:
            yield path


def _certain(paths: Iterable[str], home: str) -> list[str]:
    """Return the directories that are known, each once."""
    literal = [_literal(_HOME.sub(lambda match: home, path) if home else path) for path in paths]
    return [path for path in dict.fromkeys(literal) if path.startswith("/") and path != "/"]


def _literal(path: str) -> str:
    """Return a path up to the part in which its first variable stands."""
    if "%" not in path:
        return path.rstrip("/")
    return path.partition("%")[0].rpartition("/")[0]
