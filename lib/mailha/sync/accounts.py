# SPDX-License-Identifier: GPL-2.0-or-later
"""Replicate users, passwords, /etc/hosts entries and SSH keys from the active node.

The account files cannot simply be copied, because each node has its own system accounts. The active
node writes the shared entries to one file, the export. config-sync copies that file, and the
standby merges it into its own account files. A "human" account is one with an id in HUMAN_IDS.

As in a three-way merge, there are three inputs: the export, this node's files, and the base, which
is the state that this node last merged or exported. Only differences between the export and the
base are applied, so entries that were added only on this node survive.

An entry that conflicts with this node's files, such as a user whose uid is already in use, is
marked as pending, and every merge retries it. If this node becomes active, its export includes the
pending entry unchanged. Otherwise the other node would take the user for deleted, and delete it.

An exported change counts for the base only once the peer has acknowledged it; see
mailha.sync.unsent_accounts.
"""

from __future__ import annotations

import hashlib
import json
import os
from contextlib import contextmanager, suppress
from typing import Iterable, Iterator, Mapping, NamedTuple, Sequence

from mailha.common import errors
from mailha.node import editing
from mailha.node.machine import Machine, wait_for_lock
from mailha.services.contents import Contents
from mailha.sync import hosts, ssh_keys, system_accounts, unsent_accounts
from mailha.sync.account_files import (FIELDS, AccountFile, administrators, is_entry, is_human,
                                       is_system, members_of, read_rows, read_sudoers, read_text)
from mailha.sync.system_accounts import GROUPS, USERS, SystemAccount
from mailha.sync.unsent_accounts import Tables, UnsentEntry

DIRECTORY = "/var/lib/mailha-site"
FILE = f"{DIRECTORY}/accounts"
"""The export. It is not in /var/lib/mailha, because config-sync copies nothing from there."""

STATE_DIRECTORY = "/var/lib/mailha/site"
BASE = f"{STATE_DIRECTORY}/accounts-base"
LOCK = f"{STATE_DIRECTORY}/accounts.lock"
SHADOW_LOCK = "/etc/.pwd.lock"
LOCK_TIMEOUT = 10.0

FORMAT = 1

SOURCES = (*(f"/etc/{name}" for name in FIELDS), hosts.FILE)
"""The files that an export reads."""

TABLES = (*FIELDS, "members", "passwords", "hosts", "keys", "passed_on")
"""The tables of the replicated entries.

passwd, shadow, group, gshadow: the line for each human account; group lines omit the members.
members: the keys are "GROUP:USER".
passwords: the password hash of each system account that has one, and under "NAME:expiry" the day
    on which that account expires. A stored base may have such a key as pending.
hosts: the keys are lines from /etc/hosts.
keys: the contents of each user's authorized_keys.
passed_on: the keys are "TABLE:NAME", for the users and groups that are pending on the exporter.
"""

_EXPIRY = ":expiry"
_HASH_FIELD, _EXPIRY_FIELD = 1, 7
"""The positions in a line of /etc/shadow."""


class NotMerged(errors.Failed):
    """An export would overwrite accounts that this node has received, and has yet to merge."""


class _Base(NamedTuple):
    """The state after the last merge or export on this node.

    administrators: the node's administrators before its first merge or export. A merge never
        deletes them or removes them from a group, so that they can still log in.
    digest: the digest of the last merged export.
    tables: the entries that were merged or exported.
    pending: the entries that could not be merged, because they conflict with this node's files.
    known_keys: for each user, the SSH keys that came from an active node.
    exported: the keys of the system accounts that this node had as the active node. If one of them
        is missing, the administrator has deleted it, and a merge does not create it again.
    unsent: the exported changes that the peer lacks; None if the stored base does not list them.
    """

    administrators: list[str]
    digest: str
    tables: Tables
    pending: Tables
    known_keys: dict[str, list[str]]
    exported: Sequence[str] = ()
    unsent: Sequence[UnsentEntry] | None = None


class _Export(NamedTuple):
    """The contents of FILE. A stored file may lack the system accounts."""

    node: str
    tables: Tables
    system: list[SystemAccount]


