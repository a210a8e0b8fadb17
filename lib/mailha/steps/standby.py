# SPDX-License-Identifier: GPL-2.0-or-later
"""Give the standby the users and the software of the site."""

from __future__ import annotations

from typing import Sequence

from mailha.common import errors
from mailha.site.docker import engine
from mailha.site.inventory.inventory import Inventory
from mailha.site.model.model import Pair
from mailha.steps import docker, packages, sudo_rules, units, users
from mailha.steps.step import Step

MAX_NAMES = 12
"""The number of users or packages that an item lists."""


def standby_steps(
    pair: Pair, inventory: Inventory, conflicts: Sequence[str] = (), *, may_renumber: bool = True
) -> list[Step]:
    """Return the steps that install the site's software on the standby.

    First come the guards, the drop-ins that allow only the cluster to start a unit, because a
    package would start its units when it is installed. The users come next, so that no package
    takes a uid or gid that the site uses for a different user.

    conflicts: the standby's own units that listen on one of the site's ports.
    """
    rules = sudo_rules.lacking(pair)
    plugins = _plugins(inventory, rules)
    steps: list[Step] = [
        units.GuardStandby(pair, conflicts),
        users.CreateUsers(pair.standby, pair.active, may_renumber=may_renumber),
        packages.InstallPackages(
            pair.standby, pair.active, inventory.packages, inventory.reassigned, plugins
        ),
    ]
    if rules:
        steps.append(sudo_rules.CopySudoRules(pair.standby, rules))
    if engine.is_mail_server(pair.site.contents):
        steps += map(docker.InstallNft, pair.nodes)
    return steps


def _plugins(inventory: Inventory, rules: sudo_rules.Rules) -> list[str]:
    """Return the site's plugins, and sudo if the standby gets rules for it."""
    return [*inventory.plugins, packages.SUDO] if rules else inventory.plugins


def standby_changes(
    pair: Pair, inventory: Inventory, conflicts: Sequence[str] = (), *, may_renumber: bool = True
) -> list[tuple[str, str]]:
    """Return the users, packages and sudo rules that the standby will get, as items to print.

    conflicts: the standby's own units that listen on one of the site's ports.

    Raises errors.Failed if the users or packages cannot be installed on the standby.
    """
    docker.require_unused(pair.standby, pair.site.contents)
    accounts = users.plan(pair.active, pair.standby, may_renumber=may_renumber)
    rules = sudo_rules.lacking(pair)
    plugins = _plugins(inventory, rules)
    software = packages.plan(
        pair.active, pair.standby, inventory.packages, inventory.reassigned, plugins
    )
    items = []
    if len(accounts.create) > MAX_NAMES:
        items.append(("  New users", errors.join_names(accounts.create)))
    elif accounts.create:
        items.append(("  New users", " ".join(accounts.create)))
    if accounts.renumber:
        items.append(("  New ids", ", ".join(accounts.renumber)))
    if software.install:
        names = [name.partition("=")[0] for name in software.install]
        examples = [name for name in names if name in inventory.packages] or names
        text = (
            f"{len(names)} packages in the same versions as on {pair.active.name}, "
            f"including {' '.join(examples[:MAX_NAMES])}"
        )
        items.append(("  Installs", text if names[1:] else names[0]))
    if software.remove:
        items.append(("  Removes", " ".join(software.remove)))
    items += [("  sudo", text) for text in sudo_rules.describe(rules)]
    if conflicts:
        items.append(("  Masks", f"{' '.join(conflicts)}, which would use a port of the site"))
    return items
