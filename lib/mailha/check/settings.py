# SPDX-License-Identifier: GPL-2.0-or-later
"""Settings of a database or mail server that lose mail or keep it from starting, on any node."""

from __future__ import annotations

from typing import Iterable, Iterator, Mapping, Sequence

from mailha.check.finding import WARNING, Finding
from mailha.cluster.cib import Cib
from mailha.node.machine import Machine
from mailha.products.product import Product


def collect(machine: Machine, cib: Cib | None, used: Iterable[Product]) -> list[list[str]]:
    """Return what is dangerous on this node: the setting, the damage and the remedy of each."""
    return [[f"{product.name} has {setting}", why, remedy] for product in used
            for setting, why, remedy in product.dangers(machine, cib)]


def examine(found: Mapping[str, Sequence[Sequence[str]]]) -> Iterator[Finding]:
    """Yield each dangerous setting once. found: by node, what it has collected."""
    for setting, why, remedy in dict.fromkeys(tuple(each) for several in found.values()
                                              for each in several):
        nodes = [node for node, several in found.items() if [setting, why, remedy] in several]
        yield Finding("setting", WARNING, f"{setting} on {' and '.join(nodes)}",
                      f"{why[:1].upper()}{why[1:]}.", remedy, nodes[0] if len(nodes) == 1 else "")