def snapshot(machine: Machine, contents: Contents) -> str:
    """Return the text of an export, with the current SSH keys. Writes nothing."""
    base = _read_base(machine)
    keys = ssh_keys.read(machine, _homes(machine), contents.mounts)
    tables, pending = _collect(machine, contents, base, keys)
    return _export_text(machine, _combined(tables, pending), [])


def current_keys(machine: Machine, contents: Contents) -> dict[str, str]:
    """Return the SSH keys on the mail disk, for export(). Blocks if the mail disk hangs."""
    return ssh_keys.read(machine, _homes(machine), ssh_keys.mounted(machine, contents))


def export(machine: Machine, contents: Contents, keys: Mapping[str, str] | None = None) -> None:
    """Write FILE if its content has changed. Never touches the mail disk.

    keys: the result of current_keys(). Users missing from it keep their keys from the last export.
    Raises errors.Failed.
    """
    with _state_locked(machine):
        base, stored = _read_base(machine), read_text(machine, FILE)
        if stored is not None and _digest(stored) != base.digest:
            node = _parse(stored).node
            if node != _node_name(machine):
                raise NotMerged(f"the accounts from {node} are not merged on this node yet",
                                remedy="run 'mailha sync push'")
        tables, pending = _collect(machine, contents, base, keys or {})
        system = system_accounts.collect(read_rows(machine, (USERS, GROUPS)))
        exported = sorted({*base.exported, *(account.key for account in system)})
        text = _export_text(machine, _combined(tables, pending), system)
        if text != stored:
            _store(machine, text)
        known_keys = {user: sorted({*base.known_keys.get(user, ()),
                                    *tables["keys"].get(user, "").splitlines()})
                      for user in tables["passwd"]}
        unsent = unsent_accounts.after_export(base.unsent or (), base.tables, tables)
        _write_base(machine, _Base(base.administrators, _digest(text), tables, pending,
                                   {user: lines for user, lines in known_keys.items() if lines},
                                   exported, unsent))


def acknowledge(machine: Machine, digest: str) -> None:
    """Record that the peer has the export with this digest. Raises errors.Failed."""
    with _state_locked(machine):
        base = _read_base(machine)
        if base.unsent and base.digest == digest and _received(machine) is None:
            _write_base(machine, base._replace(unsent=[]))


def is_acknowledged(machine: Machine) -> bool:
    """Return True if the peer is known to have each exported entry. Raises errors.Failed."""
    return _read_base(machine).unsent == []


def agreed_tables(machine: Machine) -> Tables:
    """Return the entries that the peer has acknowledged. Raises errors.Failed."""
    base = _read_base(machine)
    tables = unsent_accounts.with_values(_combined(base.tables, base.pending), base.unsent or (),
                                         local=False)
    return {table: tables[table] for table in unsent_accounts.FILES}


def mark_unsent_since(machine: Machine, agreed: Tables) -> None:
    """Treat each difference from the peer's agreed_tables() as unsent. Raises errors.Failed."""
    with _state_locked(machine):
        base = _read_base(machine)
        local = unsent_accounts.with_values(_combined(base.tables, base.pending), base.unsent or (),
                                            local=True)
        _write_base(machine, base._replace(unsent=unsent_accounts.after_export((), agreed, local)))


def newer_files(machine: Machine) -> set[str]:
    """Return the files with unsent changes that the peer's export lacks."""
    with suppress(errors.Failed):           # the merge reports the error
        unsent = _read_base(machine).unsent
        if unsent and (received := _received(machine)):
            return {unsent_accounts.FILES[entry.table]
                    for entry in unsent_accounts.newer(unsent, received.tables)}
    return set()


def would_lose_change(machine: Machine, path: str) -> bool | None:
    """Return True if the export in a file overrides an unsent change; None if that is unknown."""
    with suppress(errors.Failed):           # the merge reports the error
        unsent = _read_base(machine).unsent
        if unsent is not None:
            return unsent_accounts.has_conflict(
                unsent, _parse(read_text(machine, path) or "").tables)
    return None


