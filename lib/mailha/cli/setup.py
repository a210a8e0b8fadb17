# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha setup``: a mail server and a second machine become a cluster, in one conversation.

Each step looks first whether it is done already, so a call that was interrupted, by the restart of
this machine for example, is simply repeated.
"""

from __future__ import annotations

import argparse
import contextlib
import ipaddress
import logging
import os
import re
import signal
import socket
import sys
from typing import Sequence

import mailha
from mailha.check import nodes, safety
from mailha.check.companions import BY_SETUP
from mailha.cli import joining, task
from mailha.cluster.cib import CibUnreadable
from mailha.common import errors
from mailha.console import questions
from mailha.console.questions import Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.operations import (change, dissolve, extend, move, next_steps, preflight, setup, unit,
                               watchdog)
from mailha.operations.undo import undo
from mailha.products.catalog import mail_servers
from mailha.setup import (alert_questions, change_questions, inventory_screen, running_pair,
                          timeout_question, undo_pair, watchdog_questions)
from mailha.setup.site_questions import SiteQuestions
from mailha.site import access, model, render
from mailha.site.devices import BMC_PASSWORD, PASSWORD
from mailha.site.model import Pair
from mailha.site.node import (BEFORE, DIRECTORY, KEY, LOG, CommandFailed, SiteNode, admit, answer,
                              introduce, leave, local, public_key)
from mailha.steps import addresses, corosync, node_timeout, runner, watch_timer
from mailha.steps.configuration import AddressOwnMail
from mailha.steps.corosync import CommonNetwork
from mailha.steps.fencing import TryFencing
from mailha.steps.interruptions import SIGNALS
from mailha.steps.state import COMMITTED
from mailha.steps.step import Step
from mailha.steps.watchdog import TryWatchdog, require_armed
from mailha.sync import peers

DESCRIPTION = """\
Make this machine and another one a cluster that keeps a mail site available.
Everything that is not the operating system moves with the mail. The second
machine needs no mail software: setup installs it, and rehearses a failover
before it commits. Call it again at any time: it resumes where it was, and
takes in services and data that are new. With --change, or with other answers
in the file, it changes the addresses, BMCs, watchdog or node timeout of a
running pair."""

ANSWERS = """\
The file of --answers has lines "name: answer":
  other            the other machine, by name or address
  fencing          what switches the machines off: bmc, proxmox, vmware, libvirt, apc,
                   raritan, the name of another fence agent, or none with a watchdog (bmc)
  bmc-user         user of the BMCs, who may switch the power
  bmc-password     the password of that user: let nobody else read the file
  bmc.NODE         address of the BMC of a machine, one line for each
  bmc-confirm      in a running pair: the new address of a BMC once more, if setup cannot
                   verify whose it is
  bmc-system.NODE  where one BMC has several machines: which it is, as in
                   /redfish/v1/Systems/1
  fence-NAME       with anything but BMCs: what the agent needs to know, such as
                   fence-ip, fence-username, fence-password or fence-region; with
                   proxmox and libvirt fence-ip.NODE, the host of a virtual machine
  fence-plug.NODE  the outlet or the virtual machine of a machine
  host.NODE        the host on which a virtual machine runs
  watchdog         whether a lost node resets itself: none, witness or disk (none)
  witness          address of the third machine that votes
  sbd-disk         a second, small shared disk for sbd, which is erased
  softdog          whether the kernel's timer may stand in for a watchdog (no)
  node-timeout     seconds for which a node may be silent before it is switched off; each
                   failover takes that long (3; 10 with a virtual machine)
  disk             disk for the mail, which both machines see; or drbd
  disk.NODE        with drbd, the disk, partition or volume group of a machine
  address          address for the mail clients
  address6         an IPv6 address in addition (none)
  tell             email address for alerts, not on this mail server (nobody)
  alert-relay      HOST or HOST:PORT of a mail server outside the cluster for them (none)
  alert-user, alert-password  the login at that server (none)
  alert-from       the sender of the alerts, if that server demands one (none)
  alert-webhook    an https URL that gets the alerts (none)
  test-mailbox     address of an account that only gets a test message each minute (none)
  test-user, test-password  its login by IMAP; the user name defaults to the address
