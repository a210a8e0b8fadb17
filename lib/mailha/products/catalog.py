# SPDX-License-Identifier: GPL-2.0-or-later
"""All mail servers and databases: one line a product. Each is described in its own package."""

from __future__ import annotations

from mailha.cluster.cib import Cib, Resource, every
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

MAIL_SERVERS = tuple(each for each in PRODUCTS if each.has_mailboxes)


def independent(products: list[Product]) -> list[Product]:
    """Return the products of a machine without those that others have brought."""
    brought = {name for each in products for name in each.contains}
    return [each for each in products if each.name not in brought]


def installed(machine: Machine, timeout: float) -> list[Product]:
    """Return the mail servers that are installed on a machine. timeout: seconds for each."""
    found: list[Product] = []
    for product in MAIL_SERVERS:
        try:
            product.installed_version(machine, timeout)
        except errors.NotInstalled:
            continue
        except errors.MailhaError:
            pass        # it is here, and does not tell its version
        found.append(product)
    return independent(found)


def of_resource(resource: Resource) -> Product | None:
    """Return what a resource runs, None for what is no product."""
    return next((each for each in PRODUCTS if each.runs(resource)), None)


def in_cluster(cib: Cib) -> dict[str, Product]:
    """Return what the cluster runs on one node at a time, by resource."""
    found = {}
    for resource in every(cib):
        product = of_resource(resource)
        if product is not None and not resource.is_cloned:
            found[resource.identifier] = product
    return found


def mail_servers(cib: Cib) -> list[Resource]:
    """Return the resources that run a mail server, with its own agent or with the general one."""
    products = in_cluster(cib)
    return [resource for resource in every(cib)
            if resource.identifier in products and products[resource.identifier].has_mailboxes
            or resource.agent == SERVICES_AGENT and resource.value("part") == MAILSERVER]
