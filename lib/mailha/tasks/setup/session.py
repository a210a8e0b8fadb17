# SPDX-License-Identifier: GPL-2.0-or-later
"""One run of ``mailha setup``: decide whether to create, resume, update or undo a pair.

Each step first checks whether it is already done. A run that was interrupted, for example by a
restart of this machine, can therefore simply be repeated.
"""

from __future__ import annotations

import argparse
import os
import signal
from typing import Sequence

from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.console.questions import Questions, load
from mailha.console.terminal import Terminal
from mailha.findings import catalog
from mailha.node.machine import Machine
from mailha.pair.cluster import Cluster
from mailha.pair.keys import public_key, remove_keys
from mailha.pair.node import Node, local
from mailha.pair.paths import DIRECTORY
from mailha.peering import peers
from mailha.site.model import model
from mailha.steps import corosync
from mailha.steps.interruptions import SIGNALS
from mailha.steps.step import Step
from mailha.tasks import preflight, task, unfinished, unit
from mailha.tasks.extension import moves_whole_site
from mailha.tasks.setup import (
    alert_questions,
    answers_file,
    change,
    change_questions,
    comparison,
    dissolve,
    lock,
    move,
    network_questions,
    running_pair,
    undo_pair,
)
from mailha.tasks.setup.consent import AGREED
from mailha.tasks.setup.new_pair import NewPairSetup
from mailha.tasks.setup.other_node import OtherNodeLogin, peer_address, read_pair
from mailha.tasks.setup.phase import Phase, migrating_nodes, read_phase
from mailha.tasks.setup.running_pair import Work
from mailha.tasks.setup.steps import kept
from mailha.tasks.setup.undo import undo


class HungUp(KeyboardInterrupt):
    """The terminal was closed. Unlike Ctrl-C, this does not cancel the migration."""