def discard_unsent(machine: Machine) -> None:
    """Make the next merge undo this node's unsent changes. Raises errors.Failed."""
    with _state_locked(machine):
        base = _read_base(machine)
        tables = unsent_accounts.with_values(base.tables, base.unsent or (), local=True)
        _write_base(machine, base._replace(tables=tables, unsent=[]))


def receive(machine: Machine, contents: Contents, text: str) -> list[str]:
    """Store the other node's snapshot and merge it; return warnings. Raises errors.Failed."""
    _parse(text)
    with _state_locked(machine):
        _store(machine, text)
    return merge(machine, contents)


def merge(machine: Machine, contents: Contents) -> list[str]:
    """Merge FILE, if it exists, into this node's files; return warnings. Raises errors.Failed."""
    if not machine.files.exists(FILE):
        return []
    with _state_locked(machine):
        base, text = _read_base(machine), read_text(machine, FILE) or ""
        node, incoming, system = _parse(text)
        own_hosts = unsent_accounts.with_values(base.tables, base.unsent or (), local=True)["hosts"]
        if node == _node_name(machine):
            # This node's files are at least as new as its own export.
            incoming, system = _combined(base.tables, base.pending), []
        else:
            rows = read_rows(machine, (USERS, GROUPS))
            base = base._replace(exported=[
                account.key for account in system
                if account.key in base.exported and account.name not in rows[account.table]])
            missing = unsent_accounts.missing(base.unsent or (), incoming)
            base = base._replace(
                tables=unsent_accounts.with_values(base.tables, missing, local=False),
                unsent=unsent_accounts.newer(base.unsent or (), incoming))
        # On the first merge, this saves who the administrators are before others are added.
        _write_base(machine, base)
        with _locked(machine, SHADOW_LOCK):
            merger = _Merger(machine, base, incoming)
            merger.run([account for account in system if account.key not in base.exported])
            editing.edit(machine, hosts.FILE, lambda old: hosts.merged(
                machine, contents, hosts.restored(machine, old, own_hosts), base.tables["hosts"],
                incoming["hosts"]))
        tables = {table: {key: value for key, value in incoming[table].items()
                          if key not in merger.pending[table]} for table in TABLES}
        homes = {user: home for user, home in _homes(machine).items() if user in tables["passwd"]}
        known_keys, failures = ssh_keys.install(machine, contents, homes, tables["keys"],
                                                base.known_keys)
        _write_base(machine, _Base(base.administrators, _digest(text), tables, merger.pending,
                                   known_keys, base.exported, base.unsent))
    # Warn only about the SSH keys of administrators: only they need to log in to the standby, and
    # any other user could degrade the resource just by making ~/.ssh a symbolic link.
    admins = administrators(machine) if failures else []
    return merger.warnings + [reason for user, reason in failures.items() if user in admins]


def missing_users(machine: Machine) -> list[str]:
    """Return the other node's users whom no merge has created here. Raises errors.Failed."""
    if not machine.files.exists(FILE):
        return []
    base = _read_base(machine)
    names = set(base.pending["passwd"])
    if received := _received(machine):
        names.update(received.tables["passwd"].keys() - base.tables["passwd"].keys())
    return sorted(names - AccountFile(machine, "passwd").rows.keys())


def received_system_accounts(machine: Machine) -> list[SystemAccount]:
    """Return the system accounts in the other node's export. Raises errors.Failed."""
    received = _received(machine)
    return received.system if received else []


def _received(machine: Machine) -> _Export | None:
    """Return the contents of FILE if they come from the other node. Raises errors.Failed."""
    text = read_text(machine, FILE)
    if text is None:
        return None
    stored = _parse(text)
    return None if stored.node == _node_name(machine) else stored


def can_create_system_account(machine: Machine) -> bool:
    """Return True if a merge would create an account, for example because its id is free now."""
    with suppress(errors.Failed):           # the merge that follows each export reports the error
        deleted = _read_base(machine).exported
        system = [entry for entry in received_system_accounts(machine) if entry.key not in deleted]
        return system_accounts.create(machine, read_rows(machine, FIELDS), system,
                                      read_sudoers(machine))
    return False


