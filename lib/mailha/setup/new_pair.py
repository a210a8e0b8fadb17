# SPDX-License-Identifier: GPL-2.0-or-later
"""The phases of a new pair: ask, prepare the standby, test the fencing, format, and migrate."""

from __future__ import annotations

from typing import Sequence

from mailha.common import errors
from mailha.console.questions import Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.operations import move, next_steps, setup, watchdog
from mailha.setup import alert_questions, change_questions, inventory_screen, running_pair
from mailha.setup.change_questions import ChangeQuestions
from mailha.setup.other_node import read_pair
from mailha.setup.site_questions import SiteQuestions
from mailha.setup.watchdog_questions import WatchdogQuestions
from mailha.site import render
from mailha.site.devices import BMC_PASSWORD, PASSWORD
from mailha.site.model import Pair
from mailha.site.node import BACKUP_SUFFIX, SiteNode, authorize_peer, public_key, remove_keys
from mailha.steps import addresses, corosync, node_timeout, runner, watch_timer
from mailha.steps.corosync import CommonNetwork
from mailha.steps.fencing import VerifyFencing
from mailha.steps.state import COMMITTED
from mailha.steps.step import Step
from mailha.steps.watchdog import VerifyWatchdog, require_armed

SELF_RESTART_NOTE = "(this machine, by a hard reset: its services are down until it has booted; " \
    "then run 'mailha setup' again)"


