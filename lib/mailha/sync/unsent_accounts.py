# SPDX-License-Identifier: GPL-2.0-or-later
"""Track the account entries that a node has exported, but that its peer has not acknowledged.

Without them, a merge on the former active node would treat a user that the peer has never got as
deleted there. See mailha.sync.accounts for the tables.
"""

from __future__ import annotations

from typing import Dict, Iterable, NamedTuple, Sequence

Tables = Dict[str, Dict[str, str]]

FILES = {
    "passwd": "/etc/passwd",
    "shadow": "/etc/shadow",
    "passwords": "/etc/shadow",
    "group": "/etc/group",
    "members": "/etc/group",
    "gshadow": "/etc/gshadow",
    "hosts": "/etc/hosts",
}
"""The tracked tables, each with its file. SSH keys are on the mail disk, so they are never old."""


class UnsentEntry(NamedTuple):
    """One entry, with the value that the peer has and this node's value; None if it is absent."""

    table: str
    key: str
    agreed: str | None
    local: str | None


def after_export(unsent: Iterable[UnsentEntry], old: Tables, new: Tables) -> list[UnsentEntry]:
    """Return the unsent entries after the exported tables have changed."""
    agreed = with_values(old, unsent, local=False)
    entries = []
    for table in FILES:
        for key in sorted({*agreed[table], *new[table]}):
            if agreed[table].get(key) != new[table].get(key):
                entries.append(UnsentEntry(table, key, agreed[table].get(key), new[table].get(key)))
    return entries


def with_values(tables: Tables, unsent: Iterable[UnsentEntry], *, local: bool) -> Tables:
    """Return a copy of the tables, with the local or the agreed value of each unsent entry."""
    result = {table: dict(entries) for table, entries in tables.items()}
    for entry in unsent:
        value = entry.local if local else entry.agreed
        if value is None:
            result[entry.table].pop(entry.key, None)
        else:
            result[entry.table][entry.key] = value
    return result


def missing(unsent: Iterable[UnsentEntry], incoming: Tables) -> list[UnsentEntry]:
    """Return the entries that the peer lacks. For the others, only the acknowledgement was lost."""
    return [entry for entry in unsent if incoming[entry.table].get(entry.key) != entry.local]


def newer(unsent: Sequence[UnsentEntry], incoming: Tables) -> list[UnsentEntry]:
    """Return the entries that the peer has not changed."""
    # The key in "hosts" is a whole line, and the peer's line for the same name replaces it.
    taken: set[tuple[bool, str]] = set()
    for line in incoming["hosts"].keys() - {entry.key for entry in unsent}:
        taken |= _host_names(line)
    entries = []
    for entry in unsent:
        is_new_host = entry.table == "hosts" and entry.local is not None
        is_replaced = is_new_host and not taken.isdisjoint(_host_names(entry.key))
        if incoming[entry.table].get(entry.key) == entry.agreed and not is_replaced:
            entries.append(entry)
    return entries


def has_conflict(unsent: Sequence[UnsentEntry], incoming: Tables) -> bool:
    """Return True if the peer has changed one of the entries in a different way."""
    return missing(unsent, incoming) != newer(unsent, incoming)


def _host_names(line: str) -> set[tuple[bool, str]]:
    """Return (is IPv6, name) for each name in a line of /etc/hosts."""
    address, _, names = line.partition(" ")
    return {(":" in address, name) for name in names.lower().split()}
