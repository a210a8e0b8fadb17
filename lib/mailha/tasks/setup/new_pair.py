# SPDX-License-Identifier: GPL-2.0-or-later
"""Create a pair: ask, prepare the standby, test the fencing, format, and migrate."""

from __future__ import annotations

import contextlib
from typing import Sequence

from mailha.cluster import drbd_rules
from mailha.common import errors
from mailha.console.questions import Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.pair.keys import authorize_peer, public_key, remove_keys
from mailha.pair.node import Node
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.site.hardware.devices import BMC_PASSWORD, PASSWORD
from mailha.site.model.model import Pair
from mailha.site.render import render
from mailha.steps import corosync, progress, runner, watch_timer
from mailha.steps.corosync import CommonNetwork
from mailha.steps.fencing import VerifyFencing
from mailha.steps.standby import standby_changes, standby_steps
from mailha.steps.state import COMMITTED
from mailha.steps.watchdog import VerifyWatchdog
from mailha.steps.watchdog_config import WatchdogConfig
from mailha.tasks.setup import (
    address_questions,
    alert_questions,
    final_tests,
    inventory_screen,
    move,
    network_questions,
    next_steps,
    plan,
    watchdog,
)
from mailha.tasks.setup.address_questions import ADDRESS6
from mailha.tasks.setup.change_questions import MORE, ChangeQuestions
from mailha.tasks.setup.consent import Consent
from mailha.tasks.setup.keeping import KEPT, Keeping
from mailha.tasks.setup.migration_plan import MigrationPlan
from mailha.tasks.setup.other_node import read_pair
from mailha.tasks.setup.phase import Phase
from mailha.tasks.setup.site_questions import SiteQuestions
from mailha.tasks.setup.steps import data, kept, node_timeout
from mailha.tasks.setup.steps.sbd import require_armed
from mailha.tasks.setup.watchdog_questions import WatchdogQuestions

SELF_RESTART_NOTE = (
    "(this machine, by a hard reset: its services are down until it has booted; "
    "then run 'mailha setup' again)"
)

DRBD_WAIT_NOTE = (
    "If the standby dies and cannot be fenced, for example together with its BMC or its host, DRBD "
    f"suspends all writes for {drbd_rules.FENCING_TIMEOUT:.0f} s, and no mail is accepted. "
    "A watchdog shortens that wait: see /usr/share/doc/mailha/docs/watchdog.md."
)