class _Merger:
    """One merge into the four account files. The caller holds SHADOW_LOCK."""

    def __init__(self, machine: Machine, base: _Base, incoming: Tables) -> None:
        self._machine = machine
        self._administrators = base.administrators
        self._base = base.tables
        self._incoming = incoming
        self._files = {name: AccountFile(machine, name) for name in FIELDS}
        self._rows = {name: file.rows for name, file in self._files.items()}
        self.pending = _no_tables()
        self.warnings: list[str] = []

    def run(self, system: Iterable[SystemAccount]) -> None:
        """Merge, and write the files that change."""
        self._delete()
        self._update("group", "gshadow")
        self._update("passwd", "shadow")
        system_accounts.create(self._machine, self._rows, system, read_sudoers(self._machine))
        self._update_members()
        self._update_passwords()
        for file in self._files.values():
            file.save(self._machine)

    def _removed(self, table: str) -> set[str]:
        return self._base[table].keys() - self._incoming[table].keys()

    def _delete(self) -> None:
        users, groups = self._rows["passwd"], self._rows["group"]
        deleted = {name for name in self._removed("passwd") if name not in self._administrators
                   and (name not in users or is_human(users[name]))}
        for name in deleted:
            users.pop(name, None)
            self._rows["shadow"].pop(name, None)
        for row in (*groups.values(), *self._rows["gshadow"].values()):
            if not deleted.isdisjoint(members_of(row)):
                row[3] = ",".join(name for name in members_of(row) if name not in deleted)
        # Do not delete the primary group of a user who exists only on this node. The exception is
        # a group that was merely renamed: the export still has its gid, under the new name.
        exported_gids = {line.split(":")[2] for line in self._incoming["group"].values()}
        local_primary_gids = {row[3] for name, row in users.items()
                              if name not in self._incoming["passwd"]}
        for name in self._removed("group"):
            group = groups.get(name)
            if group is None or (is_human(group)
                                 and group[2] not in local_primary_gids - exported_gids
                                 and set(members_of(group)).isdisjoint(self._administrators)):
                groups.pop(name, None)
                self._rows["gshadow"].pop(name, None)

    def _update(self, table: str, shadow_table: str) -> None:
        """Add and change users or groups, together with their lines in the shadow file."""
        names_by_id: dict[str, list[str]] = {}
        for name, row in self._rows[table].items():
            names_by_id.setdefault(row[2], []).append(name)
        pending_gids = {line.split(":")[2] for line in self.pending["group"].values()}
        for name, line in self._incoming[table].items():
            row, conflict = line.split(":"), ""
            if line != self._base[table].get(name):
                conflict = self._find_id_conflict(table, row, names_by_id.get(row[2], []))
                if not conflict and table == "passwd" and row[3] in pending_gids \
                        and name not in self._rows[table]:
                    conflict = f"its group with gid {row[3]} is not copied"
            if conflict:
                self.warnings.append(f"{'user' if table == 'passwd' else 'group'} {name} is not "
                                     f"copied: {conflict}")
            for part in (table, shadow_table):
                value = self._incoming[part].get(name)
                if value is not None and conflict:
                    self.pending[part][name] = value
                elif value not in (None, self._base[part].get(name)) and (
                        part == table or name in self._rows[table]):
                    new = self._incoming[part][name].split(":")
                    if table == "group" and name in self._rows[part]:
                        new[3] = self._rows[part][name][3]
                    self._rows[part][name] = new

    def _find_id_conflict(self, table: str, row: list[str], names_with_id: Iterable[str]) -> str:
        """Return why an account cannot use its uid or gid on this node, or "" if it can."""
        name, number = row[0], row[2]
        kind, command = ("uid", "usermod -u") if table == "passwd" else ("gid", "groupmod -g")
        local = self._rows[table].get(name)
        if local is not None and local[2] == number:
            return ""
        for owner in names_with_id:
            # Sharing an id is no conflict if both names have that id on the active node too,
            # unless one of the two is only pending there.
            if _id_in(self._incoming[table], owner) != number or any(
                    f"{table}:{account}" in self._incoming["passed_on"]
                    for account in (name, owner)):
                return (f"{kind} {number} belongs to {owner} on this node; give {owner} a "
                        f"different {kind} with '{command}'")
        if local is not None and local[2] != _id_in(self._base[table], name):
            return f"it has {kind} {local[2]} on this node; run '{command} {number} {name}'"
        return ""

    def _update_members(self) -> None:
        changes: dict[str, dict[str, bool]] = {}
        for key in sorted(self._incoming["members"].keys() ^ self._base["members"].keys()):
            group, _, user = key.partition(":")
            add = key in self._incoming["members"]
            if add and (group not in self._rows["group"] or user not in self._rows["passwd"]
                        or group in self.pending["group"] or user in self.pending["passwd"]):
                self.pending["members"][key] = ""
            elif add or user not in self._administrators:
                changes.setdefault(group, {})[user] = add
        # Each row is rewritten only once, because a group may have thousands of members.
        for group, is_member in changes.items():
            added = [user for user in is_member if is_member[user]]
            for row in (self._rows["group"].get(group), self._rows["gshadow"].get(group)):
                if row is not None:
                    kept = [user for user in members_of(row) if is_member.get(user, True)]
                    row[3] = ",".join(dict.fromkeys([*kept, *added]))

    def _update_passwords(self) -> None:
        for key in {*self._incoming["passwords"], *self._base["passwords"]}:
            new, old = self._incoming["passwords"].get(key), self._base["passwords"].get(key)
            name = key.removesuffix(_EXPIRY)
            user, row = self._rows["passwd"].get(name), self._rows["shadow"].get(name)
            if user is None or row is None or not is_system(user):
                if new is not None:
                    self.pending["passwords"][key] = new
            elif key == name and new != old:
                row[_HASH_FIELD] = new or "!"
            elif new is not None and new != old:
                row[_EXPIRY_FIELD] = new


