# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that asks for the disks of the mail."""

from __future__ import annotations

from typing import Mapping, Sequence

from mailha.common import errors
from mailha.console.questions import Hopeless, Questions
from mailha.console.terminal import Terminal
from mailha.products.product import Volume
from mailha.site.node import SiteNode
from mailha.steps import data, disk, drbd
from mailha.steps.corosync import CommonNetwork

MIRRORED = "drbd"
"""The answer of who has no disk that both machines see."""

NONE = "none"
"""The answer of who has none at all."""

PLACE = "/var/lib/mailha-disk"
"""Where the first mail disk is mounted. /srv would not do, because it moves as a whole."""


class Disks:
    """The disks of both machines.

    links: the networks of both. mark: what tells this setup from earlier ones, whose mail may be on
    a disk. mirrored: whether each machine has its own, and DRBD mirrors them. named: by
    machine, the answers that name its disks.
    """

    def __init__(self, terminal: Terminal, questions: Questions, hosts: Sequence[SiteNode],
                 links: Sequence[CommonNetwork], mark: str) -> None:
        self._terminal = terminal
        self._ask = questions
        self._hosts = hosts
        self._home = hosts[0]
        # The second network is mostly a cable from machine to machine.
        self._link = links[1] if links[1:] else links[0]
        self._mark = mark
        self.named: dict[str, list[str]] = {}
        self.mirrored = False

    def choose(self, home: SiteNode, group: str, directories: Sequence[str], kept: Sequence[str], *,
               settled: bool) -> list[Volume]:
        """Return the disks, and which directories are going to be there. Nothing is changed.

        home: the machine with the mail. group: how the names of the resources begin. kept: what
        stays on the machine. settled: whether an earlier call has asked, and gone on.
        Raises errors.Failed.
        """
        self._home = home
        settled = settled and self._ask.is_given("disk")
        shared = disk.shared(self._hosts)
        free = {host.name: disk.free(host, shared) for host in self._hosts}
        listed = {name: f"{size}, both machines see it" for name, size in shared.items()}
        if all(free.values()):
            listed[MIRRORED] = "a disk or partition of each machine, which DRBD mirrors"
        if not settled and not self._ask.is_unattended:
            self._propose(listed, free, directories)
        # Who is not there to see the list gets no disk of a single machine by default.
        default = next(iter(shared), "") if self._ask.is_unattended else next(iter(listed), NONE)
        names = self._ask.ask(
            "disk", "disk for the mail; it is formatted when you have agreed to the last question",
            default, lambda text: self._trouble(self._hosts, text, len(directories)),
            settled=settled, listed=[*listed]).split()
        if names == [NONE]:
            raise Hopeless("there is no disk for the mail, and nothing was changed",
                           remedy="connect one of a SAN to both machines, or give each a disk, a "
                                  "partition or free space in a volume group for DRBD; then call "
                                  "'mailha setup' again")
        self.mirrored = names == [MIRRORED]
        if self.mirrored:
            drbd.require(self._hosts)
            for host in self._hosts:
                self.named[host.name] = self._of(host, free[host.name], len(directories), settled)
            if len({len(each) for each in self.named.values()}) > 1:
                raise errors.Failed("the machines have different numbers of disks for the mail",
                                    remedy="name as many on each")
            names = drbd.devices(len(self.named[self._home.name]))
        else:
            self.named = {host.name: names for host in self._hosts}
        # One directory for each disk, and all that are left for the last.
        last = len(names) - 1
        found = [Volume(name, f"{PLACE}{f'-{number + 1}' if number else ''}",
                        list(directories[number:] if number == last else [directories[number]]),
                        f"{group}{f'_{number + 1}' if number else ''}_disk")
                 for number, name in enumerate(names)]
        data.require_space(self._home, found, self._rooms(), kept)
        self.confirm(0)
        return found

    def confirm(self, seconds: float = disk.LOOK) -> None:
        """Let somebody type the name of each disk again on which there may be anything.

        seconds: how long a disk without a signature is read; with 0 some places are looked at.
        Raises errors.Failed.
        """
        if self.mirrored and all(drbd.is_made(host, list(map(disk.device, self.named[host.name])))
                                 for host in self._hosts):
            return
        if seconds and self._ask.is_unattended:
            # Nobody waits, and nobody can be asked.
            seconds = data.COPY
        for host in self._hosts if self.mirrored else [self._home]:
            for name in map(disk.device, self.named[host.name]):
                if not disk.exists(host, name):
                    continue        # a volume that is going to be made
                disk.require_free([host] if self.mirrored else self._hosts, name)
                if seconds:
                    self._terminal.say(f"Looking for data on {name} of {host.name}.")
                there = disk.content(host, name, self._mark, seconds)
                if there == disk.LABEL:
                    # An earlier call has made it, and this one goes on with it.
                    there = "the mail" if self.mirrored else ""
                if there:
                    self._terminal.warn(f"{name} on {host.name} holds {there}; all of it would be "
                                        "lost")
                    if not self._ask.repeat("erase", f"to erase {name} on {host.name}, type its "
                                            "name again", name):
                        raise errors.Failed(f"{name} holds {there}", remedy="name an empty disk")

    # What is asked

    def _propose(self, listed: Mapping[str, str], free: Mapping[str, Mapping[str, str]],
                 directories: Sequence[str]) -> None:
        """Show what there is."""
        if listed:
            self._terminal.say("These can take the mail; answer with a number or a name. A shared "
                               "disk without a serial number, as some virtual machines have it, is "
                               "not in the list; type its name.")
            self._show(listed)
        else:
            lacking = " and ".join(name for name, found in free.items() if not found)
            self._terminal.say(
                "No free disk was found that both machines see, and for DRBD, which mirrors one of "
                f"each, there is no free disk, partition or volume group on {lacking}. If there is "
                f"one all the same, type its name (or '{MIRRORED}').")
        if len(directories) > 1:
            self._terminal.say("One disk is enough. If you name several, with blanks between them, "
                               f"{directories[0]} gets the first one, and so on; the last one gets "
                               "all other directories.")

    def _show(self, listed: Mapping[str, str]) -> None:
        """Print a numbered list."""
        self._terminal.items([(f"  {number}", f"{name} ({what})")
                              for number, (name, what) in enumerate(listed.items(), 1)])

    def _of(self, host: SiteNode, free: Mapping[str, str], most: int, settled: bool) -> list[str]:
        """Return the disks of one machine that are to be mirrored."""
        if free and not settled and not self._ask.is_unattended:
            self._terminal.say(f"Free on {host.name} (of a volume group, as much as the other "
                               "machine has, or as in vg0:500G):")
            self._show(free)
        return self._ask.ask(
            f"disk.{host.name}", f"disk or partition of {host.name} for the mail",
            next(iter(free), ""), lambda text: self._trouble([host], text, most),
            settled=settled, listed=[*free]).split()

    @staticmethod
    def _trouble(hosts: Sequence[SiteNode], text: str, most: int) -> str:
        """Return what is wrong with an answer that names disks, so many at most; "" for nothing.

        Raises errors.Failed for a disk that is in use.
        """
        names = text.split()
        if len(hosts) > 1:
            if text in (MIRRORED, NONE):
                return ""
            if not all(name.startswith("/dev/") for name in names):
                return "that is no device"
        if len({disk.device(name) for name in names}) < len(names):
            return "that is one disk twice"
        for host in hosts:
            for name in names:
                disk.room(host, name)
                if name.startswith("/"):
                    disk.require_free([host], name)
        return "" if len(names) <= most else f"name {most} disks at most"

    # DRBD

    def _rooms(self) -> list[int]:
        """Return the bytes that there are for each volume: as many as both machines have."""
        return [min(sizes) for sizes in zip(*([disk.room(host, name)
                                               for name in self.named[host.name]]
                                              for host in self._hosts))]

    def resource(self) -> str:
        """Return the resource of DRBD with the disks that were named."""
        return drbd.describe(self._hosts, self._link, {
            name: [disk.device(each) for each in found] for name, found in self.named.items()})
