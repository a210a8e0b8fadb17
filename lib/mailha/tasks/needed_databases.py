# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether the mail needs a database. In doubt it does.

Open connections prove nothing, because an idle server has none. So a database is not needed only
if the settings of the MTA, the mail server and the logins can all be read, and none names its kind.
"""

from __future__ import annotations

import os
import re
from typing import Iterator

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.cyrus import saslauthd
from mailha.products.dovecot import doveconf
from mailha.products.dumps import kind_of
from mailha.services.contents import MAILSERVER, MTA, Contents
from mailha.site.backup.layout import QUERY_TIMEOUT

_SETTINGS = {
    "postfix": (["postconf", "-nx"], ["postconf", "-Mx"]),
    "exim": (["exim", "-bP", "config"],),
    "dovecot": (["doveconf", "-n"],),
    "cyrus": (["cat", "/etc/imapd.conf"],),
    "kopano": (["cat", "/etc/kopano/server.cfg"],),
}
"""The commands that print the settings. Any other server, such as BlueMind, needs all databases."""

_LOGIN_FILES = (*saslauthd.SETTINGS, "/etc/nsswitch.conf")
_LOGIN_DIRECTORIES = ("/etc/pam.d", "/etc/sasl2", "/etc/postfix/sasl")

_NAMES = {
    "mariadb": r"mysql|maria|kopano|auxprop_plugin.*sql",
    "postgresql": r"pgsql|postgres",
    "slapd": r"ldap|sss|krb5|kerberos|gssapi|winbind",
    "redis": r"redis|valkey",
}
"""What shows that a kind of database is used. Kopano and SASL use MariaDB by default."""

_INDIRECT = re.compile(
    r"(alias|mailbox|recipient)_(maps|domains) =.*\b(tcp|socketmap):|readsocket"
    r"|(driver =|passdb|userdb) (lua|dict|checkpassword|imap|oauth2)|pam_(exec|script|python)"
    r"|rimap|httpform|authdaemond|multi_instance_directories = /|@include:"
)
"""Users that another program looks up, and settings that are not printed."""


def is_needed(machine: Machine, site: Contents, name: str) -> bool:
    """Return False only if the mail and the logins work without the database of this name."""
    servers, kind = _servers(site), kind_of(name)
    if not kind or not servers or not servers.issubset(_SETTINGS):
        return True
    try:
        text = "\n".join([*servers, *_settings(machine, servers)])
    except (OSError, errors.MailhaError):
        return True
    text = re.sub(r"(?m)^\s*#.*", "", text).lower()
    return bool(re.search(_NAMES[kind.name], text) or _INDIRECT.search(text))


def _servers(site: Contents) -> set[str]:
    """Return the names of the mail server and the MTA, such as "exim" for exim4.service."""
    servers = {site.server} - {""}
    for unit in site.units:
        name = re.split(r"[^a-z]", unit.name)[0]
        if name in _SETTINGS or unit.part in (MAILSERVER, MTA):
            servers.add(name)
    return servers


def _settings(machine: Machine, servers: set[str]) -> Iterator[str]:
    """Yield the text of all settings. Raises OSError and errors.MailhaError."""
    files = list(filter(machine.files.exists, _LOGIN_FILES))
    for directory in _LOGIN_DIRECTORIES:
        files += [f"{directory}/{name}" for name in machine.files.names(directory)]
    for server in servers:
        for command in _SETTINGS[server]:
            text = os.fsdecode(machine.children.run(command, timeout=QUERY_TIMEOUT).stdout)
            if server == "dovecot":
                files += doveconf.Settings(text).sql_files()
            yield text
    for file in files:
        yield os.fsdecode(machine.files.read(file))
