# SPDX-License-Identifier: GPL-2.0-or-later
"""Each product answers all that the administrator's commands ask, and none is forgotten."""

from __future__ import annotations

from fnmatch import fnmatch
from pathlib import Path

import pytest
from fake_machine import FakeMachine, FakeUnit

import mailha
from mailha.common import errors
from mailha.products.bluemind.product import PRODUCT as BLUEMIND
from mailha.products.catalog import MAIL_SERVERS, PRODUCTS, independent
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
    """Return a machine on which all packages are installed, in a version that exists of each."""
    made = FakeMachine()
    made.children.answer(["dpkg-query"], stdout=b"installed 4.9.2\n")
    return made


def test_every_product_is_in_the_list() -> None:
    assert sorted(path.parent.name for path in LIBRARY.glob("products/*/product.py")) \
        == sorted(each.agent.name
                  for each in PRODUCTS), "lib/mailha/products/catalog.py has the list"
    for each in MAIL_SERVERS:
        name = each.agent.name
        assert name in PROFILES, f"write products/{name}/config_sync.py with a PROFILE"
        assert matches(name, MAIL), f"add {name} to MAIL in lib/mailha/prove/agent_traits.py"


@pytest.mark.parametrize("product", PRODUCTS, ids=lambda product: str(product.name))
def test_the_commands_can_ask_each_product(product: Product) -> None:
    # Check compares these, and config-sync, setup and guards keep them.
    assert product.users and product.files and product.directories
    assert all(path.startswith("/") for path in (*product.files, *product.directories))
    assert product.version_service in product.services
    assert product.package or type(product).installed_version is not Product.installed_version
    assert not product.has_mailboxes or product.resource != product.agent.name, "the group's name"
    # Guards, accept-version and check ask for the units and the data of a resource.
    where = machine()
    resource = ManagedResource(product.resource, product)
    for service in product.services.values():
        where.systemd.add(service.unit, FakeUnit())
        assert not service.unit or any(fnmatch(service.unit, each) for each in
                                       (*product.units, *product.other_units))
    found = product.units_of(where, [product.version_service], 5.0, resource)
    assert found[product.version_service].name.endswith(".service")
    if product.has_mailboxes:
        assert product.new_user.format(address="192.0.2.50", realm="alice")
        assert len(product.data_directories(where, resource)) < 2
    # Setup writes them.
    written = [each for each in product.resources(where, VOLUMES, []) if each.agent == product.type]
    assert [each.name for each in written] == [product.resource]
    assert [each.split(" ")[0] for each in written[0].operations][:3] == ["start", "stop",
                                                                          "monitor"]


@pytest.mark.parametrize("product", PRODUCTS, ids=lambda product: str(product.name))
def test_a_product_that_is_not_installed_hides_nothing_of_the_others(product: Product) -> None:
    """Before there is a cluster, a machine is asked about all of them."""
    bare = FakeMachine()
    assert product.accounts(bare, 1.0) == Accounts() and not product.dangers(bare, None)


def test_what_a_mail_server_brings_is_no_product_of_its_own() -> None:
    assert independent([BLUEMIND, CYRUS]) == [BLUEMIND] and independent([CYRUS]) == [CYRUS]


# What setup finds out on the machine with the mail

@pytest.mark.parametrize("printed, directory", [
    ("", "/var/lib/mysql"), ("--user=mysql\n--datadir=/srv/db\n", "/srv/db")])
def test_the_data_directory_of_mariadb_moves(printed: str, directory: str) -> None:
    where = machine()
    where.children.answer(["my_print_defaults"], stdout=printed.encode())
    assert MARIADB.databases(where) == [directory]


def test_a_kopano_with_a_remote_database_is_refused() -> None:
    where = machine()
    where.files.put("/etc/kopano/server.cfg", b"mysql_host = localhost\n")
    assert KOPANO.databases(where) == []
    where.files.put("/etc/kopano/server.cfg", b"mysql_host = 192.0.2.5\n")
    with pytest.raises(errors.Failed, match="uses a database at 192.0.2.5"):
        KOPANO.databases(where)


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
def test_dovecot_needs_a_database_on_its_own_machine(settings: str, file: str, needs_it: bool
                                                     ) -> None:
    where = machine()
    where.children.answer(["doveconf"], stdout=settings.encode())
    where.files.put("/etc/dovecot/sql.ext", file.encode())
    assert DOVECOT.needed(where) == ([MARIADB] if needs_it else [])


def test_bluemind_keeps_the_address_that_it_was_installed_with() -> None:
    where = machine()
    assert BLUEMIND.address(where) == "", "installed, and not set up"
    where.files.put("/etc/bm/bm.ini", b"[global]\nhost=192.0.2.50\n")
    assert BLUEMIND.address(where) == "192.0.2.50"
