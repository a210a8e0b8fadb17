# SPDX-License-Identifier: GPL-2.0-or-later
"""Report the services of Kopano or BlueMind that run or start at boot, but that no resource runs.

Such a service, as kopano-search, writes below the standby's mount point, and can hold up the stop
of the mail server. Setup puts each service into the cluster, and mailha.check.site compares that.
"""

from __future__ import annotations

import shlex
from fnmatch import fnmatch
from typing import Collection, Iterator

from mailha.check import companions
from mailha.check.cluster import Situation
from mailha.check.collecting import Inspection
from mailha.cluster.cib import all_resources
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.products.catalog import in_cluster
from mailha.products.product import Product
from mailha.site.model.model import has_site


def collect(here: Inspection) -> list[str]:
    """Return these units of this node. Raises errors.Failed."""
    cib = here.cib
    managed = here.facts.units  # it lacks a resource whose units are unknown
    resources = in_cluster(cib)
    products = {product for product in resources.values() if len(product.services) > 1}
    if has_site(cib) or not products or not resources.keys() <= managed.keys():
        return []
    in_use = set(here.unit_lists.active)
    for target, names in here.unit_lists.wanted.items():
        # The units of bluemind.target stay enabled, because nothing starts that target.
        if not any(target in product.units for product in products):
            in_use.update(names)
    of_resources = {*here.managed_units, *(resource.unit for resource in all_resources(cib))}
    candidates = [name for name in sorted(in_use - of_resources) if _is_service_of(products, name)]
    if not candidates:
        return []
    stray = set()
    for unit in here.machine.systemd.units(candidates, timeout=companions.TIMEOUT).values():
        if unit.load == "loaded" and not unit.is_wrapper and unit.name not in of_resources:
            stray.add(unit.name)
    return sorted(stray)


def _is_service_of(products: Collection[Product], name: str) -> bool:
    if not name.endswith(".service") or "@." in name:
        return False
    for product in products:
        if name not in product.prepares and any(fnmatch(name, unit) for unit in product.units):
            return True
    return False


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each node that has such units."""
    for node, facts in situation.facts.items():
        names = [name for name in facts.stray_units if name not in facts.one_node]
        if names:
            yield Finding(
                catalog.NO_RESOURCE,
                WARNING,
                f"no resource runs {join_names(names)}, which {node} starts by itself",
                "It can write to the standby's own disk, and delay the stop of the mail server.",
                f"systemctl disable --now {shlex.join(names)}; if you need it, then add it to the "
                "parameter 'services' of the mail server, or give it a resource",
                node,
            )