and only where the default is not right:
  mail             the machine that has the mail today (the one that has messages)
  erase            disks to be erased although they hold something (none)
  cluster, load    whether to make the cluster, and to move the mail (yes)
  reset.NODE       whether to restart a machine by what switches it off (yes)
  machine          services, packages and paths that belong to the machine, and do not
                   move with the mail (nothing)
  move             further directories that move to the mail disk (none)
  selinux, containers  whether to go on although SELinux is enforcing, or containers
                   run, which do not move (no)
  convert          whether a pair of an earlier release is to move its whole site (no)
  postfix          whether only the Postfix of such a pair is to move with the mail (no)
  neighbour.NAME   of earlier releases: "stays" is the same as naming it in "machine",
                   "both" runs a service on both nodes, "mail" is what happens anyway

Root of this machine has to be let in by SSH on the other one: by a key of yours,
or by the line for the other machine that the first call prints, and then ends."""

EPILOG = f"""{ANSWERS}

The exit code is {task.HANDED_OVER} if the test of a watchdog resets this node, and the other
node goes on with the change."""

QUESTIONS = [name for line in re.findall(r"^  (\S+(?:, \S+)*)  ", ANSWERS, re.MULTILINE)
             for name in line.split(", ")]
"""The names of all questions: what ANSWERS does not explain is refused."""

AGREED = ("cluster", "load", "reset.NODE", "selinux", "containers", running_pair.CONVERT,
          running_pair.POSTFIX, watchdog_questions.SOFTDOG)
"""The questions whose answer is yes or no."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("--answers", metavar="FILE",
                        help="take all answers from a file, and ask nothing; see below")
    parser.add_argument("--join", metavar="KEY",
                        help="on the other machine: let the one that calls 'mailha setup' in")
    parser.add_argument("--change", action="store_true",
                        help="in a running pair: ask for a new floating address, an IPv6 address, "
                             "a new address, user or password of the BMCs, the watchdog, or the "
                             "node timeout")
    parser.add_argument("--undo", action="store_true",
                        help="go back to one machine; after a finished setup, the active node "
                             "keeps the mail disk and the address")
    task.declare(parser)
    parser.add_argument("--debug", action="store_true",
                        help="show every command that runs on either machine")
    # For the calls of setup itself.
    for name in ("--answer", "--join-task", "--move", "--put-back", unit.SUCCEED):
        parser.add_argument(name, action="store_true", help=argparse.SUPPRESS)


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> int:
    """Do what the options say; return the exit code. Raises errors.MailhaError."""
    if options.debug:
        logging.basicConfig(format="debug: %(message)s")
        LOG.setLevel(logging.DEBUG)
    if options.answer:
        terminal.line(answer(machine, sys.stdin.read()))
    elif options.join_task:
        access.accept(machine, sys.stdin.read(peers.LARGEST))
    elif options.move:
        return 0 if move.run(machine, terminal.line) else 1
    elif options.put_back:
        move.put_back(machine, terminal.line)
    elif options.in_unit:
        unit.work(machine, lambda: _unit_steps(machine, undoes=options.undo), terminal.line)
    elif options.succeed:
        unit.start(machine, ["setup"])
    elif options.join:
        found = admit(machine, options.join)
        terminal.say("The other machine may log in here until its setup is done. It has shown one "
                     "of these fingerprints, if it is this machine that it reaches:")
        terminal.line(found)
    elif unit.running(machine) == undo_pair.ARGUMENTS and not options.dry_run:
        undo_pair.follow(machine, terminal)
    else:
        try:
            if not task.is_resumed(machine, terminal, options):
                _converse(machine, terminal, options)
        except unit.HandedOver as news:
            terminal.say(str(news))
            return task.HANDED_OVER
    return 0


def _partner_address(machine: Machine, names: Sequence[str] = ()) -> str:
    """Return the address of the other node. names: of both, if the cluster cannot be asked."""
    here = local(machine)
    name = next(name for name in names or model.read(here).nodes
                if name.partition(".")[0].lower() != here.name.lower())
    with contextlib.suppress(errors.Failed):
        return peers.find(machine, name).address
    return name


