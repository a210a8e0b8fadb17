# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the settings with which a failover loses mail or bounces it.

`mailha setup` refuses these settings, and `mailha check` reports them. With most of them, a program
acknowledges mail before it is on the disk, and fencing cuts the power. MariaDB's are in
mailha.products.mariadb.durability, and Postfix has none.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
from typing import Callable, Collection, Iterator, NamedTuple, Sequence

from mailha.common import errors
from mailha.node.commands import ChildMissing
from mailha.node.machine import Machine
from mailha.products.cyrus import config_reader, imapd
from mailha.products.cyrus.profile import CONFIGURATION
from mailha.products.dovecot import doveconf, validation
from mailha.products.mariadb.durability import POWER_CUT_DAMAGE, Danger

TIMEOUT = 10.0
"""Timeout for a program that prints settings, in seconds."""

_POSTGRESQL_SOCKETS = "/run/postgresql"
_AS_POSTGRES = ("runuser", "-u", "postgres", "--", "env", "--chdir=/")

_POSTGRESQL_SETTINGS = {
    "fsync": "a power cut can destroy the database",
    "full_page_writes": "a power cut can destroy the database",
    "synchronous_commit": POWER_CUT_DAMAGE,
}
"""The settings that must not be off, each with its damage."""

_OVERRIDES = """\
SELECT CASE WHEN setrole = 0 AND setdatabase <> 0 THEN format('DATABASE %I', datname)
    ELSE 'ROLE ' || coalesce(quote_ident(rolname), 'ALL')
        || coalesce(' IN DATABASE ' || quote_ident(datname), '') END
FROM pg_db_role_setting
    LEFT JOIN pg_roles ON pg_roles.oid = setrole
    LEFT JOIN pg_database ON pg_database.oid = setdatabase, unnest(setconfig) AS setting
WHERE setting ~* '^synchronous_commit=(off|false|no|0)$' ORDER BY 1"""
"""Lists each role and database that has its own synchronous_commit, as ALTER names it."""


def _dovecot(machine: Machine, files: Sequence[str]) -> Iterator[Danger]:
    with contextlib.suppress(errors.NotInstalled):
        for setting, damage in validation.dangers(doveconf.read(machine, TIMEOUT)):
            remedy = "remove it from the files in /etc/dovecot, and run 'doveadm reload'"
            yield Danger(setting, damage, remedy)


def _cyrus(machine: Machine, files: Sequence[str]) -> Iterator[Danger]:
    for path in filter(machine.files.exists, dict.fromkeys([CONFIGURATION, *files])):
        try:
            options = config_reader.read_imapd(machine, path, TIMEOUT).options
        except imapd.ConfigurationUnusable:
            continue  # the validation of Cyrus reports that
        for option in options:
            is_unsafe = option.key.endswith("skiplist_unsafe") and imapd.means_on(option.value)
            if is_unsafe or option.key.endswith("_db") and option.value.endswith("-nosync"):
                setting = f"{option.key}: {option.value} ({option.place})"
                remedy = "remove that line" if is_unsafe else "remove '-nosync' there"
                yield Danger(setting, POWER_CUT_DAMAGE, f"{remedy}, and restart Cyrus")


def _ask_exim(machine: Machine, subject: str, accept: Sequence[int] = (0,)) -> str:
    """Return the output of `exim -bP`; "" without Exim."""
    for program in ("exim4", "exim"):
        with contextlib.suppress(ChildMissing):
            result = machine.children.run([program, "-bP", subject], timeout=TIMEOUT, accept=accept)
            return os.fsdecode(result.stdout).strip()
    return ""


def _exim(machine: Machine, files: Sequence[str]) -> Iterator[Danger]:
    # Most builds lack this option, and exit with 1.
    if _ask_exim(machine, "disable_fsync", accept=(0, 1)) == "disable_fsync":
        remedy = "remove it from Exim's configuration, and reload Exim"
        yield Danger("disable_fsync", POWER_CUT_DAMAGE, remedy)


def _exim_to_kopano(machine: Machine, files: Sequence[str]) -> Iterator[Danger]:
    """Yield Exim's LMTP transports.

    When its database has just failed, kopano-dagent replies that an existing user is unknown.
    Postfix gets a filter for that reply. Exim has no such setting, and bounces the message.
    """
    damage = "mail for existing users bounces when Kopano's database fails"
    remedy = (
        "replace it with a transport that has 'driver = pipe', runs kopano-dagent, and has "
        "'temp_errors = 75:73:70'; then reload Exim"
    )
    transport = ""
    for line in _ask_exim(machine, "transports").splitlines():
        if heading := re.fullmatch(r"(\S+) transport:", line):
            transport = heading[1]
        elif line.lower() in ("driver = lmtp", "protocol = lmtp"):
            yield Danger(f"the LMTP transport {transport}", damage, remedy)


