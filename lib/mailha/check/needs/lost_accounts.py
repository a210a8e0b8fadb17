# SPDX-License-Identifier: GPL-2.0-or-later
"""Report an account that was deleted or renumbered while a service runs with it.

The processes keep their ids, so the fault shows only at the next start. No list says which account
a program needs: each look remembers the names of the ids that run, and the next look compares.

The rule is silent about an id that was never seen with a name, about an id that has got another
name, and about an account that a directory server knows.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from typing import Iterable, Mapping

from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.site.records.watch_settings import RUN_DIRECTORY
from mailha.sync import system_accounts

RECORD = f"{RUN_DIRECTORY}/accounts.json"


@dataclass(frozen=True)
class RunningAccount:
    """A user or group with which a unit has a process. table: "passwd" or "group"."""

    table: str
    number: int
    name: str
    unit: str


@dataclass
class AccountRecord:
    """The result of a look."""

    accounts: list[RunningAccount] = field(default_factory=list)


def collect(
    machine: Machine,
    running: Iterable[tuple[str, str, str]],
    names_by_id: Mapping[str, Mapping[str, str]],
) -> list[RunningAccount]:
    """Return the accounts that have lost their entry. Raises errors.Failed.

    running: the table, the id and the unit of each process.
    names_by_id: the local accounts of each table.
    """
    earlier = documents.read(machine, RECORD, AccountRecord) or AccountRecord()
    earlier_names = {(known.table, str(known.number)): known.name for known in earlier.accounts}
    record = AccountRecord()
    lost = []
    for table, number, unit in sorted(set(running)):
        present_name = names_by_id[table].get(number)
        name = present_name or earlier_names.get((table, number))
        if not name:
            continue
        account = RunningAccount(table, int(number), name, unit)
        record.accounts.append(account)
        if not present_name and not system_accounts.look_up(machine, table, [number]):
            lost.append(account)
    if record != earlier:
        with suppress(errors.Failed):  # mailha.check.writing reports a full /run
            documents.write(machine, RECORD, record)
    return lost


def finding(account: RunningAccount, node: str, *, is_on_standby: bool) -> Finding:
    """Return the finding for a lost account."""
    kind = "user" if account.table == system_accounts.USERS else "group"
    return Finding(
        catalog.CANNOT_START_ON_NODE if is_on_standby else catalog.CANNOT_START,
        WARNING,
        f"{account.unit} could not start again: it runs as the {kind} {account.name}, but "
        f"/etc/{account.table} no longer has the id {account.number}",
        "It is still running, but would lack that account or its files at the next start.",
        f"put the line of {account.name} back into /etc/{account.table}, with that id; "
        f"/etc/{account.table}- may still have it",
        node,
    )
