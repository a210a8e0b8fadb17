# SPDX-License-Identifier: GPL-2.0-or-later
"""The questions of ``mailha setup`` that describe a new pair. Their result is a Site."""

from __future__ import annotations

from typing import Sequence

from mailha.common import errors
from mailha.console.questions import FatalError, Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.node import CommandFailed, Node
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.products.product import Primitive, Volume
from mailha.services import guards
from mailha.services.contents import MAILSERVER, MTA, Contents
from mailha.site.addresses.addresses import FloatingAddress
from mailha.site.docker import engine
from mailha.site.inventory import docker_storage, survey
from mailha.site.inventory.inventory import Inventory
from mailha.site.inventory.survey import SiteSurvey
from mailha.site.model.model import Pair, Site
from mailha.site.render import render
from mailha.steps import (
    cluster,
    configuration,
    corosync,
    docker,
    drbd,
    host_names,
    progress,
    units,
    users,
)
from mailha.steps.corosync import CommonNetwork
from mailha.steps.watchdog_config import WatchdogConfig
from mailha.tasks import preflight
from mailha.tasks.setup import (
    address_questions,
    alert_questions,
    inventory_screen,
    more_addresses,
    move,
    network_questions,
    routed_questions,
    sender_questions,
    system_notes,
    timeout_question,
)
from mailha.tasks.setup.disk_questions import DiskQuestions
from mailha.tasks.setup.fencing_questions import FencingQuestions
from mailha.tasks.setup.steps import node_timeout, postfix, rehearsal
from mailha.tasks.setup.watchdog import with_watchdog
from mailha.tasks.setup.watchdog_questions import WatchdogQuestions

DEFAULT_GROUP = "mail"
"""The name of the resource group if mailha has no agent for the mail server."""

BOOT_TIMEOUT = 300.0
"""How long a machine may take to start its services after the fencing test, in seconds."""


