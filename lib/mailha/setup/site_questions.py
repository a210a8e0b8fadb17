# SPDX-License-Identifier: GPL-2.0-or-later
"""The questions of ``mailha setup`` that describe a new pair. Their result is a Site."""

from __future__ import annotations

import ipaddress
import shlex
from typing import Sequence

from mailha.common import errors
from mailha.console.questions import Hopeless, Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.operations import move, preflight
from mailha.operations.watchdog import Watchdog, with_watchdog
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.products.product import Primitive, Volume
from mailha.services.contents import MAILSERVER, MTA, Contents
from mailha.setup import alert_questions, inventory_screen, timeout_question
from mailha.setup.disk_questions import Disks
from mailha.setup.fencing_questions import FencingQuestions
from mailha.setup.watchdog_questions import WatchdogQuestions
from mailha.site import render, survey
from mailha.site.inventory import Inventory
from mailha.site.model import Pair, Site
from mailha.site.node import CommandFailed, SiteNode
from mailha.site.places import is_within
from mailha.site.survey import Survey
from mailha.steps import (cluster, configuration, corosync, drbd, node_timeout, postfix, rehearsal,
                          units)
from mailha.steps.corosync import CommonNetwork

GENERAL_GROUP = "mail"
"""The name of the group where mailha has no agent for the mail server."""

BOOT = 300.0
"""Seconds for a machine to start its services after the test of its fencing."""


