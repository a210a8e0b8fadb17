# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the resource named on the command line in the CIB.

The tool must also work before there is a cluster, while an administrator prepares a node. If the
CIB cannot be read, the name is accepted with a warning.
"""

from __future__ import annotations

import argparse
from typing import Callable, Sequence

from mailha.agent.values import Invalid, Name
from mailha.cluster import cib
from mailha.cluster.cib import Cib, CibUnreadable
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.catalog import installed
from mailha.products.product import ManagedResource, Product

CIB_TIMEOUT = 6.0
"""Timeout in seconds: enough for two attempts on a busy node, yet short if the cluster is down."""

PACKAGES_TIMEOUT = 10.0
"""Timeout for looking up an installed product in the package database, in seconds."""


def add_product_option(parser: argparse.ArgumentParser, products: Sequence[Product]) -> None:
    """Add the option that specifies which product a resource runs."""
    parser.add_argument("--product", metavar="PRODUCT",
                        choices=[product.agent.name for product in products],
                        help="the product that RESOURCE runs, one of %(choices)s; needed only if "
                             "there is no cluster and several products are installed")


def find(machine: Machine, name: str, product_name: str | None, products: Sequence[Product],
         warn: Callable[[str], None]) -> ManagedResource:
    """Return the resource with this name, which may also be the name of a clone instance.

    product_name: the value of --product.
    products: the products that the resource may run.
    Raises errors.Failed if the name is invalid or unknown, if the resource runs a different
    product, or if its product cannot be determined.
    """
    validate_name(name)
    requested = next((product for product in products if product.agent.name == product_name), None)
    try:
        configuration = cib.read(machine, CIB_TIMEOUT)
    except CibUnreadable as error:
        assumed = _only_installed(machine, error) if requested is None else requested
        reason = "the only installed product" if requested is None else "as given by --product"
        warn(f"{error.reason}; cannot verify that the resource '{name}' exists, and assuming that "
             f"it runs {assumed.name}, {reason}")
        return ManagedResource(name, assumed)
    agents = [product.type for product in products]
    resource = cib.find(configuration, name)
    if resource is None:
        raise unknown_resource_error(configuration, name, agents)
    actual = next((product for product in products if product.type == resource.agent), None)
    if actual is None:
        raise errors.Failed(f"'{resource.identifier}' uses the agent {resource.agent}, which is "
                            "not a mailha mail server agent",
                            remedy=_suggest(configuration, agents))
    if requested not in (None, actual):
        raise errors.Failed(f"--product is {product_name}, but '{resource.identifier}' uses the "
                            f"agent {resource.agent}", remedy="omit --product")
    return ManagedResource(resource.instance(name), actual, configuration, resource)


def _only_installed(machine: Machine, error: CibUnreadable) -> Product:
    """Return the only installed product. Raises errors.Failed if there are none or several."""
    products = installed(machine, PACKAGES_TIMEOUT)
    if len(products) == 1:
        return products[0]
    names = " and ".join(product.name for product in products) or "no mail server"
    raise errors.Failed(f"{error.reason}, so the product of the resource is unknown; {names} "
                        f"{'are' if products else 'is'} installed here",
                        remedy="specify --product, or start the cluster on this node")


def validate_name(name: str) -> None:
    """Raise errors.Failed for an invalid resource name."""
    try:
        Name().parse(name)
    except Invalid as error:
        raise errors.Failed(str(error), remedy="specify a resource name") from None


def unknown_resource_error(configuration: Cib, name: str, agents: Sequence[str]) -> errors.Failed:
    """Return the error for an unknown resource name, which may be the name of a group or clone.

    agents: the agents of the resources to suggest instead.
    """
    contained = [resource
                 for resource in cib.all_resources(configuration) if name in resource.containers]
    if contained:
        element = configuration.by_id(name)
        kind = "group" if element is not None and element.tag == "group" else "clone"
        members = ", ".join(resource.identifier for resource in contained)
        candidates = [resource.identifier for resource in contained if resource.agent in agents]
        return errors.Failed(f"'{name}' is a {kind} of {members}",
                             remedy=f"specify {_one_of(candidates)}" if candidates
                             else _suggest(configuration, agents))
    return errors.Failed(f"the cluster has no resource '{name}'",
                         remedy=_suggest(configuration, agents))


def _suggest(configuration: Cib, agents: Sequence[str]) -> str:
    """Return a remedy that lists the resources of these agents."""
    names = [resource.identifier
             for resource in cib.all_resources(configuration) if resource.agent in agents]
    return f"specify {_one_of(names)}" if names else f"no resource uses {_one_of(agents)}"


def _one_of(names: Sequence[str]) -> str:
    """Return names in quotes: 'a', or one of 'a', 'b'."""
    quoted = ", ".join(f"'{name}'" for name in names)
    return quoted if len(names) == 1 else f"one of {quoted}"
