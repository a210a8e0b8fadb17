# SPDX-License-Identifier: GPL-2.0-or-later
"""Find an Exim that delivers to Kopano by LMTP.

When its database has just failed, kopano-dagent replies that an existing user is unknown. Postfix
gets a filter for that reply. Exim has no such setting, and bounces the message. So `mailha setup`
refuses the combination, and `mailha check` reports it.
"""

from __future__ import annotations

import os
import re
from typing import Collection

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.mariadb.durability import Danger

PROGRAMS = ("/usr/sbin/exim4", "/usr/sbin/exim")

TIMEOUT = 10.0

_DAMAGE = "mail for existing users bounces when Kopano's database fails"
_REMEDY = (
    "replace it with a transport that has 'driver = pipe', runs kopano-dagent, and has "
    "'temp_errors = 75:73:70'; then reload Exim"
)


def dangers(machine: Machine, names: Collection[str]) -> list[Danger]:
    """Return each LMTP transport of Exim, if the site runs Kopano. Raises errors.MailhaError.

    names: the site's units or resource agents.
    """
    if not any("kopano" in name for name in names):
        return []
    programs = [program for program in PROGRAMS if machine.files.exists(program)]
    if not programs:
        return []
    listing = machine.children.run([programs[0], "-bP", "transports"], timeout=TIMEOUT).stdout
    found = []
    transport = ""
    for line in os.fsdecode(listing).splitlines():
        if heading := re.fullmatch(r"(\S+) transport:", line):
            transport = heading[1]
        elif line.lower() in ("driver = lmtp", "protocol = lmtp"):
            found.append(Danger(f"Exim has the LMTP transport {transport}", _DAMAGE, _REMEDY))
    return found


def require_none(machine: Machine, names: Collection[str]) -> None:
    """Raise errors.Failed for the first of dangers()."""
    found = dangers(machine, names)
    if found:
        setting, damage, remedy = found[0]
        raise errors.Failed(f"{setting}: {damage}", remedy=remedy)