class SiteQuestions:
    """Asks all questions for a new pair. It changes nothing except for a password file.

    nodes: both machines, with this one first.
    links: the networks that they have in common.
    setup_id: distinguishes the mail that this setup puts on a disk from that of an earlier one.
    reuse: True if an earlier run has already completed these questions.

    ask() sets these attributes:
    inventory: the units, data and packages of the machine that runs the mail server now.
    conflicts: the units on the standby that listen on one of the site's ports.
    watch_answers: the alert and test mailbox settings to write; see WatchQuestions.
    watchdog: the chosen watchdog.
    node_timeout: the chosen node timeout, in seconds.
    installed_address: see Product.address.
    """

    def __init__(
        self,
        machine: Machine,
        terminal: Terminal,
        questions: Questions,
        nodes: Sequence[Node],
        links: Sequence[CommonNetwork],
        setup_id: str,
        *,
        reuse: bool,
    ) -> None:
        self._machine = machine
        self._terminal = terminal
        self._questions = questions
        self._nodes = nodes
        self._links = links
        self._reuse = reuse
        self._stays: Sequence[str] = ()
        self.disks = DiskQuestions(terminal, questions, nodes, links, setup_id)
        self.inventory = Inventory()
        self.conflicts: list[str] = []
        self.watch_answers: dict[str, str] = {}
        self.watchdog = WatchdogConfig()
        self.node_timeout = 0
        self.installed_address = ""

    @property
    def disk_answers(self) -> list[str]:
        """The names of the answers about disks."""
        return ["disk", *(f"disk.{node.name}" for node in self._nodes)]

    def ask(self) -> Pair:
        """Return the planned pair. Raises errors.Failed if setup refuses the site."""
        surveys = {node.name: self._survey(node) for node in self._nodes}
        if not any(node_survey.products[0] for node_survey in surveys.values()):
            for node in self._nodes:
                docker.require_no_other_runtime(node)
        active = self._ask_original(surveys)
        standby = next(node for node in self._nodes if node is not active)
        site_survey, contents = self._ask_contents(active, surveys)
        self.inventory, self.installed_address = site_survey.inventory, site_survey.address
        contents = self._add_standby_extras(contents, standby, surveys[standby.name].inventory)
        omitted = list(contents.machine)
        if site_survey.title == engine.TITLE:
            omitted += active.call(docker_storage.container_mounts)
        volumes = self._questions.retry(
            lambda: self.disks.choose(
                active,
                contents.group,
                _sort_for_disks(site_survey),
                omitted,
                reuse=self._reuse,
            ),
            *self.disk_answers,
        )
        address = address_questions.ask(
            self._terminal,
            self._questions,
            (active, standby),
            self._links[0],
            contents.group,
            site_survey,
        )
        sources = {}
        for volume in volumes:
            for directory in volume.directories:
                sources[directory] = volume.place + directory
        contents = survey.contents(site_survey, contents._replace(address=address.ip), sources)
        pair = Pair(
            self._build_site(active, site_survey, contents, address, volumes), active, standby
        )
        pair.site.address_command = routed_questions.ask(
            self._questions, pair, self._links[0], reuse=self._reuse
        )
        pair = more_addresses.add(self._questions, pair)
        self._show_notes(pair)
        self._require_movable(pair, site_survey)
        network_questions.ask(self._terminal, self._questions, pair, reuse=self._reuse)
        if not self._reuse:
            sender_questions.ask_for_new_pair(
                self._terminal, self._questions, pair, address_questions.address6(self._questions)
            )
        self._ask_alerts(pair)
        fencing = FencingQuestions(self._machine, self._terminal, self._questions, self._nodes)
        pair.site.fencing = fencing.choose()
        if fencing.wants_watchdog:
            self.watchdog = self._ask_watchdog(pair.site)
            pair = pair._replace(site=with_watchdog(pair.site, self.watchdog))
        self.node_timeout = timeout_question.choose(
            self._questions, node_timeout.default(self._nodes)
        )
        cluster.require_agents(
            self._nodes, render.new_pair(pair.site, old=cluster.is_old_pacemaker(active)).agents()
        )
        return pair

    def _show_notes(self, pair: Pair) -> None:
        """Show the limits of the protection, and the files and names that each machine keeps."""
        inventory_screen.show_notes(self._terminal, pair)
        inventory_screen.show_own_files(
            self._terminal, configuration.exclude_node_specific_files(pair)
        )
        for sentence in (*configuration.describe_own_files(pair), *host_names.describe(pair)):
            self._terminal.say(sentence)
        system_notes.show(self._terminal, pair)

    def _require_movable(self, pair: Pair, site_survey: SiteSurvey) -> None:
        """Raise errors.Failed if the migration or a failover could not work."""
        ip6 = address_questions.address6(self._questions)
        docker.require_movable(pair.active, pair.site.contents._replace(address6=ip6))
        preflight.require_no_fixed_address(pair, site_survey.inventory)
        users.require_within_limit(pair.active, pair.standby)
        preflight.require_network_mounts(pair, site_survey.inventory, self._stays)
        if POSTFIX.agent.name in site_survey.products:
            postfix.require_movable_queue(pair)
        for number, node in enumerate(self._nodes):
            peer_address = self._links[0].cards[1 - number].interface.ip
            rehearsal.require_lockout(node, self._nodes[1 - number], str(peer_address))

    def _ask_alerts(self, pair: Pair) -> None:
        watch = alert_questions.WatchQuestions(self._terminal, self._questions, pair)
        is_docker = engine.is_mail_server(pair.site.contents)
        watch.ask(needs_mailbox=is_docker)
        if is_docker and not watch.settings.test_mailbox:
            raise FatalError(
                "a mail server in Docker needs a test mailbox, because its users are unknown",
                remedy="create one, and run 'mailha setup' again; in an answers file, write "
                "'test-mailbox' and 'test-password'",
            )
        alert_questions.warn_of_undeliverable_alerts(
            self._terminal, self._questions, pair.active, watch.settings
        )
        pair.site.recipient, self.watch_answers = watch.recipient, watch.answers

    def _survey(self, node: Node) -> SiteSurvey:
        # A fencing test may just have restarted the machine. Wait until its services are up, so
        # that the survey finds them. A failed unit or a slow boot is no reason to stop.
        with progress.reported(self._terminal.line, lambda: f"{node.name} is booting"):
            node.attempt(
                ["timeout", f"{BOOT_TIMEOUT:.0f}", "systemctl", "is-system-running", "--wait"],
                timeout=BOOT_TIMEOUT + 30,
            )
            units.resume(node)
        with progress.reported(self._terminal.line, lambda: f"taking the inventory of {node.name}"):
            return survey.survey_node(node)

    def _ask_watchdog(self, site: Site) -> WatchdogConfig:
        try:
            return WatchdogQuestions(
                self._machine, self._terminal, self._questions, self._nodes, site, is_new=True
            ).choose()
        except errors.Failed:
            self._questions.forget("fencing")  # the next run may choose a device instead
            raise

    def _ask_original(self, surveys: dict[str, SiteSurvey]) -> Node:
        """Return the machine that currently runs the mail server. Ask if both machines run one."""
        candidates = {node.name: node for node in self._nodes if surveys[node.name].title}
        if not candidates:
            raise FatalError(
                "neither machine runs a mail server: nothing is listening for IMAP or POP3",
                remedy="start the mail server, and run 'mailha setup' again",
            )
        if len(candidates) > 1:
            candidates = {
                name: node
                for name, node in candidates.items()
                if not _is_prepared(node, surveys[name])
            } or candidates
        default = next(iter(candidates))
        if len(candidates) > 1 and not (self._reuse and self._questions.known("mail")):
            default = self._compare_servers(surveys)
        elif len(candidates) == 1 and not self._questions.is_unattended:
            return candidates[default]

        def validate(name: str) -> str:
            if name not in surveys:
                return "that is not one of the two machines"
            return "" if name in candidates else "that machine runs no mail server"

        question = "machine that holds the mail now"
        answer = self._questions.ask("mail", question, default, validate, reuse=self._reuse)
        return candidates[answer]

    def _compare_servers(self, surveys: dict[str, SiteSurvey]) -> str:
        """Show the mail servers of both machines. Return the one that probably holds the mail."""
        ranks, items = {}, []
        for node in self._nodes:
            inventory = surveys[node.name].inventory
            messages, files = node.call(
                survey.count_files,
                timeout=survey.INVENTORY_TIMEOUT,
                directories=inventory.directories,
            )
            is_listening = any(unit.ports for unit in inventory.units)
            ranks[node.name] = (messages, is_listening, files)
            count = f"a quick count found {messages or 'no'} messages among {files} files"
            items.append((f"  {node.name}", f"{surveys[node.name].title}; {count}"))
        if not self._questions.is_unattended:
            self._terminal.say(
                "Both machines have a mail server. The cluster will serve the mail of one of them. "
                "Mail on the other machine is neither merged nor deleted."
            )
            self._terminal.items(items)
        return max(ranks, key=lambda name: ranks[name])

    def _ask_contents(
        self, active: Node, surveys: dict[str, SiteSurvey]
    ) -> tuple[SiteSurvey, Contents]:
        """Show what moves, and ask what stays.

        Return a new survey that respects the answers, and Contents that do not list any units yet.
        """
        first_survey = surveys[active.name]
        server = first_survey.products[0]
        contents = Contents(
            server or DEFAULT_GROUP, server, nodes=sorted(node.name for node in self._nodes)
        )
        # Ask again after a failed migration, because a different answer may help.
        reuse = self._reuse and not active.exists(move.CAUSE)
        if not reuse or self._questions.is_unattended:
            inventory_screen.show(
                self._terminal,
                active,
                first_survey.inventory,
                survey.contents(first_survey, contents, {}),
            )
            inventory_screen.show_stopped(self._terminal, active, surveys)
        answers = inventory_screen.ask(self._questions, active, first_survey.inventory, reuse=reuse)
        self._stays = answers.stays
        try:
            with progress.reported(self._terminal.line, lambda: "checking the site"):
                site_survey = survey.survey_node(active, strict=True, **answers._asdict())
        except CommandFailed as error:
            raise FatalError(str(error)) from None
        product = survey.product(server)
        if not any(
            product.runs_unit(unit.name) if product else unit.ports & survey.MAILBOX_PORTS
            for unit in site_survey.inventory.units
        ):
            self._questions.forget(inventory_screen.MACHINE)
            raise FatalError(
                f"{site_survey.title} must move, because it is the mail server",
                remedy="run 'mailha setup' again",
            )
        inventory_screen.confirm_limits(
            self._terminal, self._questions, active, site_survey.inventory
        )
        staying = sorted({*answers.stays, *site_survey.inventory.kept})
        return site_survey, contents._replace(machine=staying, both=answers.both)

    def _add_standby_extras(
        self, contents: Contents, standby: Node, standby_inventory: Inventory
    ) -> Contents:
        """Return the contents, with a note of the units and paths that only the standby has.

        They stay on the standby. Its units that use one of the site's ports cannot, and are saved
        in self.conflicts.
        """
        site = self.inventory
        extra = survey.standby_only_units(site, standby_inventory)
        self.conflicts = survey.conflicts(site, standby_inventory)
        paths = [
            path
            for path in standby_inventory.directories
            if path != "/home"
            and not is_within(path, [*site.directories, *survey.POSTFIX_DIRECTORIES])
        ]
        return contents._replace(local={standby.name: [*(unit.name for unit in extra), *paths]})

    def _build_site(
        self,
        active: Node,
        site_survey: SiteSurvey,
        contents: Contents,
        address: FloatingAddress,
        volumes: list[Volume],
    ) -> Site:
        """Return the site, without fencing and alerts."""

        def resources_of(agent: str) -> list[Primitive]:
            if agent and agent in site_survey.products:
                return survey.resources(active, agent, volumes, site_survey)
            return []

        generic_mta = [render.part(contents, MTA)] if contents.of_part(MTA) else []
        return Site(
            site_survey.title,
            list(contents.nodes),
            active.name,
            (address,),
            volumes,
            resources_of(contents.server) or [render.part(contents, MAILSERVER)],
            database=next(iter(resources_of(MARIADB.agent.name)), None),
            needs_database=site_survey.needs_database,
            mta=next(iter(resources_of(POSTFIX.agent.name) or generic_mta), None),
            sync=f"{contents.group}_config",
            mirror=drbd.NAME if self.disks.mirrored else "",
            backing=self.disks.named if self.disks.mirrored else {},
            gateway=corosync.gateway(active),
            contents=contents,
        )


def _is_prepared(node: Node, node_survey: SiteSurvey) -> bool:
    """Return True if setup has made a machine the standby, where guards keep the server stopped."""
    server = survey.product(node_survey.products[0])
    server_units = [
        unit for unit in node_survey.inventory.units if server and server.runs_unit(unit.name)
    ]
    return not any(unit.ports for unit in server_units) and any(
        node.exists(guards.path_of(unit.name)) for unit in server_units
    )


def _sort_for_disks(site_survey: SiteSurvey) -> list[str]:
    """Return the directories in the order in which they are assigned to several disks.

    The databases come first, then the directories of the mail server.
    """
    server = survey.product(site_survey.products[0])
    first = [*site_survey.databases, *(server.directories if server else ())]

    def rank(directory: str) -> int:
        for position, path in enumerate(first):
            if is_within(path, [directory]):
                return position
        return len(first)

    return sorted(site_survey.inventory.directories, key=rank)