def _hang_up(*_: object) -> None:
    raise HungUp


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Validate the options, run setup, and handle interruptions. Raises errors.MailhaError."""
    questions = Questions(
        machine, load(options.answers) if options.answers else None, ["load"] if options.yes else []
    )
    questions.is_dry_run = options.dry_run
    answers_file.validate(questions)
    # Leave the working directory: if it is on a mount that moves, such as /home, this process would
    # be killed when that is unmounted.
    os.chdir("/")
    setup = Setup(machine, terminal, questions, dry_run=options.dry_run, debug=options.debug)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGHUP, _hang_up)
    with lock.held(machine):
        try:
            with setup.login.logins:
                if options.undo:
                    setup.undo(options)
                else:
                    setup.run(ask_changes=options.change)
        except KeyboardInterrupt as error:
            # A second Ctrl-C must not interrupt the rollback.
            for number in SIGNALS:
                signal.signal(number, lambda *_: None)
            raise KeyboardInterrupt(
                *error.args, setup.handle_interruption(cancel=not isinstance(error, HungUp))
            ) from None


def unit_steps(machine: Machine, *, undo: bool) -> list[Step]:
    """Return the steps of the saved change or undo, for mailha-task.service to run."""
    address = Questions(machine, None).known("other") or peer_address(machine)
    here, other = local(machine), Node(machine, address, address)
    other.name = other.run(["hostname", "-s"])
    if undo and (undo_plan := dissolve.read(machine)):
        return dissolve.steps([here, other], undo_plan)
    planned = change.read(machine) or change.PairChange()
    if planned.watchdog:
        unit.wait_for_predecessor(other)
    return [
        *change.steps(machine, read_pair([here, other]), planned),
        change.FinishChange(here, other, planned),
    ]


class Setup:
    """One run of setup."""

    def __init__(
        self,
        machine: Machine,
        terminal: Terminal,
        questions: Questions,
        *,
        dry_run: bool = False,
        debug: bool = False,
    ) -> None:
        self._machine = machine
        self._terminal = terminal
        self._say = terminal.say
        self._questions = questions
        self._dry_run = dry_run
        self._debug = debug
        self._here = local(machine)
        self._is_undoing = False
        self._recipient_step: Step | None = None
        self._changes = change_questions.ChangeQuestions(machine, terminal, questions)
        self._new_pair = NewPairSetup(machine, terminal, questions)
        self.login = OtherNodeLogin(machine, terminal, questions)

    def run(self, *, ask_changes: bool = False) -> None:
        """Create a pair, resume its setup, or update it. Raises errors.MailhaError."""
        phase = read_phase(self._machine)
        if phase is Phase.UNDOING:
            raise errors.Failed(
                "an earlier 'mailha setup --undo' is not finished",
                remedy="run 'mailha setup --undo' again",
            )
        if phase.is_pair:
            self._run_in_pair(phase, ask_changes)
        elif ask_changes:
            raise errors.Failed(
                "this machine is not in a running pair, so there is nothing to change",
                remedy="'mailha status' shows why; 'mailha setup' creates a pair",
            )
        else:
            self._create_pair()

    def _create_pair(self) -> None:
        """Begin or resume the first setup."""
        has_cluster = corosync.HEADER in self._machine.files.text(corosync.FILE)
        is_confirmed = has_cluster or bool(self._questions.known(AGREED))
        nodes = self._both_nodes(self.login.ask(again=not is_confirmed))
        phase = read_phase(self._machine, nodes)
        if phase is Phase.MIGRATING:
            self._follow_migration(nodes)
        else:
            with lock.guest_on(self._machine, nodes[1]):
                self._new_pair.run(nodes, phase, dry_run=self._dry_run, debug=self._debug)

    def _both_nodes(self, other: Node) -> list[Node]:
        """Return both machines, with this one first. Raises errors.Failed if one lacks a tool."""
        nodes = [self._here, other]
        self._questions.require_known(answers_file.QUESTIONS, [node.name for node in nodes])
        preflight.require_tools(nodes)
        preflight.require_not_isolated(nodes)
        return nodes

    def _follow_migration(self, nodes: Sequence[Node]) -> None:
        migrating = migrating_nodes(nodes)
        if not migrating:
            raise errors.Failed("the migration was rolled back", remedy="run 'mailha setup' again")
        if self._dry_run:
            self._say(
                f"The site of {migrating[0].name} is being migrated; 'mailha setup' shows "
                "the progress."
            )
        else:
            self._new_pair.finish(migrating[0], nodes)

    def handle_interruption(self, *, cancel: bool) -> str:
        """Handle Ctrl-C or a hangup, and return a message that describes the resulting state.

        cancel: roll back a migration, if that is still possible.
        """
        migrating_node = self._new_pair.migrating
        if self._is_undoing:
            return "The finished steps are kept; run 'mailha setup --undo' to continue."
        if migrating_node is None and read_phase(self._machine).is_pair:
            return "The finished steps are kept; run 'mailha setup' to continue."
        if migrating_node is None:
            return "The mail server is running as before; run 'mailha setup' to continue."
        if not cancel:
            return f"The migration continues on {migrating_node.name}."
        self._say(
            "Please wait: the migration is being rolled back, unless it is already committed."
        )
        try:
            return move.cancel(migrating_node)
        except errors.Failed as error:
            return (
                f"Cannot read the state of the migration ({error.reason}); 'mailha setup' shows it."
            )

    # Undo

    def undo(self, options: argparse.Namespace) -> None:
        """Go back to one machine. Raises errors.MailhaError."""
        phase = read_phase(self._machine)
        if phase.is_pair or phase is Phase.UNDOING:
            self._undo_finished_setup(options)
        elif phase is Phase.NEW:
            raise errors.Failed(
                "this machine is not in a running pair, and no setup is in progress",
                remedy="if Pacemaker is stopped here, run 'systemctl start corosync pacemaker'",
            )
        elif self._dry_run:
            self._say(
                "--undo would remove the cluster, the mirrored disks, the fencing password "
                "and the new alert settings, unless the mail has moved. Nothing was changed."
            )
        else:
            self._undo_unfinished_setup()

    def _undo_finished_setup(self, options: argparse.Namespace) -> None:
        """Make the active node of a finished pair run the site alone."""
        record = dissolve.read(self._machine)
        if not record:
            dissolve.require_possible(Cluster(self._here).configuration())
        nodes = [self._here, self.login.peer(record.nodes if record else ())]
        preflight.require_tools(nodes)
        if any(move.is_in_progress(node) or node.exists(change.RECORD) for node in nodes):
            raise errors.Failed(
                "a setup of this pair is not finished", remedy="run 'mailha setup' first"
            )
        self._is_undoing = True
        undo_pair.run(
            self._machine, self._terminal, options, nodes, None if record else read_pair(nodes)
        )

    def _undo_unfinished_setup(self) -> None:
        """Undo a setup that has not yet migrated the site."""
        other = self.login.ask()
        undo([self._here, other])
        for remark in filter(None, map(kept.undo, (self._here, other))):
            self._say(remark)
        remove_keys([self._here, other])
        self._here.run(["rm", "-r", DIRECTORY])
        self._say(
            f"{self._here.name} and {other.name} are as they were before the setup. A disk "
            "that setup has formatted keeps its contents, which may be a copy of the mail. "
            "The second machine keeps the users, packages and configuration that it has "
            "received."
        )

    # A running pair

    def _run_in_pair(self, phase: Phase, ask_changes: bool) -> None:
        """Find out what a running pair needs, and log in to the other node only for that."""
        self._collect_changes(ask_changes)
        is_change, is_at_terminal = self._changes.is_wanted, not self._questions.is_unattended
        if not is_change:
            self._set_recipient()
        if ask_changes and not is_change and is_at_terminal:
            self._say("The pair already has these values.")
            return
        # At a terminal, a run that changes a setting does nothing else.
        is_only_change = is_change and is_at_terminal
        work = Work() if is_only_change else self._find_work(phase)
        if not any(work) and not is_change:
            self._say("Setup has nothing to add or to repair.")
            can_log_in = self.login.is_possible
            if not alert_questions.needs_update(
                self._terminal, self._questions, self._here, can_log_in
            ):
                return
        knows_peer = is_change or peers.peers(self._machine)
        nodes = self._both_nodes(self.login.peer() if knows_peer else self.login.ask())
        if read_phase(self._machine, nodes) is Phase.MIGRATING:
            self._follow_migration(nodes)
            return
        if phase is Phase.UPDATING and work.extends:  # only now is it known that no migration runs
            work = running_pair.find_work(self._machine, self._terminal)._replace(extends=True)
        self._update(nodes, work, is_only_change=is_only_change)

    def _collect_changes(self, ask_changes: bool) -> None:
        """Find the answers that differ from the running pair. Raises errors.Failed."""
        try:
            site = model.read(self._here)
        except errors.Failed:
            if ask_changes or self._questions.is_unattended:
                raise
            return  # _introduce() reports the error
        names = [name.partition(".")[0] for name in site.nodes]
        self._questions.require_known(answers_file.QUESTIONS, names)
        self.login.require_same_peer(names)
        self._recipient_step = comparison.compare_answers(
            self._terminal, self._questions, self._here
        )
        self._changes.collect(site, self._here, ask=ask_changes)

    def _set_recipient(self) -> None:
        """Apply the alert address in the answers file, once no other answer can be refused."""
        step, self._recipient_step = self._recipient_step, None
        if step:
            comparison.apply(self._terminal, self._questions, step, dry_run=self._dry_run)

    def _update(self, nodes: Sequence[Node], work: Work, *, is_only_change: bool) -> None:
        """Apply the changes, and add new services and data. Raises errors.Failed."""
        is_changed = self._changes.apply(
            read_pair(nodes), dry_run=self._dry_run, when_accepted=self._set_recipient
        )
        # After a change at the terminal, mailha-task.service has already removed setup's SSH key
        # from the other node, so nothing more can be done in this run.
        if self._questions.is_unattended or not is_changed:
            # Only an extension can leave work that no check finds.
            if not self._dry_run and (work.extends or not work.repairs):
                public_key(self._machine)  # creates the SSH key, which begins Phase.UPDATING
            self._set_recipient()
            if any(work):
                running_pair.update(
                    self._machine,
                    self._terminal,
                    self._questions,
                    read_pair(nodes),
                    work,
                    dry_run=self._dry_run,
                )
            if not is_only_change:
                alert_questions.update(
                    self._terminal, self._questions, read_pair(nodes), dry_run=self._dry_run
                )
            if not self._dry_run and not change.read(self._machine):
                remove_keys(nodes)
        if is_changed or (work.repairs and not work.extends and not self._dry_run):
            task.show_final_status(self._machine, self._terminal)

    def _find_work(self, phase: Phase) -> Work:
        """Describe the pair, and return what it needs."""
        running = Cluster(self._here).configuration()
        if phase is Phase.UPDATING:
            self._say("An earlier run of setup has not finished; this run continues it.")
            return Work(extends=True)
        site = self._introduce(running)
        if site is None:
            return Work()
        is_whole_site = moves_whole_site(running, site)
        if not is_whole_site and running_pair.offer_conversion(
            self._terminal, self._questions, site
        ):
            return Work(extends=True)
        work = running_pair.find_work(self._machine, self._terminal)
        if network_questions.is_declined(self._questions):
            repairs = [item for item in work.repairs if item.kind != catalog.FIREWALL_DIFFERS]
            work = work._replace(repairs=repairs)
        is_untested = unfinished.read(self._here, unfinished.CONVERSION)
        if is_untested or running_pair.has_new_overrides(self._questions, site):
            return work._replace(extends=True)
        return work

    def _introduce(self, running: Cib) -> model.Site | None:
        """Describe the pair. Return None if setup cannot change it."""
        self._say(
            f"{running_pair.mail_server_title(running)} is set up in this cluster. 'mailha "
            "check' shows whether it is safe, and 'mailha drill' tests a failover."
        )
        try:
            site = model.read(self._here)
        except errors.Failed as error:
            self._say(f"Setup changes nothing here: {error}.")
            return None
        if not self._questions.is_unattended:
            self._say(change_questions.CHANGE_HINT)
        return site
