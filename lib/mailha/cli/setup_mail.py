# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that moves the mail into the cluster: disks, address, resources."""

from __future__ import annotations

import ipaddress
import shlex
from typing import Sequence

from mailha import errors
from mailha.cli.questions import Questions
from mailha.cli.setup_disks import Disks
from mailha.cli.setup_fencing import Fences
from mailha.cli.terminal import Terminal
from mailha.node.machine import Machine
from mailha.product import Volume
from mailha.prove import proof, quorum, reading, verdict
from mailha.setup import (answering, configuration, corosync, data, drbd, letters, move,
                          users)
from mailha.setup.configuration import ClusterConfiguration
from mailha.setup.corosync import CommonNetwork
from mailha.setup.host import BEFORE, KEY, KNOWN_HOSTS, SetupHost, introduce, public_key
from mailha.setup.mailgroup import MailGroup

LOADED = "/etc/mailha/cluster"
"""The configuration that was loaded, with the ending of its shell."""


class Mail:
    """The mail of one machine, on its way to the disks of both.

    hosts: both, this one first. links: their networks. home: the machine that has the mail today,
    known from choose() on.
    """

    def __init__(self, machine: Machine, terminal: Terminal, questions: Questions,
                 hosts: Sequence[SetupHost], group: MailGroup, links: Sequence[CommonNetwork]
                 ) -> None:
        self._machine = machine
        self._terminal = terminal
        self._say = terminal.say
        self._ask = questions
        self._hosts = hosts
        self._here = hosts[0]
        self._group = group
        self._links = links
        self._size = ""
        self._volumes: list[Volume] = []
        self.home = hosts[0]
        self._disks = Disks(terminal, questions, hosts, links, self._mark())

    def choose(self, *, settled: bool) -> None:
        """Ask which mail moves, and where to. Nothing is changed.

        settled: whether an earlier call has asked, and gone on. Raises errors.Failed.
        """
        self.home, self._size = self._home(settled)
        directories = answering.move(self.home, self._group).directories
        self._say("Searching the data for links that lead elsewhere. With much mail this takes a "
                  "while.")
        data.require_movable(self._hosts, directories)
        users.missing_owners(self.home, self._other, directories)
        self._volumes = self._ask.until_right(
            lambda: self._disks.choose(self.home, self._group, directories, settled=settled),
            *self._disk_answers)

    @property
    def _other(self) -> SetupHost:
        """Return the machine that has no mail today."""
        return next(host for host in self._hosts if host is not self.home)

    @property
    def _disk_answers(self) -> list[str]:
        """Return the names of the answers that are about disks."""
        return ["disk", *(f"disk.{host.name}" for host in self._hosts)]

    def move(self, fences: Fences) -> None:
        """Show the configuration, and let the mail move once somebody has agreed.

        Raises errors.Failed.
        """
        hosts, group, home, volumes = self._hosts, self._group, self.home, self._volumes
        card = self._links[0].cards[0]
        names = {each.name for each in self._links[0].cards}
        address = configuration.address(group.name, self._address(home, self._links[0]),
                                        card.interface.network.prefixlen,
                                        card.name if len(names) == 1 else "")
        old = configuration.is_old(self._here)
        found = configuration.build(
            group.name, answering.resources(home, group, address, volumes),
            group.follower(volumes, critical=old), fences, volumes, home.name,
            corosync.gateway(self._here), mirror=drbd.NAME if self._disks.mirrored else "",
            old=old, recipient=self._recipient(), server=group.server.resource)
        written = {host.name: self._write(host, found) for host in hosts}
        for line in self._here.run(f"cat {written[self._here.name][1]}").splitlines():
            self._terminal.line(f"    {line}")
        self._prove(*written[self._here.name])
        self._disks.confirm()
        devices = " and ".join(each.device for each in volumes)
        self._say("This is the last question. After a yes")
        self._terminal.items([
            ("  1", f"{devices} {'is' if len(volumes) == 1 else 'are'} formatted;"),
            ("  2", f"the mail of {home.name} ({self._size}) is copied there. {group.title} runs "
                    "meanwhile; only for the last part it stops, and nobody gets mail;"),
            ("  3", f"the cluster loads the configuration above, and starts {group.title} on "
                    f"{home.name} at the address {address.parameters['ip']}.")])
        if not self._ask.agree("load", f"format {devices}, move the mail of {home.name}, and load "
                               "the configuration"):
            self._ask.forget(*self._disk_answers)
            raise errors.Failed("nothing was moved and nothing loaded",
                                remedy="call 'mailha setup' again to go on")
        for guest, host in (hosts, hosts[::-1]):
            introduce(guest, host)
        self._pair(hosts[1])
        try:
            self._disks.prepare(volumes, group)
        except errors.Failed:
            self._ask.forget(*self._disk_answers)
            raise
        other = self._other
        shell, file = written[home.name]
        move.begin(home, move.Plan(
            other.name, other.address or str(card.interface.ip), group.name, [*group.installed],
            volumes, address.parameters["ip"], self._disks.mirrored,
            configuration.load_command(shell, file, first=configuration.at_home(shell, found)),
            self._mark()))
        self.follow()
        self._say(f"The mail of {home.name} is on the disk; what was in its place has the ending "
                  f"{BEFORE}. The configuration is loaded, and kept in {file}.")

    def _write(self, host: SetupHost, found: ClusterConfiguration) -> tuple[str, str]:
        """Write the configuration for the shell that a machine has; return this, and the file."""
        if host.ask("command -v crm"):
            shell, file, text = "crm", f"{LOADED}.crm", configuration.crm(found)
        else:
            shell, file, text = "pcs", f"{LOADED}.pcs.sh", configuration.pcs(found)
        host.write(file, text)
        return shell, file

    def follow(self) -> None:
        """Wait until the mail has moved. Raises errors.Failed."""
        move.follow(self.home, self._group.title, self._terminal.line)

    def situation(self) -> str:
        """Return whether the mail server runs, and what goes on."""
        return move.situation(self.home, self._group.title)

    def _home(self, settled: bool) -> tuple[SetupHost, str]:
        """Return the machine that has the mail today, and how much; by default that with more."""
        hosts, group = self._hosts, self._group
        by_name = {host.name: host for host in hosts}
        running = {host.name: bool(data.running(host, group.server.units)) for host in hosts}
        sizes = {host.name: self._amount(host, running[host.name]) for host in hosts}
        shown = {name: f"{size if size < data.UNKNOWN else 'very many'} MiB"
                 for name, size in sizes.items()}
        if not settled and not self._ask.is_unattended:
            self._say("One machine has the mail today, and the other one gets it after a failover. "
                      f"What is in that one's {group.title} now is kept with the ending {BEFORE}.")
            self._terminal.items([(f"  {name}", f"{size} of data; {group.title} "
                                   f"{'runs' if running[name] else 'does not run'}")
                                  for name, size in shown.items()])
        name = self._ask.ask("mail", "machine that has the mail today",
                             max(by_name, key=lambda name: (sizes[name], running[name])),
                             lambda text: "" if text in by_name else "that is none of the two",
                             settled=settled)
        return by_name[name], shown[name]

    def _amount(self, host: SetupHost, is_running: bool) -> int:
        """Return how many MiB of mail a machine has, or UNKNOWN."""
        try:
            return data.size(host, answering.move(host, self._group).directories)
        except errors.Failed:
            # If this machine is chosen, choose() says why its mail cannot move. A mail server that
            # does not even run is the one that was installed for the cluster.
            return data.UNKNOWN if is_running else 0

    def _address(self, home: SetupHost, link: CommonNetwork) -> str:
        """Return the address for the mail clients."""
        group = self._group
        named = answering.move(home, group).address
        trouble = _trouble_with(link, named) if named else ""
        if trouble:
            raise errors.Failed(f"{group.title} is configured for {named}, and {trouble}",
                                remedy="configure it for an address that can move between the "
                                       "machines")
        if named:
            self._say(f"{group.title} is configured for {named}: that is the address for the mail "
                      "clients.")
        return named or self._ask.ask(
            "address", f"address for the mail clients, free, in {link.network}",
            check=lambda text: _trouble_with(link, text) or self._taken(text))

    def _recipient(self) -> str:
        """Return the address that gets letters about the cluster, "" for none."""
        found = self._ask.ask(letters.ANSWER, "mail address that is told of a failover, not on this"
                              f" mail server; or '{letters.NOBODY}'", letters.NOBODY,
                              lambda answer: letters.trouble(self._hosts, answer))
        return "" if found == letters.NOBODY else found

    def _taken(self, address: str) -> str:
        """Return why an address is not free, "" if nobody answers there."""
        found = self._here.ask(f"ping -c 1 -W 2 {shlex.quote(address)} >/dev/null && echo yes")
        return "somebody answers there, and it has to be free" if found else ""

    def _mark(self) -> str:
        """Return what tells this setup from earlier ones, whose mail may be on the disk."""
        return public_key(self._machine).split()[1]

    def _prove(self, shell: str, file: str) -> None:
        """Play every fault of the configuration; raise errors.Failed if one endangers the data."""
        self._here.run(configuration.load_command(shell, file, draft=True), timeout=120)
        draft = configuration.DRAFT
        cib = reading.parse(self._machine.children, self._machine.files.read(draft))
        votes = quorum.parse(self._machine.files.read(corosync.FILE).decode("utf-8", "replace"))
        report = proof.prove(cib, votes)
        endangered = [each for each in report.findings if each.severity == verdict.DATA]
        if endangered:
            raise errors.Failed(f"this configuration would not be safe: {endangered[0].story}",
                                remedy=endangered[0].remedy or f"'mailha prove {draft}' says more")
        self._say(f"{report.single} faults of it were played by Pacemaker's scheduler: the data "
                  "are never active on two nodes. After "
                  f"{report.single - report.hurt} of them the mail comes back by itself; "
                  f"'mailha prove {draft}' names the others.")

    def _pair(self, other: SetupHost) -> None:
        """Let the two nodes send each other their configuration."""
        options = " ".join(f"--ssh-option {shlex.quote(option)}" for option in
                           ("BatchMode=yes", f"IdentityFile={KEY}",
                            "StrictHostKeyChecking=accept-new",
                            f"UserKnownHostsFile={KNOWN_HOSTS} /root/.ssh/known_hosts"))
        self._here.run(f"mailha sync pair {other.name} --address {shlex.quote(other.address)} "
                       f"{options}")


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
