# SPDX-License-Identifier: GPL-2.0-or-later
"""The single servers that `mailha setup` turns into pairs. They are those of the journeys."""

from __future__ import annotations

import contextlib
from typing import Callable, ContextManager, Iterator, NamedTuple

import bluemind_site
import cyrus_site
import kopano_site
import whole_sites
from bare_machines import let_in, log_in
from bluemind.layout import USERS as BLUEMIND_USERS
from chaos.laboratory import Account
from kopano.provision import USERS as KOPANO_USERS
from labs import SUITE
from mailserver import sites
from mailserver.recipe import MAIL
from twonode import layer
from twonode.lab import Lab
from waiting import wait_for


class Site(NamedTuple):
    """A site. user: gets the messages that are counted. tester: for the probe and the drill."""

    single_server: Callable[[], ContextManager[Lab]]
    user: Account
    tester: Account


@contextlib.contextmanager
def _cyrus() -> Iterator[Lab]:
    with cyrus_site.single_server(layer.ensure(SUITE, MAIL, lambda line: None)) as lab:
        log_in(lab, "cyrus", cyrus_site.PASSWORD, lab.plan.address("alice")).create("user.bert")
        yield lab


@contextlib.contextmanager
def _bluemind() -> Iterator[Lab]:
    with bluemind_site.single_server() as lab:
        # Setup logs in to the test mailbox, so the single server must be running.
        whole_sites.sh(lab, "alice", "systemctl start postgresql bluemind.target bm-nginx postfix")
        tester = SITES["bluemind"].tester
        wait_for("a login on the single server", lambda: whole_sites.succeeds(
            lab, "alice", f"curl --user {tester.login}:{tester.password} imap://127.0.0.1"))
        let_in(lab)
        yield lab


SITES = {
    "dovecot": Site(lambda: whole_sites.site("d", sites.FOR_TOWN, sites.TOWN),
                    Account("anna@town.example", "anna@town.example", sites.PASSWORD),
                    Account("bert@town.example", "bert@town.example", sites.PASSWORD)),
    "cyrus": Site(_cyrus, Account("anna@town.example", "anna", cyrus_site.PASSWORD),
                  Account("bert@town.example", "bert", cyrus_site.PASSWORD)),
    "kopano": Site(kopano_site.single_server,
                   *(Account(user.email, user.login, user.password) for user in KOPANO_USERS[:2])),
    "bluemind": Site(_bluemind, *(Account(user.email, user.email, user.password)
                                  for user in BLUEMIND_USERS[:2])),
}
