# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha setup``: two machines with a mail server become a cluster, in one conversation.

Each step looks first whether it is done already, so a call that was interrupted, by the restart of
this machine for example, is simply repeated.
"""

from __future__ import annotations

import argparse
import ipaddress
import os
import re
import signal
import socket
import sys
from typing import Callable, Sequence
from xml.etree import ElementTree

import mailha
from mailha import errors
from mailha.check import examine, nodes
from mailha.check.neighbours import BY_SETUP
from mailha.check.node import UNKNOWN
from mailha.cli import questions, setup_logins, setup_neighbours
from mailha.cli.questions import Questions
from mailha.cli.setup_fencing import FencingQuestions
from mailha.cli.setup_mail import Mail
from mailha.cli.terminal import Terminal
from mailha.node.machine import Machine
from mailha.product import Product
from mailha.products import MAIL_SERVERS, independent
from mailha.setup import (afterwards, answering, configuration, corosync, data, drbd, letters,
                          move)
from mailha.setup.corosync import CommonNetwork
from mailha.setup.host import (DIRECTORY, KEY, SetupHost, admit, fingerprint, how_to_install,
                               in_time, leave, public_key)
from mailha.setup.interruptions import SIGNALS
from mailha.setup.mailgroup import MailGroup
from mailha.setup.neighbours import Pair, trouble
from mailha.setup.undo import undo

DESCRIPTION = f"""\
Make this machine and another one a cluster that keeps their mail server available
({", ".join(each.name for each in MAIL_SERVERS)}).
It sets up Corosync, fencing, the disks with the mail on them, and the resources.
It asks what it cannot find out, shows what it is going to load, and may be called again at
any time: it goes on where it was, and asks for services that are new on one machine alone."""

REFUSED = "Permission denied"
"""What ssh says where the other machine answers and lets nobody in yet."""

SERVING = 900.0
"""Seconds until the mail server runs in the cluster: databases may have to recover first."""
COPIED = 600.0
"""Seconds until the other node has the configuration."""

ANSWERS = """\
The file of --answers has lines "name: answer":
  other            the other machine, by name or address
  fencing          what switches the machines off: bmc, proxmox, vmware, libvirt, apc,
                   raritan, or the name of another fence agent (bmc)
  bmc-user         user of the BMCs, who may switch the power
  bmc-password     the password of that user: let nobody else read the file
  bmc.NODE         address of the BMC of a machine, one line for each
  bmc-system.NODE  where one BMC has several machines: which it is, as in
                   /redfish/v1/Systems/1
  fence-NAME       with anything but BMCs: what the agent needs to know, such as
                   fence-ip, fence-username and fence-password; with libvirt
                   fence-ip.NODE, the host of a virtual machine
  fence-plug.NODE  the outlet or the virtual machine of a machine
  host.NODE        the host on which a virtual machine runs
  disk             disk for the mail, which both machines see; or drbd
  disk.NODE        with drbd, the disk, partition or volume group of a machine
  address          address for the mail clients
  tell             mail address that is told of a failover, not on this mail server (nobody)
and only where the default is not right:
  mail             the machine that has the mail today (the one that has more)
  erase            disks to be erased although they hold something (none)
  cluster, load    whether to make the cluster, and to move the mail (yes)
  reset.NODE       whether to restart a machine by what switches it off (yes)
  postfix          whether a Postfix outside of a cluster that runs is to move with the
                   mail (no)
  neighbour.NAME   what is to become of another service, timer or cron job that one
                   machine alone has, such as opendkim.service or /etc/cron.d/backup:
                   mail (it moves with the mail), both (it runs on both) or stays.
                   What is unknown has no default