def _collect(machine: Machine, contents: Contents, base: _Base, keys: Mapping[str, str]
             ) -> tuple[Tables, Tables]:
    """Return the entries in this node's files, and the entries that are still pending."""
    rows = read_rows(machine, FIELDS)
    tables = _no_tables()
    for table, shadow_table in (("passwd", "shadow"), ("group", "gshadow")):
        for name in [name for name, row in rows[table].items() if is_human(row)]:
            for part in (table, shadow_table):
                if name in rows[part]:
                    row = rows[part][name]
                    tables[part][name] = ":".join(row if table == "passwd" else [*row[:3], ""])
    for group, row in rows["group"].items():
        tables["members"].update((f"{group}:{user}", "") for user in members_of(row)
                                 if user in tables["passwd"] or is_human(row))
    for name, row in rows["shadow"].items():
        if name in rows["passwd"] and is_system(rows["passwd"][name]) and len(row[1]) >= 13:
            tables["passwords"][name] = row[_HASH_FIELD]    # "*", "!" and "!*" are not hashes
            tables["passwords"][name + _EXPIRY] = row[_EXPIRY_FIELD]
    tables["hosts"] = dict.fromkeys(hosts.shared(
        machine, contents, read_text(machine, hosts.FILE) or "", base.tables["hosts"]), "")
    tables["keys"] = {user: text for user, text in {**base.tables["keys"], **keys}.items()
                      if text and user in tables["passwd"]}

    pending = _no_tables()
    for table, shadow_table in (("passwd", "shadow"), ("group", "gshadow")):
        for name in base.pending[table]:
            if _id_in(tables[table], name) != _id_in(base.pending[table], name):
                tables["passed_on"][f"{table}:{name}"] = ""
                for part in (table, shadow_table):
                    tables[part].pop(name, None)
                    if name in base.pending[part]:
                        pending[part][name] = base.pending[part][name]
    for key in base.pending["members"].keys() - tables["members"].keys():
        user = key.partition(":")[2]
        if user not in base.tables["passwd"] or user in rows["passwd"]:     # not deleted here
            pending["members"][key] = ""
    pending["passwords"] = {name: value for name, value in base.pending["passwords"].items()
                            if name not in tables["passwords"]}
    return tables, pending


