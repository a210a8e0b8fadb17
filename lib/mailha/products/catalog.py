# SPDX-License-Identifier: GPL-2.0-or-later
"""The list of all products: mail servers, databases and MTAs. Each has its own package."""

from __future__ import annotations

from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.bluemind.product import PRODUCT as BLUEMIND
from mailha.products.cyrus.product import PRODUCT as CYRUS
from mailha.products.dovecot.product import PRODUCT as DOVECOT
from mailha.products.kopano.product import PRODUCT as KOPANO
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.products.product import Product
from mailha.services.contents import MAILSERVER, SERVICES_AGENT

PRODUCTS: tuple[Product, ...] = (
    KOPANO,
    BLUEMIND,
    CYRUS,
    DOVECOT,
    MARIADB,
    POSTFIX,
)

MAIL_SERVERS = tuple(product for product in PRODUCTS if product.has_mailboxes)


def without_included(products: list[Product]) -> list[Product]:
    """Return the products, omitting any that are included in another product in the list."""
    included = {name for product in products for name in product.contains}
    return [product for product in products if product.name not in included]


def installed(machine: Machine, timeout: float) -> list[Product]:
    """Return the mail servers that are installed on a machine.

    timeout: the limit for each product, in seconds.
    """
    products: list[Product] = []
    for product in MAIL_SERVERS:
        try:
            product.installed_version(machine, timeout)
        except errors.NotInstalled:
            continue
        except errors.MailhaError:
            pass        # it is installed, but its version cannot be read
        products.append(product)
    return without_included(products)


def of_resource(resource: Resource) -> Product | None:
    """Return the product that a resource runs, or None."""
    return next((product for product in PRODUCTS if product.runs(resource)), None)


def in_cluster(cib: Cib) -> dict[str, Product]:
    """Return the products that the cluster runs on one node at a time, by resource."""
    products = {}
    for resource in all_resources(cib):
        product = of_resource(resource)
        if product is not None and not resource.is_cloned:
            products[resource.identifier] = product
    return products


def mail_servers(cib: Cib) -> list[Resource]:
    """Return the resources that run a mail server, with its own agent or with the generic agent."""
    products = in_cluster(cib)
    return [resource for resource in all_resources(cib)
            if resource.identifier in products and products[resource.identifier].has_mailboxes
            or resource.agent == SERVICES_AGENT and resource.value("part") == MAILSERVER]