Root of this machine has to be let in by SSH on the other one: by a key of yours,
or by the line for the other machine that the first call prints, and then ends."""

EPILOG = ANSWERS

QUESTIONS = [name for line in re.findall(r"^  (\S+(?:, \S+)*)  ", ANSWERS, re.MULTILINE)
             for name in line.split(", ")]
"""The names of all questions: what ANSWERS does not explain is refused."""

AGREED = ("cluster", "load", "reset.NODE", setup_neighbours.JOIN)
"""The questions whose answer is yes or no."""

TOOLS = {"corosync": "corosync", "cibadmin": "pacemaker-cli-utils", "mailha": "mailha",
         "mkfs.ext4": "e2fsprogs", "lsblk": "util-linux", "ip": "iproute2", "rsync": "rsync",
         "ssh": "openssh-client"}
"""Programs that each machine needs, and Debian's packages with them."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("--answers", metavar="FILE",
                        help="take all answers from a file, and ask nothing; see below")
    parser.add_argument("--join", metavar="KEY",
                        help="on the other machine: let the one that calls 'mailha setup' in")
    parser.add_argument("--undo", action="store_true",
                        help="before the mail has moved: take back what earlier calls have made")
    # For the calls of setup itself.
    for name in ("--answer", "--move", "--put-back"):
        parser.add_argument(name, action="store_true", help=argparse.SUPPRESS)


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Do what the options say. Raises errors.MailhaError."""
    if options.answer:
        terminal.line(answering.answer(machine, sys.stdin.read()))
    elif options.move:
        move.run(machine, terminal.say)
    elif options.put_back:
        move.put_back(machine, terminal.say)
    elif options.join:
        found = admit(machine, options.join)
        terminal.say("The other machine may log in here until its setup is done. It has shown one "
                     "of these fingerprints, if it is this machine that it reaches:")
        terminal.line(found)
    else:
        given = questions.load(options.answers) if options.answers else None
        asked = Questions(machine, given)
        _require_right(asked)
        setup = Setup(machine, terminal, asked)
        # What is under way here is to end in order, whoever wants it to.
        for each in (signal.SIGTERM, signal.SIGHUP):
            signal.signal(each, signal.default_int_handler)
        try:
            if options.undo:
                setup.undo()
            else:
                setup.run()
        except KeyboardInterrupt as error:
            # A second Ctrl-C must not take these words away.
            for each in SIGNALS:
                signal.signal(each, lambda *_: None)
            raise KeyboardInterrupt(*error.args, setup.situation()) from None


def _require_right(asked: Questions) -> None:
    """Raise errors.Failed for what is wrong in the file of --answers on whatever machines."""
    asked.require_known(QUESTIONS)
    for name in AGREED:
        asked.require_right(name, lambda _, answer: questions.neither_yes_nor_no(answer))
    # An empty answer means the default.
    asked.require_right("neighbour.NAME", lambda name, answer: answer and trouble(name, answer))


class Setup:
    """One call."""

    def __init__(self, machine: Machine, terminal: Terminal, questions: Questions) -> None:
        self._machine = machine
        self._terminal = terminal
        self._ask = questions
        self._here = SetupHost(machine, os.uname().nodename.partition(".")[0])
        self._mail: Mail | None = None

    def run(self) -> None:
        """Go from what is there to a cluster with mail. Raises errors.MailhaError."""
        done = setup_neighbours.served(self._here)
        if done and not (self._machine.files.exists(KEY)
                         and self._is_loaded(f"{done.agent.name}_config")):
            self._say(f"{done.name} is set up in this cluster. 'mailha check' says whether it is "
                      "safe, 'mailha drill' proves it.")
            # Where the other node lets nobody in yet, it has not been compared.
            if any(each.remedy == BY_SETUP or each.check == nodes.NOT_COMPARED
                   for each in examine.examine(self._machine, [], login=True).findings):
                self._compare_again(done)
            return
        other = self._other()
        hosts = [self._here, other]
        self._ask.require_known(QUESTIONS, [host.name for host in hosts])
        self._require_tools(hosts)
        group = self._group(hosts)
        links = corosync.common(hosts)
        if not links:
            raise errors.Failed(f"{hosts[0].name} and {hosts[1].name} are in no common network",
                                remedy="give both an address in one")
        self._mail = mail = Mail(self._machine, self._terminal, self._ask, hosts, group, links)
        # An earlier call has asked then, and gone on.
        settled = corosync.is_made(hosts, links)
        if settled:
            self._cluster(hosts, links)
        moving = [host for host in hosts if move.is_under_way(host)]
        if moving:
            mail.home = moving[0]
            mail.follow()
        elif not self._is_loaded(group.name):
            # All that can be refused is asked for before anything changes.
            mail.choose(settled=settled)
            fencing = FencingQuestions(self._machine, self._terminal, self._ask, hosts)
            fences = fencing.choose()
            if not settled:
                self._cluster(hosts, links)
            fencing.prove(fences)
            mail.move(fences)
        self._finish(hosts, group)
        leave(hosts)

    def _compare_again(self, server: Product) -> None:
        """Ask for what has been installed since on the node with the mail alone."""
        other = self._other()
        hosts = [self._here, other]
        homes = setup_neighbours.with_mail(hosts)
        if len(homes) != 1:
            raise errors.Failed("it cannot be said on which node the mail runs",
                                remedy="'mailha check' may know why")
        hosts.remove(homes[0])
        setup_neighbours.settle(self._terminal, self._ask,
                                Pair(homes[0], hosts[0], server.agent.name), server.name)
        leave([self._here, other])

    def undo(self) -> None:
        """Take back what was made before the mail has moved. Raises errors.MailhaError."""
        if not self._machine.files.exists(KEY):
            raise errors.Failed("no setup is under way on this machine", remedy="'man mailha', "
                                "Back to one machine, has the way back from one that is finished")
        other = self._other()
        undo([self._here, other])
        leave([self._here, other])
        self._here.run(f"rm -r {DIRECTORY}")
        self._say(f"{self._here.name} and {other.name} are as before the setup. A disk that it has "
                  "formatted keeps what is on it, perhaps a copy of the mail.")

    def situation(self) -> str:
        """Return whether the mail server runs, and what goes on, for who has interrupted this."""
        return self._mail.situation() if self._mail else \
            "nothing was changed in the mail server; 'mailha setup' goes on"

    def _say(self, text: str) -> None:
        self._terminal.say(text)

    def _is_loaded(self, name: str) -> bool:
        """Tell whether the cluster has a group or a resource."""
        return bool(self._here.ask(f"cibadmin --query --xpath \"//resources//*[@id='{name}']\""))

    # Both machines

    def _other(self) -> SetupHost:
        """Return the other machine, as soon as root may log in there."""
        key = public_key(self._machine)
        address = self._ask.known("other")
        reached = address and SetupHost(self._machine, address, address).ask("hostname")
        address = self._ask.ask("other", "the other machine, by name or address",
                                check=self._trouble_with_other, settled=bool(reached))
        host = SetupHost(self._machine, address, address)
        while True:
            try:
                host.name = host.run("hostname -s")
                break
            except errors.Failed as error:
                seen = fingerprint(self._machine, address)
                shown = f"it has to print the fingerprint {seen}, and " if seen else ""
                self._say(f"Root cannot log in there yet ({error.reason}). Call this on the other "
                          f"machine, as root; {shown}the key is taken away again in the end:")
                self._terminal.line(f"    mailha setup --join '{key}'")
                if not self._ask.agree("", "is it done", "no"):
                    raise errors.Failed("the other machine cannot be reached",
                                        remedy="call 'mailha setup' again when it can") from None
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
        try:
            SetupHost(self._machine, text, text).run("hostname")
        except errors.Failed as error:
            if REFUSED not in error.reason:
                return f"nobody can log in there: {error.reason}"
        return ""

    def _require_tools(self, hosts: Sequence[SetupHost]) -> None:
        """Raise errors.Failed for what is missing on a machine."""
        for host in hosts:
            missing = [package for program, package in TOOLS.items()
                       if not host.ask(f"command -v {program}")]
            if not host.ask("command -v crm || command -v pcs"):
                missing.append("crmsh")
            if missing:
                raise errors.Failed(f"{host.name} has no {', '.join(missing)}",
                                    remedy=how_to_install(host, *missing))
            release = host.ask("mailha --version").rpartition(" ")[2]
            if release != mailha.__version__:
                raise errors.Failed(f"{host.name} has mailha {release or 'of no known release'}, "
                                    f"and {self._here.name} {mailha.__version__}",
                                    remedy="install the same release on both")

    def _group(self, hosts: Sequence[SetupHost]) -> MailGroup:
        """Return the mail server with all that moves with it.

        Raises errors.Failed if it is not the same on both machines.
        """
        facts = {host.name: answering.facts(host) for host in hosts}
        for host, seen in facts.items():
            if UNKNOWN in seen.versions.values():
                raise errors.Failed(f"{host} is too busy to say what is installed there: "
                                    f"{seen.unknown[0]}", remedy="call 'mailha setup' again later")
        installed = {name for seen in facts.values() for name in seen.versions}
        found = independent([each for each in MAIL_SERVERS if each.name in installed])
        if not found:
            names = [each.name for each in MAIL_SERVERS]
            raise errors.Failed(f"neither machine has {', '.join(names[:-1])} or {names[-1]}",
                                remedy="install the same mail server on both")
        optional = {each.name for each in found[0].may_need}
        if optional & installed:
            optional -= {name for host in hosts for name in answering.needed(host, found[0])}
        group = MailGroup(found[0], sorted(installed - optional))
        software = [each.name for each in group.products]
        users = [user for each in group.products if not each.any_number for user in each.users]
        for each in nodes.differences(facts):
            name = each.found.partition(" ")[0]
            # Who owns the mail may be missing on the other machine: he is made there.
            known = all(name in seen.users for seen in facts.values())
            if each.check == "version-differs" and name in software \
                    or each.check == "user-differs" and name in users and known:
                raise errors.Failed(each.found, remedy=each.remedy)
        self._say(f"{hosts[0].name} and {hosts[1].name} have the same {group.title} "
                  f"({facts[hosts[0].name].versions[group.title]}), and the system's users for it "
                  "have the same numbers.")
        return group

    # The cluster

    def _cluster(self, hosts: Sequence[SetupHost], links: Sequence[CommonNetwork]) -> None:
        if corosync.is_up(hosts):
            self._say(f"{hosts[0].name} and {hosts[1].name} are a cluster.")
            return
        if not corosync.is_made(hosts, links):
            nets = " and ".join(str(link.network) for link in links[:corosync.MOST_LINKS])
            if not self._ask.agree("cluster", f"make {hosts[0].name} and {hosts[1].name} a cluster "
                                   f"that talks over {nets}, in half a minute"):
                raise errors.Failed("there is no cluster", remedy="call 'mailha setup' again")
            corosync.make(hosts, links)
        corosync.start(hosts)
        self._say(f"{hosts[0].name} and {hosts[1].name} are a cluster now.")

    # What is left when the configuration is loaded

    def _finish(self, hosts: Sequence[SetupHost], group: MailGroup) -> None:
        """Wait until the mail runs, and see that the other node could take over."""
        self._say(f"Waiting for {group.title} in the cluster.")
        self._wait(f"{group.title} does not run in the cluster", SERVING,
                   lambda: bool(self._place(hosts, group)))
        active = self._place(hosts, group)
        for host in hosts:
            if host.name != active:
                for each in group.products:
                    if self._is_loaded(each.resource):
                        host.run(f"mailha guards on {each.resource}")
        home = next(host for host in hosts if host.name == active)
        try:
            home.run(f"mailha sync push {group.name}_config --timeout {COPIED:.0f}",
                     timeout=COPIED + 30)
        except errors.Failed as error:
            self._terminal.warn(f"the other node has not all of the configuration: {error}; "
                                "'mailha sync status' says more")
        home.ask(configuration.settle_command(group.name))
        setup_logins.share(self._terminal, hosts, active)
        other = next(host for host in hosts if host.name != active)
        setup_neighbours.settle(self._terminal, self._ask, Pair(home, other, group.name),
                                group.title)
        passive = other.name
        behind = drbd.behind(home)
        if behind:
            self._say(f"{group.title} serves on {active}. Until all of its disk is on {passive} "
                      f"({behind} by now) nothing can take over. This waits for it, and may be "
                      "interrupted and called again.")
            self._wait("the disks are not the same", data.COPY, lambda: not drbd.behind(home))
        self._say(f"{group.title} runs in the cluster, on {active}. "
                  + letters.test(home, self._ask.known(letters.ANSWER)))
        self._terminal.items(afterwards.steps(group, home, passive))

    def _place(self, hosts: Sequence[SetupHost], group: MailGroup) -> str:
        """Return the node on which the group runs with its follower, "" while it does not."""
        said = self._here.ask("crm_mon -1 --output-as=xml", timeout=15)
        seen = ElementTree.fromstring(said or "<none/>")
        beside = [f"{group.name}_config", *(each.resource for each in group.in_front)]
        members = seen.findall(f".//group[@id='{group.name}']/resource") \
            + [each for each in seen.iter("resource") if each.get("id") in beside]
        if any(each.get("role") != "Started" or each.get("failed") == "true" for each in members):
            return ""
        places = {node.get("name", "") for each in members for node in each.findall("node")}
        return places.pop() if len(places) == 1 else ""

    def _wait(self, trouble: str, seconds: float, look: Callable[[], object]) -> None:
        """Wait until something is so; raise errors.Failed."""
        if not in_time(seconds, look):
            raise errors.Failed(f"{trouble} after {seconds:.0f} s",
                                remedy="'mailha check' and 'crm_mon -1rf' say why")
