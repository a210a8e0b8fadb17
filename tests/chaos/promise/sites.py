# SPDX-License-Identifier: GPL-2.0-or-later
"""The pairs that are damaged. Each has the package mailha, and a test mailbox."""

from __future__ import annotations

import contextlib
import functools
import os
from typing import Callable, ContextManager, Iterator, NamedTuple
from xml.etree import ElementTree

from bare_machines import ADDRESS, set_up_unattended
from chaos.example_pair import PatientCluster
from chaos.examples import EXAMPLES, Example
from chaos.harm import NODES
from chaos.laboratory import Account
from chaos.sites import SITES as SINGLE_SERVERS
from chaos.sites import Site as SingleServer
from failover import configuration, mailboxes
from failover.mail import Smtp
from labs import keep
from twonode.lab import Lab


class Site(NamedTuple):
    """A pair.

    make: builds it, and removes it afterwards.
    intake: the port and the protocol by which mail arrives.
    """

    make: Callable[[], ContextManager[Lab]]
    user: Account
    intake: tuple[int, type[Smtp]]


@contextlib.contextmanager
def _by_hand(example: Example) -> Iterator[Lab]:
    cluster = PatientCluster(example.product(), f"t{os.getpid()}-p", "bookworm", post_seconds=0.1)
    lab = cluster.lab
    with keep(lab):
        cluster.up()
        cluster.guard()
        tester = example.tester
        settings = (
            f"test-mailbox: {tester.address}\n"
            f"test-user: {tester.login}\n"
            f"test-password: {tester.password}\n"
        )
        for node in NODES:
            lab.copy_in(node, "/etc/mailha/watch.conf", settings.encode(), 0o600)
            lab.execute(node, ["systemctl", "enable", "mailha-boot-delay"], timeout=60)
        for user in (example.user, tester):  # Cyrus makes the mailbox at the first login
            mailboxes.log_in(
                lambda timeout: lab.connect(ADDRESS, 143, timeout), user.login, user.password
            ).logout()
        yield lab


@contextlib.contextmanager
def _by_setup(server: SingleServer) -> Iterator[Lab]:
    with server.single_server() as lab:
        with contextlib.redirect_stdout(None):
            result = set_up_unattended(
                lab,
                f"test-mailbox: {server.tester.address}",
                f"test-user: {server.tester.login}",
                f"test-password: {server.tester.password}",
            )
        assert result.returncode == 0, f"setup has failed: {result.stderr}"
        _shorten_monitors(lab)
        yield lab


def _shorten_monitors(lab: Lab) -> None:
    """Give the pair of setup the monitor intervals that the examples have in the lab."""
    shown = lab.execute(NODES[0], ["cibadmin", "--query", "--scope", "resources"], timeout=60)
    resources = ElementTree.fromstring(shown.stdout)
    for resource in resources.iter("primitive"):
        agent = ":".join(resource.get(key, "") for key in ("class", "provider", "type"))
        if agent.startswith(configuration.UNHURRIED):
            continue
        for monitor in resource.iterfind("operations/op[@name='monitor']"):
            seconds = int(monitor.attrib["interval"].removesuffix("s")) // configuration.FASTER
            monitor.set("interval", f"{max(seconds, configuration.SHORTEST_INTERVAL)}s")
    replace = ["cibadmin", "--replace", "--scope", "resources", "--xml-pipe"]
    lab.execute(NODES[0], replace, input=ElementTree.tostring(resources), timeout=60)


def site(name: str) -> Site:
    """Return an example, or the pair that setup makes of a single server."""
    if name in EXAMPLES:
        example = EXAMPLES[name]
        return Site(functools.partial(_by_hand, example), example.user, example.intake)
    server = SINGLE_SERVERS[name]
    return Site(functools.partial(_by_setup, server), server.user, (25, Smtp))
