# SPDX-License-Identifier: GPL-2.0-or-later
"""The settings that individual programs need in a pair, one row for each program.

Most programs need no row: databases, directory servers, filters and web servers run unchanged from
the mail disk. The scripts are sh scripts, and are safe to run repeatedly. They get the floating
address in $address. The standby scripts also get $origin, the domain that Postfix on the active
node appends to "root".

Each Setting is stated once: setup applies what its `find` script reports, and `mailha check` runs
only that script.
"""

from __future__ import annotations

import fnmatch

from mailha.products.programs.exim import EXIM, EXIM_DEFERRAL, STANDBY_EXIM
from mailha.products.programs.others import (
    CYRUS,
    FAIL2BAN,
    IREDAPD,
    OTHER_MTAS,
    REDIS,
)
from mailha.products.programs.pipes import (
    EXIM_TO_CYRUS,
    EXIM_TO_KOPANO,
    LDA_WITHOUT_LOOKUP,
    POSTFIX_COMMANDS,
    POSTFIX_TO_CYRUS,
    POSTFIX_TO_KOPANO,
)
from mailha.products.programs.postfix import (
    CHANGE_RELAY_ORIGIN,
    DOVECOT,
    KOPANO,
    POSTFIX,
    POSTFIX_NAME,
    STANDBY_POSTFIX,
    STANDBY_POSTFIX_FILE,
    TRUSTED_TABLE,
)
from mailha.products.programs.row import (
    BIND_VARIABLES,
    CONFIGURE_VARIABLES,
    STANDBY_VARIABLES,
    Loss,
    Program,
)
from mailha.services.contents import Contents


__all__ = [
    "BIND_VARIABLES",
    "CHANGE_RELAY_ORIGIN",
    "CONFIGURE_VARIABLES",
    "EXIM",
    "EXIM_DEFERRAL",
    "EXIM_TO_CYRUS",
    "EXIM_TO_KOPANO",
    "LDA_WITHOUT_LOOKUP",
    "Loss",
    "POSTFIX",
    "POSTFIX_COMMANDS",
    "POSTFIX_TO_CYRUS",
    "POSTFIX_TO_KOPANO",
    "Program",
    "STANDBY_EXIM",
    "STANDBY_POSTFIX",
    "STANDBY_POSTFIX_FILE",
    "STANDBY_VARIABLES",
    "TABLE",
    "TRUSTED_TABLE",
    "rows_for_site",
]

TABLE = (
    POSTFIX_NAME,
    POSTFIX,
    DOVECOT,
    KOPANO,
    CYRUS,
    POSTFIX_TO_CYRUS,
    POSTFIX_TO_KOPANO,
    EXIM,
    EXIM_DEFERRAL,
    EXIM_TO_CYRUS,
    EXIM_TO_KOPANO,
    REDIS,
    FAIL2BAN,
    IREDAPD,
    OTHER_MTAS,
)


def rows_for_site(site: Contents) -> list[Program]:
    """Return the rows that apply to a site."""
    return [row for row in TABLE if _applies(row, site)]


def _applies(row: Program, site: Contents) -> bool:
    if row.agent in site.guarded.values():
        return True
    names = [unit.name for unit in site.units]
    return any(fnmatch.filter(names, pattern) for pattern in row.units)