class NewPairSetup:
    """Turns two machines into a pair. Its methods raise errors.MailhaError.

    migrating: the machine that the mail is being moved from; None before the migration begins.
    """

    def __init__(self, machine: Machine, terminal: Terminal, questions: Questions) -> None:
        self._machine = machine
        self._terminal = terminal
        self._questions = questions
        self._consent = Consent(machine, questions)
        self.migrating: Node | None = None

    def run(self, nodes: Sequence[Node], phase: Phase, *, dry_run: bool, debug: bool) -> None:
        """Ask all questions, and carry out the plan.

        nodes: both machines, with this one first.
        """
        with contextlib.nullcontext() if dry_run else self._consent.resumed():
            self._begin(nodes, phase, dry_run=dry_run, debug=debug)
        if self.migrating:
            self.finish(self.migrating, nodes)

    def _begin(self, nodes: Sequence[Node], phase: Phase, *, dry_run: bool, debug: bool) -> None:
        """Do everything up to the start of the migration."""
        links = self._check_machines(nodes)
        setup_id = public_key(self._machine).split()[1]
        cluster_steps = plan.cluster_steps(nodes, links)
        answers = SiteQuestions(
            self._machine,
            self._terminal,
            self._questions,
            nodes,
            links,
            setup_id,
            reuse=phase is Phase.PREPARING,
        )
        pair = _ask(answers, nodes, dry_run=dry_run)
        keeping = Keeping(self._terminal, self._questions, pair)
        cluster_steps.append(node_timeout.SetNodeTimeout(nodes, answers.node_timeout))
        with progress.reported(self._terminal.line, lambda: "comparing the users and packages"):
            changes = standby_changes(pair, answers.inventory, answers.conflicts)
        settings = watch_timer.settings_steps(pair, answers.watch_answers)
        preparation = [*standby_steps(pair, answers.inventory, answers.conflicts), *cluster_steps]
        fencing_tests = plan.fencing_steps(self._machine, pair.site, nodes)
        disk_steps = plan.disk_steps(pair, nodes, setup_id, answers.disks.resource)
        migration = MigrationPlan(
            pair.site,
            *_migration_addresses(pair, nodes, links),
            setup_id,
            answers.inventory.network,
            network_questions.may_close(self._questions),
            keeps_addresses=bool(keeping.ips),
        )
        if pair.site.ip in keeping.ips:
            migration.own = pair.site.ip  # the services may listen on no other address
        if dry_run:
            keeping.describe()
            self._terminal.items(changes)
            runner.show(
                [
                    *settings,
                    *keeping.steps(),
                    *preparation,
                    *fencing_tests,
                    *watchdog.new_pair_steps(self._machine, pair.site, nodes, answers.watchdog),
                    *disk_steps,
                    *move.steps(pair, migration),
                ],
                self._terminal.line,
            )
            self._terminal.say(_describe_lockout(pair))
            self._terminal.say("Nothing was changed.")
            return
        if changes or phase is not Phase.PREPARING:
            changes.append(("  Cluster", _describe_cluster(links, answers.node_timeout)))
        keeping.describe()
        self._confirm_plan(pair, nodes, answers, changes, fencing_tests)
        if not self._questions.is_unattended:
            self._check_again(pair, nodes, answers)
        # The settings hold the typed secrets, for which a postponed run does not ask again.
        runner.run(settings, self._terminal.line)
        keeping.prepare()
        runner.run(preparation, self._terminal.line)
        for step in fencing_tests:
            self._test_fencing(step, is_local=step.node is nodes[0])
        # The fencing tests have restarted the nodes, so make sure that the cluster is up again.
        runner.run(cluster_steps[2:], self._terminal.line)
        self._configure_watchdog(pair, nodes, answers.watchdog)
        keeping.require_boot_test(exempt=answers.installed_address)
        self._confirm_migration(pair, nodes[0], answers)
        for guest, host in (nodes, nodes[::-1]):
            authorize_peer(guest, host)
        try:
            runner.run(disk_steps, self._terminal.line)
        except errors.Failed:
            self._questions.forget(*answers.disk_answers)
            raise
        self.migrating = pair.active
        move.begin(pair.active, migration, debug=debug)

    def _check_machines(self, nodes: Sequence[Node]) -> Sequence[CommonNetwork]:
        """Check that the machines can form a new cluster, and return their common networks."""
        data.require_no_undone_pair(nodes)
        links = corosync.common_networks(nodes)
        if not links:
            raise errors.Failed(
                f"{nodes[0].name} and {nodes[1].name} have no common network",
                remedy="give both machines an address in the same network, or private addresses "
                "with a route between them",
            )
        for node in nodes:
            corosync.require_no_resources(node)
        ip6 = self._questions.given("").get(ADDRESS6, "")
        # A present address is validated as soon as it is known which machine has the mail.
        if ip6 and not any(canonical(ip6) in kept.present(node) for node in nodes):
            address_questions.validate_ipv6(nodes, ip6)
        return links

    def _check_again(self, pair: Pair, nodes: Sequence[Node], answers: SiteQuestions) -> None:
        """Repeat the checks after the prompt. Those of the disks run again before the migration."""
        self._check_machines(nodes)
        ip = pair.site.ip
        if not answers.installed_address and (
            problem := address_questions.validate_unused(pair.nodes, ip)
        ):
            raise errors.Failed(f"{ip}: {problem}", remedy="run 'mailha setup' again")

    def _confirm_plan(
        self,
        pair: Pair,
        nodes: Sequence[Node],
        answers: SiteQuestions,
        changes: Sequence[tuple[str, str]],
        fencing_tests: Sequence[VerifyFencing],
    ) -> None:
        """Show all that is left to do, and ask once. Raises errors.Failed if it is declined."""
        site, active, standby = pair.site, pair.active.name, pair.standby.name
        ip6 = address_questions.address6(self._questions)
        subject = repr(
            (
                active,
                standby,
                site.ip,
                ip6,
                *site.contents.more_addresses,
                answers.disks.named,
                answers.watchdog.kind,
                [step.place for step in fencing_tests],
            )
        )
        if self._consent.is_given(subject) and (not changes or self._consent.was_postponed):
            self._terminal.say("Setup continues with the plan that you have confirmed.")
            return
        restarts = [
            f"{step.node.name} through its fencing device ({step.place})"
            for step in fencing_tests
            if not step.done() and not self._is_reset_declined(step.node.name)
        ]
        if site.watchdog:
            restarts += [
                f"{node.name} through its watchdog"
                for node in reversed(nodes)
                if not VerifyWatchdog(node, lambda _: None).done()
            ]
        if changes:
            self._terminal.say(
                f"The mail service keeps running on {active} while setup prepares {standby}:"
            )
            self._terminal.items(changes)
        self._terminal.say("Then:" if changes else "This is left to do:")
        self._terminal.items(_describe_plan(pair, nodes[0], restarts, ip6))
        if site.mirror and not site.watchdog:
            self._terminal.say(DRBD_WAIT_NOTE)
        # If only the migration is left, _confirm_migration() asks the one question.
        if changes or restarts:
            try:
                self._consent.ask(f"carry out this plan, which formats {_disks(pair)}")
            except errors.Failed:
                self._questions.forget(*answers.disk_answers)
                raise
        if changes and not self._consent.covers(
            "cluster", f"prepare {standby}, and make {active} and {standby} a cluster"
        ):
            raise errors.Failed("the cluster was not created", remedy="run 'mailha setup' again")

    def _is_reset_declined(self, name: str) -> bool:
        return self._questions.is_unattended and not self._questions.agree(f"reset.{name}", "")

    def _test_fencing(self, step: VerifyFencing, *, is_local: bool) -> None:
        """Ask for confirmation, then restart a node through its fencing device."""
        name = step.node.name
        remark = (
            SELF_RESTART_NOTE
            if is_local
            else "(if this machine restarts instead, run 'mailha setup' again)"
        )
        if step.done():
            self._terminal.say(
                f"{step.place} is the right device for {name}: it has restarted {name}."
            )
        elif self._may_reset(
            name,
            f"restart {name} now through its fencing device "
            f"({step.place}), to test the device {remark}",
            is_local=is_local,
        ):
            runner.run([step], self._terminal.line)
        else:
            self._terminal.warn(
                f"{step.place} was never tested: if it is the wrong device, the "
                f"failover will not work when {name} dies"
            )

    def _may_reset(self, name: str, question: str, *, is_local: bool) -> bool:
        """Return True if a machine may be reset now. Announce the reset of this machine."""
        is_allowed = self._consent.covers(f"reset.{name}", question)
        if is_allowed and is_local:
            self._terminal.say(
                "This machine is reset now, which ends this session. When it has "
                "booted, run 'mailha setup' again."
            )
        return is_allowed

    def _configure_watchdog(
        self, pair: Pair, nodes: Sequence[Node], planned: WatchdogConfig
    ) -> None:
        """Test the watchdogs and start sbd, or remove a watchdog that an earlier run has set up."""
        WatchdogQuestions(
            self._machine, self._terminal, self._questions, nodes, pair.site, is_new=True
        ).reach_witness(planned)
        for step in watchdog.new_pair_steps(self._machine, pair.site, nodes, planned):
            if isinstance(step, VerifyWatchdog) and not step.done():
                self._confirm_watchdog_test(step.node.name, is_local=step.node is nodes[0])
            runner.run([step], self._terminal.line)
        if pair.site.watchdog:
            require_armed(nodes, with_witness=bool(planned.witness))

    def _confirm_watchdog_test(self, name: str, *, is_local: bool) -> None:
        """Raise errors.Failed unless the watchdog may reset a machine now."""
        question = f"reset {name} now through its watchdog, to test the watchdog"
        if is_local:
            question += f" {SELF_RESTART_NOTE}"
        if not self._may_reset(name, question, is_local=is_local):
            raise errors.Failed(
                f"the watchdog of {name} cannot be used until it is tested",
                remedy=f"run 'mailha setup' again when {name} may be reset",
            )

    def _confirm_migration(self, pair: Pair, here: Node, answers: SiteQuestions) -> None:
        """Show the resources, simulate their faults, and make sure that the disks may be erased."""
        site, say = pair.site, self._terminal.say
        say(
            "The cluster gets these resources, in this order: "
            + ", ".join(resource.name for resource in render.start_order(site))
            + "."
        )
        with progress.reported(self._terminal.line, lambda: "simulating faults"):
            say(plan.prove(self._machine, here, site))
        answers.disks.confirm()
        if not self._consent.covers(
            "load",
            f"format {_disks(pair)}, move the mail from the "
            f"machine '{site.active}', and load the configuration",
        ):
            self._questions.forget(*answers.disk_answers)
            raise errors.Failed(
                "the mail was not moved, and no configuration was loaded",
                remedy="run 'mailha setup' again to continue",
            )

    def finish(self, original: Node, nodes: Sequence[Node]) -> None:
        """Follow the migration to its end, and print the next steps."""
        self.migrating = original
        move.follow(original, self._terminal.relay)
        pair = read_pair(nodes)
        self._terminal.say(
            f"{pair.site.title} is running in the cluster, on {pair.active.name}. "
            f"The original directories on {original.name} are kept as "
            f"*{BACKUP_SUFFIX}; delete them when you trust the cluster."
        )
        alert_questions.apply_answers(self._terminal, self._questions, pair)
        alert_questions.test_alerts(self._terminal, pair)
        final_tests.run(self._terminal, pair)
        ip6 = address_questions.address6(self._questions)
        kept_ips = self._questions.known(KEPT).split()
        self._terminal.items(
            [
                *next_steps.advice(pair, is_kept=pair.site.ip in kept_ips),
                *address_questions.advice(pair, ip6, kept_ips),
                *alert_questions.advice(pair),
            ]
        )
        self._questions.forget(inventory_screen.MACHINE, ADDRESS6, MORE, KEPT)
        original.remove(COMMITTED)
        if ip6 and canonical(ip6) not in kept_ips:
            # The plan has included this change, so it runs as if from an answers file.
            changes = ChangeQuestions(
                self._machine,
                self._terminal,
                Questions(self._machine, {**self._questions.given(""), ADDRESS6: ip6}),
            )
            changes.collect(pair.site, nodes[0], ask=False)
            changes.apply(pair, dry_run=False)
        remove_keys(nodes)