class NewPairSetup:
    """Turns two machines into a pair. Its methods raise errors.MailhaError.

    migrating: the machine that the mail is being moved from; None before the migration begins.
    """

    def __init__(self, machine: Machine, terminal: Terminal, questions: Questions) -> None:
        self._machine = machine
        self._terminal = terminal
        self._questions = questions
        self.migrating: SiteNode | None = None

    def run(self, nodes: Sequence[SiteNode], *, dry_run: bool, debug: bool) -> None:
        """Ask all questions, and run all phases.

        nodes: both machines, with this one first.
        """
        links = self._check_machines(nodes)
        setup_id = public_key(self._machine).split()[1]
        cluster_steps = setup.cluster_steps(nodes, links)
        # The first two steps configure Corosync, which happens only after the last question. If
        # they are done, an earlier run has therefore collected all answers.
        answers = SiteQuestions(self._machine, self._terminal, self._questions, nodes, links,
                                setup_id, reuse=all(step.done() for step in cluster_steps[:2]))
        pair = _ask(answers, nodes, dry_run=dry_run)
        cluster_steps.append(node_timeout.SetNodeTimeout(nodes, answers.node_timeout))
        standby_changes = running_pair.standby_changes(pair, answers.inventory, answers.conflicts)
        preparation = [*watch_timer.settings_steps(pair, answers.watch_answers),
                       *setup.standby_steps(pair, answers.inventory, answers.conflicts),
                       *cluster_steps]
        fencing_tests = setup.fencing_steps(self._machine, pair.site, nodes)
        disk_steps = setup.disk_steps(pair, nodes, setup_id, answers.disks.resource)
        plan = move.MigrationPlan(pair.site, *_migration_addresses(pair, nodes, links), setup_id,
                                  answers.inventory.network)
        if dry_run:
            self._terminal.items(standby_changes)
            runner.show([
                *preparation, *fencing_tests,
                *watchdog.new_pair_steps(self._machine, pair.site, nodes, answers.watchdog),
                *disk_steps, *move.steps(pair, plan)], self._terminal.line)
            self._terminal.say("Nothing was changed. The next run offers these answers as "
                               "defaults.")
            return
        self._prepare(pair, links, standby_changes, preparation)
        for step in fencing_tests:
            self._test_fencing(step, is_local=step.node is nodes[0])
        # The fencing tests have restarted the nodes, so make sure that the cluster is up again.
        runner.run(cluster_steps[2:], self._terminal.line)
        self._configure_watchdog(pair, nodes, answers.watchdog)
        self._confirm_migration(pair, nodes[0], answers)
        for guest, host in (nodes, nodes[::-1]):
            authorize_peer(guest, host)
        try:
            runner.run(disk_steps, self._terminal.line)
        except errors.Failed:
            self._questions.forget(*answers.disk_answers)
            raise
        self.migrating = pair.active
        move.begin(pair.active, plan, debug=debug)
        self.finish(pair.active, nodes)

    def _check_machines(self, nodes: Sequence[SiteNode]) -> Sequence[CommonNetwork]:
        """Check that the machines can form a new cluster, and return their common networks."""
        links = corosync.common_networks(nodes)
        if not links:
            raise errors.Failed(f"{nodes[0].name} and {nodes[1].name} have no common network",
                                remedy="give both machines an address in the same network")
        for node in nodes:
            corosync.require_no_resources(node)
        address6 = self._questions.given("").get("address6", "")
        if address6 not in ("", change_questions.NONE):
            addresses.require_free(nodes, address6)
            addresses.find_network(nodes, address6)
        return links

    def _prepare(self, pair: Pair, links: Sequence[CommonNetwork],
                 standby_changes: list[tuple[str, str]],
                 steps: Sequence[Step]) -> None:
        """Ask for confirmation, then prepare the standby and create the cluster."""
        active, standby = pair.active.name, pair.standby.name
        if standby_changes or not all(step.done() for step in steps
                                      if isinstance(step, corosync.ConfigureCorosync)):
            networks = " and ".join(str(link.network) for link in links[:corosync.MAX_LINKS])
            self._terminal.say(f"The mail service keeps running on {active} while setup prepares "
                               f"{standby}:")
            self._terminal.items([*standby_changes, ("  Cluster", f"Corosync uses {networks}")])
            if not self._questions.agree(
                    "cluster", f"prepare {standby}, and make {active} and {standby} a cluster"):
                raise errors.Failed("the cluster was not created",
                                    remedy="run 'mailha setup' again")
        runner.run(steps, self._terminal.line)

    def _test_fencing(self, step: VerifyFencing, *, is_local: bool) -> None:
        """Ask for confirmation, then restart a node through its fencing device."""
        name = step.node.name
        remark = SELF_RESTART_NOTE if is_local else \
            "(if this machine restarts instead, run 'mailha setup' again)"
        if step.done():
            self._terminal.say(f"{step.place} is the right device for {name}: it has restarted "
                               f"{name}.")
        elif self._questions.agree(f"reset.{name}", f"restart {name} now through its fencing "
                                   f"device ({step.place}), to test the device {remark}"):
            runner.run([step], self._terminal.line)
        else:
            self._terminal.warn(f"{step.place} was never tested: if it is the wrong device, the "
                                f"failover will not work when {name} dies")

    def _configure_watchdog(self, pair: Pair, nodes: Sequence[SiteNode],
                            planned: watchdog.WatchdogConfig) -> None:
        """Test the watchdogs and start sbd, or remove a watchdog that an earlier run has set up."""
        WatchdogQuestions(self._machine, self._terminal, self._questions, nodes, pair.site,
                          is_new=True).reach_witness(planned)
        for step in watchdog.new_pair_steps(self._machine, pair.site, nodes, planned):
            name = step.node.name
            remark = f" {SELF_RESTART_NOTE}" if step.node is nodes[0] else ""
            if isinstance(step, VerifyWatchdog) and not step.done() and not self._questions.agree(
                    f"reset.{name}", f"reset {name} now through its watchdog, to test the watchdog"
                    f"{remark}"):
                raise errors.Failed(f"the watchdog of {name} cannot be used until it is tested",
                                    remedy=f"run 'mailha setup' again when {name} may be reset")
            runner.run([step], self._terminal.line)
        if pair.site.watchdog:
            require_armed(nodes, with_witness=bool(planned.witness))

    def _confirm_migration(self, pair: Pair, here: SiteNode, answers: SiteQuestions) -> None:
        """Show the resources, simulate their faults, and ask the last question."""
        site, say = pair.site, self._terminal.say
        say("The cluster gets these resources, in this order: "
            + ", ".join(resource.name for resource in render.start_order(site)) + ".")
        say(setup.prove(self._machine, here, site))
        answers.disks.confirm()
        devices = " and ".join(volume.device for volume in site.volumes)
        say("This is the last question. If you answer yes:")
        self._terminal.items([
            ("  1", f"{devices} {'is' if len(site.volumes) == 1 else 'are'} formatted, and the "
                    f"data on {site.active} are copied while the site keeps running."),
            ("  2", "Clients are locked out for a few minutes. setup starts the site from the copy "
                    "on each node, and compares the results. After any difference, error or "
                    "Ctrl-C, the single server runs again."),
            ("  3", f"The cluster starts the site on {site.active}, at the address {site.ip}.")])
        if not self._questions.agree("load", f"format {devices}, move the mail of {site.active}, "
                                     "and load the configuration"):
            self._questions.forget(*answers.disk_answers)
            raise errors.Failed("the mail was not moved, and no configuration was loaded",
                                remedy="run 'mailha setup' again to continue")

    def finish(self, original: SiteNode, nodes: Sequence[SiteNode]) -> None:
        """Follow the migration to its end, and print the next steps."""
        self.migrating = original
        move.follow(original, self._terminal.line)
        pair = read_pair(nodes)
        self._terminal.say(f"{pair.site.title} is running in the cluster, on {pair.active.name}. "
                           f"The original directories on {original.name} are kept as "
                           f"*{BACKUP_SUFFIX}; delete them when you trust the cluster.")
        alert_questions.apply_answers(self._terminal, self._questions, pair)
        alert_questions.test_alerts(self._terminal, pair)
        self._terminal.items(next_steps.advice(pair))
        self._questions.forget(inventory_screen.MACHINE)
        original.run(f"rm -f {COMMITTED}")
        if self._questions.given("address6"):
            changes = ChangeQuestions(self._machine, self._terminal, self._questions)
            changes.collect(pair.site, nodes[0], ask=False)
            changes.apply(pair, dry_run=False)
        remove_keys(nodes)


def _ask(answers: SiteQuestions, nodes: Sequence[SiteNode], *, dry_run: bool) -> Pair:
    """Ask the questions. In a dry run, remove the password scripts that they have created."""
    new_files = {node: [path for path in (BMC_PASSWORD, PASSWORD) if not node.exists(path)]
                 for node in nodes}
    try:
        return answers.ask()
    finally:
        if dry_run:
            for node, paths in new_files.items():
                node.run(f"rm -f {' '.join(paths)}")


def _migration_addresses(pair: Pair, nodes: Sequence[SiteNode], links: Sequence[CommonNetwork]
                         ) -> tuple[str, str]:
    """Return the address of the original node, and the address at which it reaches the standby."""
    original, standby = (str(links[0].cards[nodes.index(node)].interface.ip) for node in pair.nodes)
    return original, pair.standby.address or standby
