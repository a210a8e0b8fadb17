# SPDX-License-Identifier: GPL-2.0-or-later
"""Every product provides what the commands need, and every product is in the catalog."""

from __future__ import annotations

from fnmatch import fnmatch
from pathlib import Path

import pytest
from fake_machine import FakeMachine, FakeUnit
from mariadb_programs import set_default_directory

import mailha
from mailha.common import errors
from mailha.products.bluemind.product import PRODUCT as BLUEMIND
from mailha.products.catalog import MAIL_SERVERS, PRODUCTS, without_included
from mailha.products.cyrus.product import PRODUCT as CYRUS
from mailha.products.dovecot.product import PRODUCT as DOVECOT
from mailha.products.kopano.product import PRODUCT as KOPANO
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.product import Accounts, ManagedResource, Product, Volume
from mailha.prove.agent_traits import MAIL, matches
from mailha.sync.profiles import PROFILES

LIBRARY = Path(mailha.__file__).parent
VOLUMES = [Volume("/dev/san", "/srv/mail", ["/var/lib/mail"])]


def machine() -> FakeMachine:
    """Return a machine with all packages installed, in a version that is valid for each."""
    node = FakeMachine()
    node.children.answer(["dpkg-query"], stdout=b"installed 4.9.2\n")
    return node


def test_every_product_is_in_the_catalog() -> None:
    assert sorted(path.parent.name for path in LIBRARY.glob("products/*/product.py")) \
        == sorted(product.agent.name
                  for product in PRODUCTS), "lib/mailha/products/catalog.py has the list"
    for product in MAIL_SERVERS:
        name = product.agent.name
        assert name in PROFILES, f"write products/{name}/config_sync.py with a PROFILE"
        assert matches(name, MAIL), f"add {name} to MAIL in lib/mailha/prove/agent_traits.py"


@pytest.mark.parametrize("product", PRODUCTS, ids=lambda product: str(product.name))
def test_each_product_provides_what_the_commands_need(product: Product) -> None:
    # Check compares these, and config-sync, setup and guards keep them.
    assert product.users and product.files and product.directories
    assert all(path.startswith("/") for path in (*product.files, *product.directories))
    assert product.version_service in product.services
    assert product.package or type(product).installed_version is not Product.installed_version
    assert not product.has_mailboxes or product.resource != product.agent.name, "the group's name"
    # Guards, accept-version and check need the units and the data of a resource.
    node = machine()
    resource = ManagedResource(product.resource, product)
    for service in product.services.values():
        node.systemd.add(service.unit, FakeUnit())
        assert not service.unit or any(fnmatch(service.unit, pattern) for pattern in
                                       (*product.units, *product.other_units))
    units = product.units_of(node, [product.version_service], 5.0, resource)
    assert units[product.version_service].name.endswith(".service")
    if product.has_mailboxes:
        assert product.new_user.format(address="192.0.2.50", realm="alice")
        assert len(product.data_directories(node, resource)) < 2
    # Setup writes them.
    written = [primitive for primitive in product.resources(node, VOLUMES, [])
               if primitive.agent == product.type]
    assert [primitive.name for primitive in written] == [product.resource]
    assert [operation.split(" ")[0] for operation in written[0].operations][:3] == ["start", "stop",
                                                                                    "monitor"]


@pytest.mark.parametrize("product", PRODUCTS, ids=lambda product: str(product.name))
def test_missing_product_reports_nothing_and_does_not_fail(product: Product) -> None:
    """Before a cluster exists, a machine is checked for all products."""
    bare = FakeMachine()
    assert product.accounts(bare, 1.0) == Accounts() and not product.dangers(bare, None)


def test_bundled_product_is_not_independent() -> None:
    assert without_included([BLUEMIND, CYRUS]) == [BLUEMIND] \
        and without_included([CYRUS]) == [CYRUS]


# What setup detects on the existing mail server

@pytest.mark.parametrize("printed, directory", [
    ("", "/var/lib/mysql"), ("--user=mysql\n--datadir=/srv/db\n", "/srv/db")])
def test_data_directory_of_mariadb_moves(printed: str, directory: str) -> None:
    node = machine()
    set_default_directory(node)
    node.children.answer(["my_print_defaults"], stdout=printed.encode())
    assert MARIADB.databases(node) == [directory]


def test_kopano_with_a_remote_database_is_refused() -> None:
    node = machine()
    node.files.put("/etc/kopano/server.cfg", b"mysql_host = localhost\n")
    assert KOPANO.databases(node) == []
    node.files.put("/etc/kopano/server.cfg", b"mysql_host = 192.0.2.5\n")
    with pytest.raises(errors.Failed, match="uses a database at 192.0.2.5"):
        KOPANO.databases(node)


SQL_23 = """passdb {
  args = /etc/dovecot/sql.ext
  driver = sql
}
"""


@pytest.mark.parametrize("settings, file, needs_it", [
    (SQL_23, "driver = mysql\nconnect = host=127.0.0.1 dbname=mail", True),
    (SQL_23, "driver = mysql\nconnect = host=/run/mysqld/mysqld.sock dbname=mail", True),
    (SQL_23, "driver = mysql\nconnect = host=db.town.example dbname=mail", False),
    (SQL_23, "driver = sqlite\nconnect = /etc/dovecot/users.db", False),
    ("mysql localhost {\n  user = mail\n}\n", "", True),
    ("passdb {\n  driver = pam\n}\n", "", False)])
def test_dovecot_needs_mariadb_only_for_a_local_database(
        settings: str, file: str, needs_it: bool) -> None:
    node = machine()
    node.children.answer(["doveconf"], stdout=settings.encode())
    node.files.put("/etc/dovecot/sql.ext", file.encode())
    assert DOVECOT.needed(node) == ([MARIADB] if needs_it else [])


def test_bluemind_keeps_the_address_that_it_was_installed_with() -> None:
    node = machine()
    assert BLUEMIND.address(node) == "", "installed, and not set up"
    node.files.put("/etc/bm/bm.ini", b"[global]\nhost=192.0.2.50\n")
    assert BLUEMIND.address(node) == "192.0.2.50"