def _unit_steps(machine: Machine, *, undoes: bool) -> list[Step]:
    """Return the steps of the change or the undo that the conversation has recorded."""
    address = Questions(machine, None).known("other") or _partner_address(machine)
    here, other = local(machine), SiteNode(machine, address, address)
    other.name = other.run("hostname -s")
    if undoes and (single := dissolve.read(machine)):
        return dissolve.steps([here, other], single)
    planned = change.read(machine) or change.Change()
    if planned.watchdog:
        unit.wait_for_predecessor(other)
    return [*change.steps(machine, _pair([here, other]), planned),
            change.Finish(here, other, planned)]


def _converse(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    asked = Questions(machine, questions.load(options.answers) if options.answers else None,
                      ["load"] if options.yes else [])
    _require_right(asked)
    if options.undo and options.change:
        raise errors.Failed("--undo and --change exclude each other", remedy="leave one out")
    if not options.undo and dissolve.read(machine):
        raise errors.Failed("the way back to one machine is not finished",
                            remedy="call 'mailha setup --undo' again")
    # The stop of /home would end a process that has its directory there.
    os.chdir("/")
    conversation = Setup(machine, terminal, asked, dry_run=options.dry_run, debug=options.debug)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGHUP, _hang_up)
    try:
        with conversation.logins:
            if options.undo:
                conversation.undo(options)
            else:
                conversation.run(ask_changes=options.change)
    except KeyboardInterrupt as error:
        # A second Ctrl-C must not cut the way back short.
        for number in SIGNALS:
            signal.signal(number, lambda *_: None)
        raise KeyboardInterrupt(*error.args, conversation.interrupt(
            cancel=not isinstance(error, HungUp))) from None


class HungUp(KeyboardInterrupt):
    """The terminal is gone. That is no wish to end the move."""


def _hang_up(*_: object) -> None:
    raise HungUp


def _require_right(asked: Questions) -> None:
    """Raise errors.Failed for what is wrong in the file of --answers on whatever machines."""
    asked.require_known(QUESTIONS)
    for name in AGREED:
        asked.require_right(name, lambda _, text: questions.neither_yes_nor_no(text))
    asked.require_right(f"{inventory_screen.EARLIER}NAME", inventory_screen.earlier_trouble)
    asked.require_right(watchdog_questions.ANSWER,
                        lambda _, text: text and watchdog_questions.kind_trouble(text))
    asked.require_right(timeout_question.ANSWER, lambda _, text: text
                        and node_timeout.trouble(text))
    asked.require_right("address", lambda _, text: text and change_questions.trouble(text, 4))
    asked.require_right("address6", lambda _, text: "" if text in ("", change_questions.NONE)
                        else change_questions.trouble(text, 6))


