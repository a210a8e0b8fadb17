# SPDX-License-Identifier: GPL-2.0-or-later
"""The mailboxes that the test of the mail flow finds in Postfix's tables."""

import pytest
from fake_machine import FakeMachine

from mailha.products.postfix import settings


@pytest.mark.parametrize("kind", ["hash", "btree", "lmdb", "cdb", "texthash"])
def test_mailboxes_are_listed_from_each_type_of_local_table(kind):
    machine, table = FakeMachine(), f"{kind}:/etc/postfix/mailboxes"
    machine.children.answer(["postconf"], stdout=f"ldap:/etc/postfix/users.cf, {table}\n".encode())
    machine.children.answer(["postmap", "-s", table], stdout=b"anna@shop.example\tx\n")
    assert settings.virtual_mailboxes(machine) == ["anna@shop.example"]