def _postgresql(machine: Machine, files: Sequence[str]) -> Iterator[Danger]:
    for name in machine.files.names(_POSTGRESQL_SOCKETS):
        if lock := re.fullmatch(r"\.s\.PGSQL\.(\d+)\.lock", name):
            yield from _postgresql_server(machine, f"{_POSTGRESQL_SOCKETS}/{name}", lock[1])


def _postgresql_server(machine: Machine, lock: str, port: str) -> Iterator[Danger]:
    """Yield the settings of one running server. Its user, not root, reads that user's files."""

    def output(*argv: str, accept: Sequence[int] = (0,)) -> str:
        result = machine.children.run([*_AS_POSTGRES, *argv], timeout=TIMEOUT, accept=accept)
        return os.fsdecode(result.stdout).strip()

    def remedy(statement: str) -> str:
        quoted = f'"{statement}"' if '"' not in statement else shlex.quote(statement)
        return f"run: runuser -u postgres -- psql -p {port} -c {quoted}"

    pid, _, rest = output("cat", lock).partition("\n")
    if not pid.isdigit() or not machine.files.exists(f"/proc/{pid}"):
        return  # a crash has left the file
    directory = rest.partition("\n")[0]
    # This needs no login, and gives the values of the next start.
    program, *options = shlex.split(output("cat", f"{directory}/postmaster.opts"))
    for name, damage in _POSTGRESQL_SETTINGS.items():
        if output(program, "-C", name, "-D", directory, *options) != "off":
            continue
        advice = remedy(f"ALTER SYSTEM SET {name} = on") + ' -c "SELECT pg_reload_conf()"'
        is_option = any(f"{name}=" in option.replace("-", "_") for option in options)
        if is_option or name == "fsync" and "-F" in options:
            advice = "remove it from the options with which PostgreSQL starts, and restart it"
        yield Danger(f"{name} = off (port {port})", damage, advice)
    # Exit code 2: the server wants a password, or is starting.
    query = ("psql", "-XAtw", "-h", _POSTGRESQL_SOCKETS, "-p", port, "-c", _OVERRIDES)
    for owner in output(*query, accept=(0, 2)).splitlines():
        setting = f"synchronous_commit = off for {owner} (port {port})"
        yield Danger(setting, POWER_CUT_DAMAGE, remedy(f"ALTER {owner} RESET synchronous_commit"))


class RefusedSettings(NamedTuple):
    """A program that has such settings.

    pattern: matches the names of the units and resource agents with which the row applies.
    find: yields its dangerous settings. It also gets the `files` of find().
    is_always_wrong: the row also applies if the site's programs are unknown.
    """

    name: str
    pattern: str
    find: Callable[[Machine, Sequence[str]], Iterator[Danger]]
    is_always_wrong: bool = True


TABLE = (
    RefusedSettings("Dovecot", "dovecot", _dovecot),
    RefusedSettings("Cyrus", "cyrus|bluemind", _cyrus),
    RefusedSettings("Exim", "exim", _exim),
    RefusedSettings("Exim", "kopano", _exim_to_kopano, is_always_wrong=False),
    RefusedSettings("PostgreSQL", "postgres|pgsql|bluemind", _postgresql),
)


def used_by(names: Collection[str] | None) -> list[RefusedSettings]:
    """Return the rows for these units or resource agents. names: None if they are unknown."""
    if names is None:
        return [row for row in TABLE if row.is_always_wrong]
    return [row for row in TABLE if re.search(row.pattern, " ".join(names))]


def find(machine: Machine, row: RefusedSettings, files: Sequence[str] = ()) -> list[Danger]:
    """Return the dangerous settings of one program. Raises errors.MailhaError.

    files: the imapd.conf of further instances of Cyrus.
    """
    dangers = row.find(machine, files)
    return [danger._replace(setting=f"{row.name} has {danger.setting}") for danger in dangers]


def require_none(machine: Machine, units: Collection[str]) -> None:
    """Raise errors.Failed if the program of one of these units has such a setting."""
    for row in used_by(units):
        dangers = find(machine, row)
        if dangers:
            setting, damage, remedy = dangers[0]
            raise errors.Failed(f"{setting}: {damage}", remedy=remedy)