def _disks(pair: Pair) -> str:
    """Return the names of the disks that setup formats."""
    backing = [f"{' '.join(disks)} on {node}" for node, disks in pair.site.backing.items()]
    return " and ".join(backing or [volume.device for volume in pair.site.volumes])


def _describe_cluster(links: Sequence[CommonNetwork], seconds: int) -> str:
    networks = " and ".join(str(link) for link in links[: corosync.MAX_LINKS])
    return (
        f"Corosync uses {networks}. The node timeout is {seconds} s: a node that is silent for so "
        "long is fenced. 'mailha setup --change' changes it later."
    )


def _describe_lockout(pair: Pair) -> str:
    return data.describe_lockout(pair.active, list(pair.site.contents.mounts))


def _describe_plan(
    pair: Pair, here: Node, restarts: Sequence[str], ip6: str
) -> list[tuple[str, str]]:
    """Return the numbered parts of the plan that follow the preparation of the standby."""
    site, parts = pair.site, []
    if restarts:
        parts.append(
            f"To test the fencing, setup resets {', then '.join(restarts)}. The mail is "
            f"down while {site.active} boots. After a reset of this machine "
            f"({here.name}), run 'mailha setup' again: it continues at once."
        )
    parts += [
        f"Setup formats {_disks(pair)}, and copies the data of the machine '{site.active}' while "
        "the site keeps running.",
        f"{_describe_lockout(pair)} Setup starts the site from the copy on each "
        "node, and compares the results. After any difference, error or Ctrl-C, the single server "
        "runs again.",
        f"The cluster starts the site on {site.active}, at "
        f"{' and '.join(filter(None, (site.ip, ip6, *site.contents.more_addresses)))}.",
    ]
    return [(f"  {number}", part) for number, part in enumerate(parts, 1)]


def _ask(answers: SiteQuestions, nodes: Sequence[Node], *, dry_run: bool) -> Pair:
    """Ask the questions. In a dry run, restore the password scripts that they write."""
    with contextlib.ExitStack() as restore:
        for node in nodes if dry_run else ():
            for script in (BMC_PASSWORD, PASSWORD):
                for path in (script, script + BACKUP_SUFFIX):
                    if node.exists(path):
                        node.run(["cp", "-a", "--", path, f"{path}.dry-run"])
                        restore.callback(node.run, ["mv", "--", f"{path}.dry-run", path])
                    else:
                        restore.callback(node.remove, path)
        pair = answers.ask()
    return pair


def _migration_addresses(
    pair: Pair, nodes: Sequence[Node], links: Sequence[CommonNetwork]
) -> tuple[str, str]:
    """Return the address of the original node, and the address at which it reaches the standby."""
    original, standby = (str(links[0].cards[nodes.index(node)].interface.ip) for node in pair.nodes)
    return original, pair.standby.address or standby