class Setup:
    """One call."""

    def __init__(self, machine: Machine, terminal: Terminal, questions: Questions, *,
                 dry_run: bool = False, debug: bool = False) -> None:
        self._machine = machine
        self._terminal = terminal
        self._say = terminal.say
        self._ask = questions
        self._dry_run = dry_run
        self._debug = debug
        self._here = local(machine)
        self._moving: SiteNode | None = None
        self._is_undoing = False
        self.logins = contextlib.ExitStack()
        self._changes = change_questions.ChangeQuestions(machine, terminal, questions)

    def run(self, *, ask_changes: bool = False) -> None:
        """Go from what is there to a cluster with the whole site. Raises errors.MailhaError."""
        is_running, changes = self._has_mail(), self._changes
        if is_running:
            self._compare(ask_changes)
        elif ask_changes:
            raise errors.Failed("this machine is in no running pair, so there is nothing to change",
                                remedy="'mailha status' says why; 'mailha setup' makes a pair")
        if ask_changes and not changes.is_wanted and not self._ask.is_unattended:
            self._say("The pair has these values already.")
            return
        # At a terminal, a change is all that this call does.
        is_only_change = changes.is_wanted and not self._ask.is_unattended
        has_work = not is_only_change and (
            not is_running or self._machine.files.exists(KEY) or self._has_work())
        if not has_work and not changes.is_wanted and not alert_questions.is_wanted(
                self._terminal, self._ask, self._here, self._can_log_in):
            return
        both = [self._here, self._partner() if changes.is_wanted
                or is_running and peers.peers(self._machine) else self._other()]
        self._ask.require_known(QUESTIONS, [node.name for node in both])
        preflight.require_tools(both)
        original = next((node for node in both
                         if move.is_under_way(node) or node.exists(COMMITTED)), None)
        if original and self._dry_run:
            self._say(f"The site of {original.name} is being moved; 'mailha setup' shows how far "
                      "it is.")
        elif original:
            self._finish(original, both)
        elif is_running:
            self._update(both, has_work=has_work, is_only_change=is_only_change)
        else:
            self._new_pair(both)

    def undo(self, options: argparse.Namespace) -> None:
        """Go back to one machine. Raises errors.MailhaError."""
        if dissolve.read(self._machine) or self._has_mail():
            self._dissolve(options)
        elif not self._machine.files.exists(KEY):
            raise errors.Failed("this machine is in no running pair, and no setup is under way",
                                remedy="if Pacemaker is stopped here: systemctl start corosync "
                                       "pacemaker")
        elif self._dry_run:
            self._say("--undo would remove the cluster, the mirrored disks, the password for the "
                      "fencing and the new settings for alerts, unless the mail has moved. Nothing "
                      "was changed.")
        else:
            self._undo_unfinished()

    def _dissolve(self, options: argparse.Namespace) -> None:
        """Let the active node of a finished pair run the site alone."""
        begun = dissolve.read(self._machine)
        if not begun:
            dissolve.require_possible(model.configuration(self._here))
        both = [self._here, self._partner(begun.nodes if begun else ())]
        preflight.require_tools(both)
        if any(move.is_under_way(node) or node.exists(change.RECORD) for node in both):
            raise errors.Failed("a setup of this pair is not finished",
                                remedy="call 'mailha setup' first")
        self._is_undoing = True
        undo_pair.run(self._machine, self._terminal, options, both, None if begun else _pair(both))

    def _undo_unfinished(self) -> None:
        """Take back what was made before the mail has moved."""
        other = self._other()
        undo([self._here, other])
        leave([self._here, other])
        self._here.run(f"rm -r {DIRECTORY}")
        self._say(f"{self._here.name} and {other.name} are as before the setup. A disk that it has "
                  "formatted keeps what is on it, perhaps a copy of the mail. Users, packages and "
                  "configuration that the second machine has got stay there.")

    def interrupt(self, *, cancel: bool) -> str:
        """Return what the state is after an interruption. cancel: take back a move, if possible."""
        if self._is_undoing:
            return "The steps that are done stay; 'mailha setup --undo' goes on."
        if self._moving is None:
            return "The steps that are done stay; 'mailha setup' goes on." if self._has_mail() \
                else "The mail server runs as before; 'mailha setup' goes on."
        if not cancel:
            return f"The move goes on by itself on {self._moving.name}."
        self._say("Please wait: the move is being taken back, if it is not committed yet.")
        try:
            return move.cancel(self._moving)
        except errors.Failed as error:
            return f"The state of the move was not seen ({error.reason}); 'mailha setup' shows it."

    # A pair that runs

    def _has_mail(self) -> bool:
        """Return whether this machine is in a cluster with a mail server, also one made by hand."""
        try:
            return bool(mail_servers(model.configuration(self._here)))
        except (CommandFailed, CibUnreadable):
            return False

    def _compare(self, ask_changes: bool) -> None:
        """Find out which answers differ from the running pair. Raises errors.Failed."""
        try:
            site = model.read(self._here)
        except errors.Failed:
            if ask_changes or self._ask.is_unattended:
                raise
            return      # _has_work() says why
        self._ask.require_known(QUESTIONS, [name.partition(".")[0] for name in site.nodes])
        running_pair.compare_answers(self._terminal, self._ask, self._here, dry_run=self._dry_run)
        self._changes.take(site, self._here, ask=ask_changes)

    def _update(self, both: Sequence[SiteNode], *, has_work: bool, is_only_change: bool) -> None:
        """Apply the changes, and take in what is new. Raises errors.Failed."""
        is_changed = self._changes.apply(_pair(both), dry_run=self._dry_run)
        # At a terminal, the unit of a change ends the login on the other node.
        if self._ask.is_unattended or not is_changed:
            if has_work:
                running_pair.update(self._terminal, self._ask, _pair(both), dry_run=self._dry_run)
            if not is_only_change:
                alert_questions.update(self._terminal, self._ask, _pair(both),
                                       dry_run=self._dry_run)
            if not self._dry_run and not change.read(self._machine):
                leave(both)
        if is_changed:
            task.conclude(self._machine, self._terminal)

    def _has_work(self) -> bool:
        """Return whether a running pair needs anything, as far as is seen without a login."""
        running = model.configuration(self._here)
        title = running_pair.title(running)
        self._say(f"{title} is set up in this cluster. 'mailha check' says whether it is safe, "
                  "'mailha drill' proves it.")
        try:
            site = model.read(self._here)
        except errors.Failed as error:
            self._say(f"Setup changes nothing here: {error}.")
            return False
        if not self._ask.is_unattended:
            self._say(change_questions.HINT)
        if not extend.is_whole(running, site) and running_pair.offer_conversion(
                self._terminal, self._ask, site):
            return True
        # In a whole site both nodes have the same /etc/postfix, so this node stands for the pair.
        if extend.is_whole(running, site) and not AddressOwnMail(self._here, self._here).done():
            return True
        # Where the other node lets nobody in yet, it has not been compared.
        return any(finding.remedy == BY_SETUP or finding.check == nodes.NOT_COMPARED
                   for finding in safety.examine(self._machine, [], login=True).findings) \
            or running_pair.is_answered(self._ask, site)

    def _can_log_in(self) -> bool:
        """Return whether root can log in to the other node already, and finds this release."""
        address = self._ask.proposed("other") or next(
            (peer.address for peer in peers.peers(self._machine)), "")
        with access.granted(self._machine, address):
            return bool(address) and not self._login_trouble(address) and SiteNode(
                self._machine, address, address).ask("mailha --version").endswith(
                    f" {mailha.__version__}")

    # A new pair

    def _new_pair(self, both: Sequence[SiteNode]) -> None:
        links = corosync.common(both)
        if not links:
            raise errors.Failed(f"{both[0].name} and {both[1].name} are in no common network",
                                remedy="give both an address in one")
        for node in both:
            corosync.require_no_resources(node)
        if (address6 := self._ask.given("").get("address6", "")) not in ("", change_questions.NONE):
            addresses.require_free(both, address6)
            addresses.place(both, address6)
        mark = public_key(self._machine).split()[1]
        forming = setup.cluster_steps(both, links)
        asked = SiteQuestions(self._machine, self._terminal, self._ask, both, links, mark,
                              settled=all(step.done() for step in forming[:2]))
        had = {node: [path for path in (BMC_PASSWORD, PASSWORD) if not node.exists(path)]
               for node in both}
        try:
            pair = asked.ask()
        finally:
            for node, paths in had.items() if self._dry_run else ():
                node.run(f"rm -f {' '.join(paths)}")
        forming.append(node_timeout.SetNodeTimeout(both, asked.node_timeout))
        changes = running_pair.standby_changes(pair, asked.inventory, asked.conflicts)
        preparing = [*watch_timer.files(pair, asked.watch_answers),
                     *setup.standby_steps(pair, asked.inventory, asked.conflicts), *forming]
        trying = setup.fencing_steps(self._machine, pair.site, both)
        formatting = setup.disk_steps(pair, both, mark, asked.disks.resource)
        plan = move.Plan(pair.site, *_addresses(pair, both, links), mark, asked.inventory.network)
        if self._dry_run:
            if changes:
                self._terminal.items(changes)
            runner.show([*preparing, *trying, *watchdog.new_pair_steps(
                self._machine, pair.site, both, asked.watchdog), *formatting,
                *move.steps(pair, plan)], self._terminal.line)
            self._say("Nothing was changed. The next call proposes these answers.")
            return
        self._prepare(pair, links, changes, preparing)
        for step in trying:
            self._try_fencing(step)
        runner.run(forming[2:], self._terminal.line)
        self._switch_watchdog(pair, both, asked.watchdog)
        self._confirm_move(pair, asked)
        for guest, host in (both, both[::-1]):
            introduce(guest, host)
        try:
            runner.run(formatting, self._terminal.line)
        except errors.Failed:
            self._ask.forget(*asked.disk_answers)
            raise
        self._moving = pair.active
        move.begin(pair.active, plan, debug=self._debug)
        self._finish(pair.active, both)

    def _prepare(self, pair: Pair, links: Sequence[CommonNetwork],
                 changes: list[tuple[str, str]], steps: Sequence[Step]) -> None:
        """Make the standby ready, and the machines a cluster, after one confirmation."""
        if changes or not all(step.done() for step in steps
                              if isinstance(step, corosync.ConfigureCorosync)):
            networks = " and ".join(str(link.network) for link in links[:corosync.MOST_LINKS])
            self._say(f"The mail keeps running on {pair.active.name} while setup prepares "
                      f"{pair.standby.name}:")
            self._terminal.items([*changes, ("  Cluster", f"Corosync talks over {networks}")])
            if not self._ask.agree("cluster", f"prepare {pair.standby.name}, and make "
                                   f"{pair.active.name} and {pair.standby.name} a cluster"):
                raise errors.Failed("there is no cluster", remedy="call 'mailha setup' again")
        runner.run(steps, self._terminal.line)

    def _try_fencing(self, step: TryFencing) -> None:
        name = step.node.name
        remark = "(this machine: call 'mailha setup' again when it is back)" \
            if step.node is self._here else \
            "(if this machine restarts instead, call 'mailha setup' again)"
        if step.done():
            self._say(f"{step.place} is the right one for {name}: it has restarted {name}.")
        elif self._ask.agree(f"reset.{name}", f"restart {name} now by its fencing device "
                             f"({step.place}), to see that it is the right one {remark}"):
            runner.run([step], self._terminal.line)
        else:
            self._terminal.warn(f"{step.place} was never tried: a wrong answer shows when {name} "
                                "dies, and then nothing takes over")

    def _switch_watchdog(self, pair: Pair, both: Sequence[SiteNode], planned: watchdog.Watchdog
                         ) -> None:
        """Test the watchdogs of a new pair and start sbd, or take back what a call has begun."""
        watchdog_questions.WatchdogQuestions(self._machine, self._terminal, self._ask, both,
                                             pair.site,
                                             is_new=True).reach_witness(planned)
        for step in watchdog.new_pair_steps(self._machine, pair.site, both, planned):
            name = step.node.name
            remark = " (this machine: call 'mailha setup' again when it is back)" \
                if step.node is self._here else ""
            if isinstance(step, TryWatchdog) and not step.done() and not self._ask.agree(
                    f"reset.{name}", f"reset {name} now by its watchdog, to see that it works"
                    f"{remark}"):
                raise errors.Failed(f"the watchdog of {name} counts only after it has reset {name}",
                                    remedy="call 'mailha setup' again when it may")
            runner.run([step], self._terminal.line)
        if pair.site.watchdog:
            require_armed(both, with_witness=bool(planned.witness))

    def _confirm_move(self, pair: Pair, asked: SiteQuestions) -> None:
        """Show the resources, simulate their faults, and ask the last question."""
        site = pair.site
        self._say("The cluster gets these resources, in this order: "
                  + ", ".join(resource.name for resource in render.start_order(site)) + ".")
        self._say(setup.prove(self._machine, self._here, site))
        asked.disks.confirm()
        devices = " and ".join(volume.device for volume in site.volumes)
        self._say("This is the last question. After a yes")
        self._terminal.items([
            ("  1", f"{devices} {'is' if len(site.volumes) == 1 else 'are'} formatted, and the "
                    f"data of {site.active} are copied there while the site runs;"),
            ("  2", "clients are locked out for some minutes. The site runs from the copy on each "
                    "node, and the two are compared. After any difference, error or Ctrl-C the "
                    "single server runs again;"),
            ("  3", f"the cluster starts the site on {site.active}, at the address {site.ip}.")])
        if not self._ask.agree("load", f"format {devices}, move the mail of {site.active}, and "
                               "load the configuration"):
            self._ask.forget(*asked.disk_answers)
            raise errors.Failed("nothing was moved and nothing loaded",
                                remedy="call 'mailha setup' again to go on")

    def _finish(self, original: SiteNode, both: Sequence[SiteNode]) -> None:
        """Follow the move to its end, and say what comes next."""
        self._moving = original
        move.follow(original, self._terminal.line)
        pair = _pair(both)
        self._say(f"{pair.site.title} runs in the cluster, on {pair.active.name}. The original "
                  f"directories on {original.name} are kept as *{BEFORE}; delete them when you "
                  "trust the cluster.")
        alert_questions.apply_answers(self._terminal, self._ask, pair)
        alert_questions.test_alerts(self._terminal, pair)
        self._terminal.items(next_steps.advice(pair))
        self._ask.forget(inventory_screen.MACHINE)
        original.run(f"rm -f {COMMITTED}")
        if self._ask.given("address6"):
            self._changes.take(pair.site, self._here, ask=False)
            self._changes.apply(pair, dry_run=False)
        leave(both)

    # Both machines

    def _other(self) -> SiteNode:
        """Ask for the other machine, and return it as soon as root may log in there."""
        public_key(self._machine)
        address = self._ask.known("other")
        reached = bool(address) and not self._login_trouble(address)
        return self._log_in(self._ask.ask("other", "the other machine, by name or address",
                                          check=self._trouble_with_other, settled=reached))

    def _partner(self, names: Sequence[str] = ()) -> SiteNode:
        """Return the other node of the pair without a question. Raises errors.Failed.

        names: of both nodes, if the cluster cannot be asked for them.
        """
        address = self._ask.proposed("other") or _partner_address(self._machine, names)
        public_key(self._machine)
        self.logins.enter_context(access.granted(self._machine, address))
        if trouble := self._trouble_with_other(address):
            raise errors.Failed(f"nothing was changed, because the other node ({address}) is "
                                f"needed: {trouble}", remedy="switch it on; if it has another "
                                "address, write 'other: ADDRESS' into a file of --answers")
        return self._log_in(self._ask.remember("other", address))

    def _log_in(self, address: str) -> SiteNode:
        """Return the machine at an address, as soon as root may log in there."""
        host = joining.log_in(self._machine, self._terminal, address,
                              lambda: self._ask.agree("", "is it done", "no"))
        if host.name == self._here.name:
            raise errors.Failed(f"both machines are called {host.name}",
                                remedy="give them different names: hostnamectl set-hostname")
        return host

    def _trouble_with_other(self, text: str) -> str:
        """Return why a name or address cannot be that of the other machine, "" if it can."""
        try:
            found = {str(entry[4][0]) for entry in socket.getaddrinfo(text, None)}
        except (OSError, UnicodeError) as error:
            return f"there is no machine '{text}': {error}"
        own = {str(card.interface.ip) for card in corosync.cards(self._here)}
        if any(address in own or ipaddress.ip_address(address.partition("%")[0]).is_loopback
               for address in found):
            return f"'{text}' is this machine"
        trouble = self._login_trouble(text)
        return f"no login is possible there: {trouble}" \
            if trouble and access.REFUSED not in trouble else ""

    def _login_trouble(self, address: str) -> str:
        """Return why root cannot log in at an address, "" if it can."""
        try:
            SiteNode(self._machine, address, address).run(":")
        except errors.Failed as error:
            return error.reason
        return ""


def _pair(both: Sequence[SiteNode]) -> Pair:
    """Return the running pair. Raises errors.Failed while the mail runs on neither node."""
    site = model.read(both[0])
    for active, standby in (both, both[::-1]):
        if active.name.lower() == site.active.partition(".")[0].lower():
            # Where the lists of the nodes differ, that of the active node is right.
            return Pair(site if active is both[0] else model.read(active), active, standby)
    raise errors.Failed("it cannot be said on which node the mail runs",
                        remedy="'mailha check' may know why")


def _addresses(pair: Pair, both: Sequence[SiteNode], links: Sequence[CommonNetwork]
               ) -> tuple[str, str]:
    """Return the address of the original node, and that at which it logs in to the standby."""
    own, other = (str(links[0].cards[both.index(node)].interface.ip) for node in pair.nodes)
    return own, pair.standby.address or other
