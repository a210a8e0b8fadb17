# SPDX-License-Identifier: GPL-2.0-or-later
"""Database or mail server settings that can lose mail or prevent the server from starting."""

from __future__ import annotations

import contextlib
from typing import Iterable, Iterator, Sequence

from mailha.check.cluster import Situation
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.machine import Machine
from mailha.products import refused_settings
from mailha.products.mariadb.data_directory import WRONG_DIRECTORY
from mailha.products.product import Product
from mailha.services import contents
from mailha.services.validation import NO_LOGIN, START_FAILS


def collect(machine: Machine, cib: Cib | None, products: Iterable[Product],
            unknown: list[str]) -> list[list[str]]:
    """Return the dangerous settings on this node, each as [setting, damage, remedy].

    unknown: gets the reason for each product whose settings cannot be read.
    """
    dangers = []
    for product in products:
        with errors.recorded_in(unknown):
            dangers += [[f"{product.name} has {setting}", damage, remedy]
                        for setting, damage, remedy in product.dangers(machine, cib)]
    resources = all_resources(cib) if cib else []
    files = [resource.value("imapd_conf") for resource in resources]
    for row in refused_settings.used_by(_programs(machine, resources) if cib else None):
        with errors.recorded_in(unknown):
            dangers += map(list, refused_settings.find(machine, row, list(filter(None, files))))
    return dangers


def _programs(machine: Machine, resources: Sequence[Resource]) -> list[str]:
    """Return the resource agents of the cluster, and the units of its site."""
    names = [resource.type for resource in resources]
    with contextlib.suppress(errors.MailhaError):  # a cluster that was made by hand has no list
        names += [unit.name for unit in contents.read(machine).units]
    return names


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield one finding for each dangerous setting."""
    dangers = {node: facts.dangers for node, facts in situation.facts.items()}
    for setting, damage, remedy in dict.fromkeys(tuple(danger) for settings in dangers.values()
                                                 for danger in settings):
        nodes = [node
                 for node, settings in dangers.items() if [setting, damage, remedy] in settings]
        is_refused = damage in (START_FAILS, WRONG_DIRECTORY, NO_LOGIN)
        kind = catalog.SETTING_PREVENTS_START if is_refused else catalog.SETTING
        yield Finding(kind, WARNING, f"{setting} on {' and '.join(nodes)}",
                      f"{damage[:1].upper()}{damage[1:]}.", remedy, nodes[0] if len(nodes) == 1
                      else "")
