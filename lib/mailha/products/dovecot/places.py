# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the directories that contain mail. No single Dovecot setting lists them.

Usually the user database gives each user a home directory, and the settings place the mail inside
it. Indexes, archived mail and attachments may be elsewhere. Each path is cut off at its first
variable: "/srv/index/%d/%n" becomes /srv/index.
"""

from __future__ import annotations

import os
import re
from typing import Iterable, Iterator, Mapping, NamedTuple

from mailha.node.machine import Machine
from mailha.node.paths import access_in_child
from mailha.products.dovecot import userdb
from mailha.products.dovecot.doveconf import Settings

_PATH_SETTINGS = ("mail_path", "mail_inbox_path", "mail_index_path", "mail_index_private_path",
                  "mail_control_path", "mail_alt_path", "mail_ext_attachment_path")
"""The mail path settings in Dovecot 2.4."""

_LOCATION_SETTINGS = ("mail_location", "location")
"""The corresponding settings in 2.3, with values such as "maildir:~/Maildir:INDEX=/srv/index/%u".
"location" is a namespace setting.
"""

SYSTEM_DIRECTORIES = ("/", "/home", "/srv", "/mnt", "/var", "/var/lib", "/var/spool", "/opt",
                      "/usr", "/etc",
                      "/root", "/run")
"""System directories, which contain more than mail."""

_IN_MEMORY = ("VOLATILEDIR", "ITERINDEX")

_HOME = re.compile(r"^(?:~|%h|%\{home\})(?=/|$)")

_NAMED_HOME = re.compile(r"(?:^|\s)home=(/\S*)")


def of_settings(settings: Settings, home: str = "") -> list[str]:
    """Return the directories in the settings, including those below `home` if it is given."""
    return _absolute_prefixes(_configured_paths(settings), home)


def of_user(settings: Settings, user: Mapping[str, str]) -> list[str]:
    """Return the directories where a user's mail is, or will be, stored.

    user: the user's fields from the user database.
    """
    home = user.get("home") or _literal_prefix(settings.all["mail_home"])
    # The database may override the location for some users.
    user_paths = [*_paths_in_location(user.get("mail", "")),
                  *(user.get(key, "") for key in _PATH_SETTINGS)]
    # If no setting names a location, Dovecot 2.3 looks for ~/Maildir and ~/mail.
    return (_absolute_prefixes([*user_paths, *_configured_paths(settings)], home)
            or _absolute_prefixes(["~/Maildir", "~/mail"], home))


def mailboxes(settings: Settings, users: Iterable[Mapping[str, str]]) -> list[str]:
    """Return the mail directories of virtual users. The first delivery creates them."""
    return [path for user in users if userdb.SYSTEM_USER_FIELD not in user
            for path in of_user(settings, user)[:1]]


class ResolvedPath(NamedTuple):
    """A resolved path.

    real: its longest existing prefix, with symbolic links resolved.
    """

    path: str
    real: str
    exists: bool


def resolve_paths(machine: Machine, paths: Iterable[str], timeout: float) -> list[ResolvedPath]:
    """Resolve the paths. Raises errors.Failed if a disk does not answer in time."""
    unique = list(dict.fromkeys(paths))

    def resolve_all() -> bytes:
        lines = []
        for path in unique:
            existing = path
            while not os.path.exists(machine.root + existing):
                existing = os.path.dirname(existing)
            real = os.path.realpath(machine.root + existing)[len(machine.root):] or "/"
            lines.append(f"{'+' if existing == path else '-'}{real}")
        return os.fsencode("\0".join(lines))

    if not unique:
        return []
    lines = os.fsdecode(
        access_in_child(machine, ", ".join(unique), resolve_all, timeout)).split("\0")
    return [ResolvedPath(path, line[1:], line[0] == "+") for path, line in zip(unique, lines)]


def _configured_paths(settings: Settings) -> list[str]:
    """Return the mail paths in the settings, with their variables."""
    paths = [path for key in _PATH_SETTINGS for path in settings.all.every(key)]
    for key in _LOCATION_SETTINGS:
        for value in settings.all.every(key):
            paths += _paths_in_location(value)
    return [*paths, *settings.all.every("mail_attachment_dir")]


def homes(settings: Settings) -> list[str]:
    """Return the parents of the home directories that the userdb settings define.

    Home directories that are stored per user, or in SQL or LDAP, are not found this way.
    """
    paths = []
    for block in settings.all.below("userdb"):
        for key in ("args", "default_fields", "override_fields"):
            paths += _NAMED_HOME.findall(block[key])
        for fields in block.below("fields"):
            # "home:default" applies if the database has no value.
            paths += [value for key, value in fields.settings.items()
                      if key.partition(":")[0] == "home"]
    return _absolute_prefixes(paths, "")


def _paths_in_location(value: str) -> Iterator[str]:
    """Yield the paths in a location such as "maildir:~/Maildir:INDEX=/srv/index"."""
    for part in value.split(":")[1:]:
        name, equals, path = part.partition("=")
        if not equals:
            yield part
        elif name not in _IN_MEMORY:
            yield path


def _absolute_prefixes(paths: Iterable[str], home: str) -> list[str]:
    """Return the literal part of each absolute path, with home expanded, without duplicates."""
    literal = [_literal_prefix(_HOME.sub(lambda match: home, path) if home else path)
               for path in paths]
    return [path for path in dict.fromkeys(literal) if path.startswith("/") and path != "/"]


def _literal_prefix(path: str) -> str:
    """Return the components of a path before the first one with a variable."""
    if "%" not in path:
        return path.rstrip("/")
    return path.partition("%")[0].rpartition("/")[0]
