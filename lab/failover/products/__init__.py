# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail servers of the demo. Each module has the name that the command line uses.

Each module has a function ``product()`` that returns its Product. None of them imports another.
"""

from __future__ import annotations

import importlib
import pkgutil
from typing import List

from failover.product import Product


def names() -> List[str]:
    """Return the names of all products."""
    return sorted(module.name for module in pkgutil.iter_modules(__path__))


def load(name: str) -> Product:
    """Return a product by its name. Raises LookupError for an unknown name."""
    if name not in names():
        raise LookupError(f"there is no demo of {name}; choose one of {', '.join(names())}")
    product = importlib.import_module(f"failover.products.{name}").product()
    assert isinstance(product, Product)
    return product