class SiteQuestions:
    """The conversation about one new pair. It changes nothing but the file with a password.

    nodes: both, this machine first. links: their networks. mark: what tells this setup from earlier
    ones. settled: whether an earlier call has asked, and gone on.

    After ask(): inventory is that of the original node, and conflicts are the standby's own units
    that listen on a port of the site. watch_answers: see WatchQuestions. watchdog: what the pair
    gets of that.
    """

    def __init__(self, machine: Machine, terminal: Terminal, questions: Questions,
                 nodes: Sequence[SiteNode], links: Sequence[CommonNetwork], mark: str, *,
                 settled: bool) -> None:
        self._machine = machine
        self._terminal = terminal
        self._ask = questions
        self._nodes = nodes
        self._links = links
        self._settled = settled
        self._stays: Sequence[str] = ()
        self.disks = Disks(terminal, questions, nodes, links, mark)
        self.inventory = Inventory()
        self.conflicts: list[str] = []
        self.watch_answers: dict[str, str] = {}
        self.watchdog = Watchdog()
        self.node_timeout = 0

    @property
    def disk_answers(self) -> list[str]:
        """The names of the answers about disks."""
        return ["disk", *(f"disk.{node.name}" for node in self._nodes)]

    def ask(self) -> Pair:
        """Return the pair as it is going to be. Raises errors.Failed for what is refused."""
        for node in self._nodes:
            node.ask(f"timeout {BOOT:.0f} systemctl is-system-running --wait", timeout=BOOT + 30)
            units.resume(node)
        surveys = {node.name: survey.of_node(node) for node in self._nodes}
        active = self._original(surveys)
        standby = next(node for node in self._nodes if node is not active)
        found, listed = self._contents(active, surveys[active.name])
        self.inventory = found.inventory
        listed = self._with_standby(listed, standby, surveys[standby.name].inventory)
        volumes = self._ask.until_right(
            lambda: self.disks.choose(active, listed.group, _by_disk(found), listed.machine,
                                      settled=self._settled), *self.disk_answers)
        address = self._address(listed.group, found)
        listed = survey.contents(found, listed._replace(address=address.parameters["ip"]), {
            directory: volume.place + directory for volume in volumes
            for directory in volume.directories})
        pair = Pair(self._site(active, found, listed, address, volumes), active, standby)
        inventory_screen.show_notes(self._terminal, pair.site)
        inventory_screen.show_own_files(self._terminal, configuration.keep_own_files(pair))
        preflight.require_unbound(pair, found.inventory)
        preflight.require_network_mounts(pair, found.inventory, self._stays)
        if POSTFIX.agent.name in found.products:
            postfix.require_movable_queue(pair)
        for number, node in enumerate(self._nodes):
            other = self._links[0].cards[1 - number].interface.ip
            rehearsal.require_lockout(node, self._nodes[1 - number], str(other))
        watch = alert_questions.WatchQuestions(self._terminal, self._ask, pair)
        watch.ask()
        alert_questions.warn(self._terminal, self._ask, active, watch.settings)
        pair.site.recipient, self.watch_answers = watch.recipient, watch.answers
        fencing = FencingQuestions(self._machine, self._terminal, self._ask, self._nodes)
        pair.site.fencing = fencing.choose()
        if fencing.wants_watchdog:
            self.watchdog = self._watchdog(pair.site)
            pair = pair._replace(site=with_watchdog(pair.site, self.watchdog))
        self.node_timeout = timeout_question.choose(
            self._terminal, self._ask, node_timeout.default(self._nodes), settled=self._settled)
        cluster.require_agents(self._nodes,
                               render.new_pair(pair.site, old=cluster.is_old(active)).agents())
        return pair

    def _watchdog(self, site: Site) -> Watchdog:
        try:
            return WatchdogQuestions(self._machine, self._terminal, self._ask, self._nodes, site,
                                     is_new=True).choose()
        except errors.Failed:
            self._ask.forget("fencing")     # the next call may choose a device instead
            raise

    def _original(self, surveys: dict[str, Survey]) -> SiteNode:
        """Return the machine that has the mail today. One without a mail server is no choice."""
        candidates = {node.name: node for node in self._nodes if surveys[node.name].title}
        if not candidates:
            raise Hopeless("neither machine runs a mail server: nothing listens for IMAP or POP3, "
                           "except perhaps in a container",
                           remedy="start it, and call 'mailha setup' again")
        default = next(iter(candidates))
        if len(candidates) > 1 and not (self._settled and self._ask.known("mail")):
            amounts = {name: node.call(survey.amount, timeout=survey.LONGEST,
                                       directories=surveys[name].inventory.directories)
                       for name, node in candidates.items()}
            default = max(candidates, key=lambda name: (
                amounts[name][0], any(unit.ports for unit in surveys[name].inventory.units),
                amounts[name][1]))
            if not self._ask.is_unattended:
                self._terminal.say("Both machines have a mail server. The data of one move to the "
                                   "mail disk, and those of the other one are no longer used:")
                self._terminal.items([(f"  {name}", f"{surveys[name].title}, at least {messages} "
                                       f"messages among {files} files")
                                      for name, (messages, files) in amounts.items()])
        elif len(candidates) == 1 and not self._ask.is_unattended:
            return candidates[default]
        return candidates[self._ask.ask(
            "mail", "machine that has the mail today", default,
            lambda text: "" if text in candidates else "that machine runs no mail server"
            if text in surveys else "that is none of the two", settled=self._settled)]

    def _contents(self, active: SiteNode, first: Survey) -> tuple[Survey, Contents]:
        """Show what moves, and ask what stays. Return the survey, and the list without units."""
        server = first.products[0]
        listed = Contents(server or GENERAL_GROUP, server,
                          nodes=sorted(node.name for node in self._nodes))
        # After a move that has failed, another answer may be the remedy.
        settled = self._settled and not active.exists(move.CAUSE)
        if not settled or self._ask.is_unattended:
            inventory_screen.show(self._terminal, active, first.inventory,
                                  survey.contents(first, listed, {}))
        answers = inventory_screen.ask(self._ask, active, first.inventory, settled=settled)
        self._stays = answers.stays
        try:
            found = survey.of_node(active, strict=True, **answers._asdict())
        except CommandFailed as error:
            raise Hopeless(str(error)) from None
        product = survey.product(server)
        if not any(product.runs_unit(unit.name) if product else unit.ports & survey.MAILBOX_PORTS
                   for unit in found.inventory.units):
            self._ask.forget(inventory_screen.MACHINE)
            raise Hopeless(f"{found.title} cannot belong to the machine: it is the mail server",
                           remedy="call 'mailha setup' again")
        inventory_screen.confirm_limits(self._terminal, self._ask, active, found.inventory)
        return found, listed._replace(machine=sorted({*answers.stays, *found.inventory.kept}),
                                      both=answers.both)

    def _with_standby(self, listed: Contents, standby: SiteNode, own: Inventory) -> Contents:
        """Note what only the standby has. It stays there, unless it holds a port of the site."""
        site = self.inventory
        extra, self.conflicts = survey.only_there(site, own), survey.conflicts(site, own)
        paths = [path for path in own.directories if path != "/home"
                 and not is_within(path, [*site.directories, *survey.OF_POSTFIX])]
        return listed._replace(local={standby.name: [*(unit.name for unit in extra), *paths]})

    def _site(self, active: SiteNode, found: Survey, listed: Contents, address: Primitive,
              volumes: list[Volume]) -> Site:
        """Return the site, without fencing and alerts."""
        def of(agent: str) -> list[Primitive]:
            return survey.resources(active, agent, volumes, found) \
                if agent and agent in found.products else []

        general_mta = [render.part(listed, MTA)] if listed.of_part(MTA) else []
        return Site(
            found.title, list(listed.nodes), active.name, address, volumes,
            of(listed.server) or [render.part(listed, MAILSERVER)],
            database=next(iter(of(MARIADB.agent.name)), None), needs_database=found.needs_database,
            mta=next(iter(of(POSTFIX.agent.name) or general_mta), None),
            sync=f"{listed.group}_config", mirror=drbd.NAME if self.disks.mirrored else "",
            backing=self.disks.named if self.disks.mirrored else {},
            gateway=corosync.gateway(active), contents=listed)

    def _address(self, group: str, found: Survey) -> Primitive:
        """Return the resource of the floating address."""
        link, ip = self._links[0], found.address
        if ip and (trouble := _trouble_with(link, ip)):
            raise errors.Failed(f"{found.title} is configured for {ip}, and {trouble}",
                                remedy="configure it for an address that can move between the "
                                       "machines")
        if ip:
            self._terminal.say(f"{found.title} is configured for {ip}: that is the address for the "
                               "mail clients.")
        ip = ip or self._ask.ask(
            "address", f"address for the mail clients, free, in {link.network}",
            check=lambda text: _trouble_with(link, text) or self._taken(text))
        names = {card.name for card in link.cards}
        return render.address(group, ip, link.network.prefixlen,
                              names.pop() if len(names) == 1 else "")

    def _taken(self, address: str) -> str:
        """Return why an address is not free, "" if no machine answers there."""
        return "a machine answers there, and it must be free" \
            if self._nodes[0].test(f"ping -c 1 -W 1 {shlex.quote(address)}") else ""


def _by_disk(found: Survey) -> list[str]:
    """Return the directories in the order in which several disks get them.

    The databases are first, then the directories of the mail server.
    """
    server = survey.product(found.products[0])
    first = [*found.databases, *(server.directories if server else ())]
    return sorted(found.inventory.directories, key=lambda directory: next(
        (rank for rank, path in enumerate(first) if is_within(path, [directory])), len(first)))


def _trouble_with(link: CommonNetwork, text: str) -> str:
    """Return why an address cannot be that of the mail, "" if it can."""
    try:
        address = ipaddress.IPv4Address(text)
    except ValueError:
        return "that is no IPv4 address"
    if address not in link.network:
        return f"that is not in {link.network}"
    if address in (link.network.network_address, link.network.broadcast_address):
        return f"that is no address of a machine in {link.network}"
    if address in [card.interface.ip for card in link.cards]:
        return "that is the address of a machine itself, and this one moves between them; to " \
            "keep it for the mail clients, give the machine another one first"
    return ""