def _no_tables() -> Tables:
    return {table: {} for table in TABLES}


def _combined(tables: Tables, pending: Tables) -> Tables:
    return {table: {**tables[table], **pending[table]} for table in TABLES}


def _id_in(lines: Mapping[str, str], name: str) -> str:
    return lines[name].split(":")[2] if name in lines else ""


def _homes(machine: Machine) -> dict[str, ssh_keys.Home]:
    return {name: ssh_keys.Home(os.path.normpath(row[5]), int(row[2]), int(row[3]))
            for name, row in AccountFile(machine, "passwd").rows.items() if is_human(row)}


def _node_name(machine: Machine) -> str:
    name = read_text(machine, "/etc/hostname") if machine.root else None
    return (name or os.uname().nodename).strip()


def _export_text(machine: Machine, tables: Tables, system: list[SystemAccount]) -> str:
    return json.dumps({"format": FORMAT, "node": _node_name(machine), **tables, "system": system},
                      indent=1) + "\n"


def _parse(text: str) -> _Export:
    """Parse an export. Raises errors.Failed."""
    try:
        document = json.loads(text)
        if document["format"] != FORMAT:
            raise errors.Failed(f"{FILE} has format {document['format']}, but this release of "
                                f"mailha reads format {FORMAT}",
                                remedy="install the same release on both nodes")
        tables: Tables = {table: dict(document[table]) for table in TABLES}
        for table in TABLES:
            for key, value in tables[table].items():
                row = value.split(":")
                if (table != "keys" and "\n" in key + value) \
                        or (table == "passwords" and len(row) > 1) \
                        or (table in FIELDS and not (is_entry(table, row) and row[0] == key)) \
                        or (table in ("passwd", "group") and not is_human(row)):
                    raise ValueError(f"invalid entry {key!r} in {table}")
        return _Export(str(document["node"]), tables,
                       system_accounts.parse(document.get("system", ())))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise errors.Failed(f"{FILE} is damaged: {error}",
                            remedy="remove it; the active node will write it again") from None


def _digest(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()


def _store(machine: Machine, text: str) -> None:
    machine.files.make_directory(DIRECTORY, 0o700)
    machine.files.write_atomic(FILE, os.fsencode(text), 0o600)


def _read_base(machine: Machine) -> _Base:
    text = read_text(machine, BASE)
    if text is None:
        return _Base(administrators(machine), "", _no_tables(), _no_tables(), {})
    try:
        members = json.loads(text)
        if members["format"] != FORMAT:
            raise ValueError(f"it has format {members['format']}")
        if members.get("unsent"):
            members["unsent"] = [UnsentEntry(*entry) for entry in members["unsent"]]
        return _Base(**{name: members[name] for name in _Base._fields if name in members})
    except (ValueError, KeyError, TypeError) as error:
        raise errors.Failed(f"cannot use {BASE}: {error}", remedy="remove it") from None


def _write_base(machine: Machine, base: _Base) -> None:
    text = json.dumps({"format": FORMAT, **base._asdict()}) + "\n"
    if text != read_text(machine, BASE):
        machine.files.write_atomic(BASE, text.encode(), 0o600)


@contextmanager
def _state_locked(machine: Machine) -> Iterator[None]:
    machine.files.make_directory(os.path.dirname(STATE_DIRECTORY))
    machine.files.make_directory(STATE_DIRECTORY, 0o700)
    with _locked(machine, LOCK):
        yield


@contextmanager
def _locked(machine: Machine, path: str) -> Iterator[None]:
    """Hold a lock that is compatible with lckpwdf(3). Raises errors.Failed."""
    with suppress(OSError):
        # Any user who can read the file could block us with a read lock.
        os.close(os.open(machine.root + path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
    with wait_for_lock(machine, path, LOCK_TIMEOUT, lambda: errors.Failed(
            f"another process has held {path} for {LOCK_TIMEOUT:g} s",
            remedy="find it with lslocks; someone may have left vipw open")):
        yield
