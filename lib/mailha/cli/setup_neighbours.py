# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that asks what is to become of services beside the mail server.

Postfix comes first: in a cluster that has run without it, it may move with the mail from now on.
The others are those on one node alone.
"""

from __future__ import annotations

from typing import Sequence

from mailha import errors
from mailha.check.neighbours import STAYS
from mailha.check.postfix import is_unit
from mailha.cli.questions import Questions
from mailha.cli.terminal import Terminal
from mailha.cluster import cib
from mailha.product import Product
from mailha.products import in_cluster
from mailha.setup.host import SetupHost
from mailha.setup.neighbours import BOTH, MAIL, ONE, Pair, known, trouble
from mailha.setup.postfix import Newcomer

JOIN = "postfix"
"""The name of the answer whether Postfix is to move with the mail."""


def served(here: SetupHost) -> Product | None:
    """Return the mail server that the cluster of this machine runs, whoever has made the cluster.

    None without a cluster, or where it runs none.
    """
    return next(iter(_mail_servers(here).values()), None)


def with_mail(hosts: Sequence[SetupHost]) -> list[SetupHost]:
    """Return the nodes on which the cluster runs a mail server now."""
    places = {name.partition(".")[0].lower() for resource in _mail_servers(hosts[0])
              for name in hosts[0].ask(f"crm_resource --quiet --locate --resource {resource}"
                                       ).split()}
    return [host for host in hosts if host.name.lower() in places]


def _mail_servers(here: SetupHost) -> dict[str, Product]:
    """Return the mail servers of the cluster by resource, none without a cluster."""
    try:
        found = cib.parse(here.ask("cibadmin --query --local --scope configuration").encode())
    except errors.Failed:
        return {}
    return {name: each for name, each in in_cluster(found).items() if each.has_mailboxes}


def settle(terminal: Terminal, questions: Questions, pair: Pair, title: str) -> None:
    """Ask for each neighbour that the other node does not have, and do it.

    title: of the mail server. Raises errors.Failed.
    """
    newcomer = offer_postfix(terminal, questions, pair, title)
    pair.let_letters_through()
    try:
        found = {name: each for name, each in pair.missing().items()
                 if newcomer is None or not is_unit(name)}
    except errors.Failed as error:
        # The mail runs, and 'mailha check' compares again.
        terminal.warn(str(error))
        return
    if not found:
        return
    home, other = pair.home.name, pair.other.name
    terminal.say(f"Beside {title} these run on {home} and not on {other}. After a failover users "
                 "would miss what they do:")
    terminal.items([(f"  {name}", ", ".join(each.listens)[:100] or " ")
                    for name, each in found.items()])
    terminal.say(f"Answer '{MAIL}' for what is to move with the mail (what reads, fetches or "
                 f"deletes mail), '{BOTH}' for what is to run on both nodes (filters), '{ONE}' for "
                 f"what stays on {home} alone. Where data of a service have to move, too, name "
                 f"their directory: '{MAIL} /var/lib/dbconfig-common/sqlite3/roundcube'.")
    for name in found:
        def ask(name: str = name) -> None:
            # A step that has failed may have come far enough.
            if name in pair.missing():
                pair.settle(name, questions.ask(
                    f"neighbour.{name}", f"{name}: {MAIL}, {BOTH} or {ONE}", known(name).answer,
                    lambda text: trouble(name, text)))

        questions.until_right(ask)


def offer_postfix(terminal: Terminal, questions: Questions, pair: Pair, title: str
                  ) -> Newcomer | None:
    """Let Postfix move with the mail where it does not yet, and somebody wants it.

    Return a Postfix that did not, None if there was none. Raises errors.Failed.
    """
    newcomer = pair.postfix()
    if newcomer is None:
        return None
    home, other = pair.home.name, pair.other.name
    terminal.say(f"Postfix runs on {home} outside of the cluster, and does not move with the mail. "
                 f"It can: then its queue is in {newcomer.directory}, and letters leave from "
                 f"{newcomer.address} and are taken there alone. What waits on {home} and {other} "
                 f"goes along. {title} is not restarted.")
    # A file of answers from before the update does not say yes to what is new.
    if questions.agree(JOIN, "let Postfix move with the mail; it takes no letters for some seconds",
                       given="no"):
        newcomer.rehearse()
        newcomer.join()
        terminal.say(f"Postfix is in the cluster, on {home}. The MX record has to lead to "
                     f"{newcomer.address}.")
    else:
        terminal.say("Postfix stays as it is. 'mailha check' is silent about it when "
                     f"postfix.service stands in {STAYS} on both nodes.")
    return newcomer
