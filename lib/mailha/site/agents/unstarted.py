# SPDX-License-Identifier: GPL-2.0-or-later
"""The units of a running pair that should run, and that no monitor would start or report.

A site list may give all units named bm-* to BlueMind's resource, whose agent runs only some.
"""

from __future__ import annotations

from mailha.node.machine import Machine
from mailha.products.catalog import PRODUCTS
from mailha.services import records
from mailha.services.contents import SERVICES, Contents


def _wrongly_claimed(site: Contents) -> list[str]:
    """Return the units that are guarded for a product whose agent does not run them."""
    products = {product.resource: product for product in PRODUCTS}
    return [
        name
        for name, resource in site.guarded.items()
        if resource in products and not products[resource].runs_unit(name)
    ]


def prepared(site: Contents) -> list[str]:
    """Return the listed units that prepare the machine for a product, such as its firewall."""
    names: set[str] = set()
    for product in PRODUCTS:
        names.update(product.prepares)
    return [unit.name for unit in site.units if unit.name in names]


def find(machine: Machine, site: Contents) -> list[str]:
    """On the active node, return the units that are wrongly claimed or have not been started."""
    claimed = _wrongly_claimed(site)
    unwatched = {*claimed, *prepared(site)}
    names = [unit.name for unit in site.units if unit.name in unwatched]
    if not names or not records.is_active(machine, site.resource(SERVICES)):
        return []
    result = []
    for name, unit in machine.systemd.units(names).items():
        is_stopped = unit.active in ("inactive", "failed") and not unit.job
        if unit.load == "loaded" and (is_stopped or name in claimed):
            result.append(name)
    return result
