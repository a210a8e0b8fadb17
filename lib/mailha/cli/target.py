# SPDX-License-Identifier: GPL-2.0-or-later
"""The resource that a command line names, as the cluster's configuration knows it.

The tool has to work before there is a cluster, too: an administrator prepares a node. Where the CIB
cannot be read, the name is taken as it is, with a warning that it was not checked.
"""

from __future__ import annotations

import argparse
from typing import Sequence

from mailha.agent.values import Invalid, Name
from mailha.cluster import cib
from mailha.cluster.cib import Cib, CibUnreadable
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.products.catalog import installed
from mailha.products.product import ManagedResource, Product

CIB_TIMEOUT = 6.0
"""Seconds; enough for two tries on a node that is busy, and short where no cluster runs."""

PACKAGES_TIMEOUT = 10.0
"""Seconds for the databases of packages to say whether a product is installed."""


def declare_product(parser: argparse.ArgumentParser, products: Sequence[Product]) -> None:
    """Give a parser the option that says which of the products a resource runs."""
    parser.add_argument("--product", metavar="PRODUCT",
                        choices=[product.agent.name for product in products],
                        help="what RESOURCE runs, one of %(choices)s; needed only without a "
                             "cluster, if several of them are installed")


def find(machine: Machine, terminal: Terminal, name: str, product: str | None,
         products: Sequence[Product]) -> ManagedResource:
    """Return the resource of a name, which may be that of a clone's instance.

    product: what the option --product says. products: what it may run. Warns if the CIB cannot be
    read. Raises errors.Failed for what is no name, is no resource, runs none of the products, or
    not the one that --product says; and where the product is not known.
    """
    check_name(name)
    said = next((each for each in products if each.agent.name == product), None)
    try:
        configuration = cib.read(machine, CIB_TIMEOUT)
    except CibUnreadable as error:
        taken, why = (said, "it is taken for one of {}, as --product says") if said is not None \
            else (_only_one(machine, error), "it is taken for one of {}, which alone is installed")
        terminal.warn(f"{error.reason}; so nobody can say whether there is a resource '{name}', "
                      f"and {why.format(taken.name)}")
        return ManagedResource(name, taken)
    resource = cib.find(configuration, name)
    if resource is None:
        raise unknown(configuration, name, [each.type for each in products])
    found = next((each for each in products if each.type == resource.agent), None)
    if found is None:
        raise errors.Failed(f"'{resource.identifier}' is run by {resource.agent}, which is no mail "
                            "server of mailha's",
                            remedy=_choice(configuration, [each.type for each in products]))
    if said not in (None, found):
        raise errors.Failed(f"--product says {product}, but the cluster runs "
                            f"'{resource.identifier}' by {resource.agent}",
                            remedy="leave --product out")
    return ManagedResource(resource.instance(name), found, configuration, resource)


def _only_one(machine: Machine, error: CibUnreadable) -> Product:
    """Return the one product that is installed here. Raises errors.Failed if there are more."""
    here = installed(machine, PACKAGES_TIMEOUT)
    if len(here) == 1:
        return here[0]
    names = " and ".join(product.name for product in here) or "no mail server"
    raise errors.Failed(f"{error.reason}, so nobody can say what the resource runs; {names} "
                        f"{'are' if here else 'is'} installed here",
                        remedy="say it with --product, or start the cluster on this node")


def check_name(name: str) -> None:
    """Raise errors.Failed for what cannot be the name of a resource."""
    try:
        Name().parse(name)
    except Invalid as error:
        raise errors.Failed(str(error), remedy="give the name of a resource") from None


def unknown(configuration: Cib, name: str, agents: Sequence[str]) -> errors.Failed:
    """Return the error for a name that no resource has; it may be that of a group or a clone.

    agents: the types of those resources that could have been meant.
    """
    inside = [each for each in cib.every(configuration) if name in each.containers]
    if inside:
        element = configuration.by_id(name)
        kind = "group" if element is not None and element.tag == "group" else "clone"
        members = ", ".join(each.identifier for each in inside)
        meant = [each.identifier for each in inside if each.agent in agents]
        return errors.Failed(f"'{name}' is a {kind} of {members}",
                             remedy=f"name {_one_of(meant)}" if meant
                             else _choice(configuration, agents))
    return errors.Failed(f"the cluster has no resource '{name}'",
                         remedy=_choice(configuration, agents))


def _choice(configuration: Cib, agents: Sequence[str]) -> str:
    """Return which resources of these agents could have been named."""
    names = [each.identifier for each in cib.every(configuration) if each.agent in agents]
    return f"name {_one_of(names)}" if names else f"it has none that is run by {_one_of(agents)}"


def _one_of(names: Sequence[str]) -> str:
    """Return names in quotes: 'a', or one of 'a', 'b'."""
    quoted = ", ".join(f"'{name}'" for name in names)
    return quoted if len(names) == 1 else f"one of {quoted}"
