# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether this node is fit to run an instance of Cyrus, beside those that run here already."""

from __future__ import annotations

import os
from typing import Iterable, Iterator

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import mounts
from mailha.node.cgroups import usual
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.sockets import listens
from mailha.products.cyrus import config_reader, conflicts, files, master
from mailha.products.cyrus.conflicts import Claim
from mailha.products.cyrus.group import NAME, Configurations, Instance
from mailha.products.cyrus.imapd import TRANSIENT, ConfigurationUnusable, Hidden, Imapd, Missing
from mailha.services import records
from mailha.services.parameters import disk_timeout
from mailha.services.service import SYSTEMD, Group, Listening, Service
from mailha.services.validation import Examination


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield what validate-all finds, the gravest first; a user who is not root sees less."""
    try:
        examination = CyrusExamination(call, machine)
        for finding in examination.findings():
            if not isinstance(finding, Hidden) or os.geteuid() == 0:
                yield finding
        for name, meant in examination.misspelt().items():
            call.log.warning(f"{examination.instance.configuration}: Cyrus knows no option {name}, "
                             f"and ignores it; write {meant} if you mean that")
    except errors.MailhaError as error:
        yield error


def dangers(call: Call, machine: Machine) -> list[tuple[str, str, str]]:
    """Return what the next start would refuse, or else ignore: each with damage and remedy.

    Raises errors.Failed.
    """
    examination = CyrusExamination(call, machine)
    fault = _refusal(examination, is_active=records.is_active(machine, call.resource))
    if fault is not None:
        return [(f"a configuration that its next start refuses ({fault.reason})",
                 f"after a restart or a failover '{call.resource}' does not start, and nobody gets "
                 "mail", fault.remedy)]
    return [(f"an unknown option {name} in {examination.instance.configuration}",
             "it is ignored", f"write {meant} if you mean that")
            for name, meant in examination.misspelt().items()]


def _refusal(examination: CyrusExamination, *, is_active: bool) -> ConfigurationUnusable | None:
    """Return what the next start would have against the configuration, None if nothing is known.

    On a standby node only the text counts, if it is there: all else may lie on the shared disk.
    """
    found: Iterable[errors.MailhaError]
    if is_active:
        found = examination.configuration()
    else:
        try:
            found = examination.entries(examination.configurations.read())
        except Missing:
            return None
        except ConfigurationUnusable as error:
            found = [error]
    return next((each for each in found
                 if isinstance(each, ConfigurationUnusable) and not isinstance(each, Hidden)), None)


class CyrusExamination(Examination):
    """One examination of whether this node is fit to run the instance.

    instance: where its things are, the program found. configurations: what its files say.
    """

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine, [NAME], manager=call.parameters["manager"])
        self.instance = Instance(call)
        self.configurations = Configurations(call, machine, self.instance)

    def findings(self) -> Iterator[errors.MailhaError]:
        """Yield what keeps the instance from running here, the gravest first.

        The disk before the files, since these lie on it: what is not mounted yet is not missing.
        """
        yield from self.software()
        if self.instance.data:
            yield from self.data()
        yield from self.configuration()
        yield from self.sharing()
        yield from self.addresses()
        yield from self._ports_taken()

    def examine(self) -> Group:
        """Return the group as this node would run it.

        Raises the first finding, as ever; what else the configuration has against it is logged, so
        that nobody has to try again for each line.
        """
        first: errors.MailhaError | None = None
        for finding in self.findings():
            if first is None:
                first = finding
            elif isinstance(finding, ConfigurationUnusable):
                self._call.log.error(str(finding))
            if not isinstance(first, ConfigurationUnusable):
                break
        if first is not None:
            raise first
        return self.group()

    def service(self, name: str) -> Service:
        """Return the instance with what its configuration says."""
        return self.instance.service(self._call, self.configurations.places)

    def package(self, name: str) -> str:
        """Return the package that brings the unit."""
        return "Cyrus" if self.instance.alone else "mailha's package again"

    def without_units(self) -> str:
        """Return how an instance is run without systemd."""
        return "" if self.instance.alone else "set manager=direct"

    def source(self, name: str) -> str:
        """Return the file that says on which addresses it listens."""
        return self.instance.services

    def data_directory(self) -> str:
        """Return the directory of the data: where below the tree a disk is mounted, or the tree."""
        its = self.instance
        if its.root and its.data == its.root:
            inner = its.root + "/data"
            if mounts.is_mountpoint(self._machine, inner):
                its.data = inner
        return its.data

    def data_paths(self) -> Iterator[tuple[str, str]]:
        """Yield what lasts, with the file that names it."""
        for use in self.configurations.imapd.uses if self.configurations.imapd is not None else ():
            if use.purpose != TRANSIENT:
                yield use.path, self.instance.configuration

    def software(self) -> Iterator[errors.MailhaError]:
        """Find a unit that is not there; the programs may lie on the disk, and are looked for
        after it."""
        if self.manager == SYSTEMD:
            yield from super().software()

    def configuration(self) -> Iterator[errors.MailhaError]:
        """Find a master that is not there, and what is wrong with the two files."""
        call, machine, its = self._call, self._machine, self.instance
        try:
            its.program = master.installed(machine, its.directories(call), disk_timeout(call))
            imapd = self.configurations.read()
        except ConfigurationUnusable as error:
            yield error
            yield from error.others
            return
        except errors.MailhaError as error:
            yield error
            return
        for warning in self.configurations.warnings:
            call.log.warning(warning)
        refused = master.complaint(machine, its.program, its.configuration, disk_timeout(call))
        if refused:
            yield ConfigurationUnusable(f"Cyrus refuses {its.configuration}: {refused}",
                                        remedy="correct it")
        yield from self.entries(imapd)
        if its.data:
            yield from self._own_disks()
        else:
            its.data = imapd.directory
            yield from self.data()
        try:
            files.require_owner(machine, imapd, call.parameters["user"], disk_timeout(call))
            files.require_list_of_mailboxes(machine, imapd, disk_timeout(call))
        except errors.MailhaError as error:
            yield error
        yield from self._named(imapd)

    def misspelt(self) -> dict[str, str]:
        """Return the misspelt options of an imapd.conf that was read, with those that are meant.

        No start is refused for one.
        """
        its = self.instance
        if not its.program or self.configurations.imapd is None:
            return {}
        return master.misspelt(self._machine, its.program, its.configuration, its.services,
                               disk_timeout(self._call))

    def entries(self, imapd: Imapd) -> Iterator[ConfigurationUnusable]:
        """Find what is wrong with the two files that were read, by their text alone."""
        read, its = self.configurations, self.instance
        yield from conflicts.findings(read.entries, read.places, path=its.services,
                                      configuration=its.configuration,
                                      address=self._call.parameters["ip"])
        yield from conflicts.partitions(read.entries, imapd)

    def _named(self, imapd: Imapd) -> Iterator[errors.MailhaError]:
        """Find programs, certificates and passwords that are named and not there."""
        call, machine, its = self._call, self._machine, self.instance
        timeout = disk_timeout(call)
        try:
            found = [*files.missing_programs(machine, self.configurations.entries, its.homes(),
                                             timeout),
                     *files.unreadable_files(machine, imapd, self.configurations.places,
                                             call.parameters["user"], timeout)]
        except ChildFailed as error:
            yield errors.Failed(f"cannot look at what {its.services} and {imapd.path} name: "
                                f"{error.reason}", remedy="see whether their disks are well")
            return
        for finding, is_grave in found:
            if is_grave:
                yield finding
            else:
                call.log.warning(str(finding))

    def _own_disks(self) -> Iterator[errors.MailhaError]:
        """Find data beside the tree that is on the node's own disk; now it is known where it is."""
        if not self._call.parameters["require_mount"]:
            return
        try:
            for path, source in self.data_paths():
                self._refuse_own_disk(source, path, self.instance.data)
        except errors.MailhaError as error:
            yield error

    def sharing(self) -> Iterator[errors.MailhaError]:
        """Find another instance on this node that has a path of ours, or our configuration."""
        imapd = self.configurations.imapd
        if imapd is None:
            return
        own = conflicts.claims(imapd, self.configurations.places)
        for resource, service in records.services_of_others(self._machine, self._call.resource):
            if service.name != NAME or service.option != "-C" \
                    or not (records.lives(self._machine, service)
                            or records.is_held(self._machine, resource)):
                continue        # nothing lives of it, and no start of it is under way
            if service.configuration == self.instance.configuration:
                yield errors.NotAllowedHere(
                    f"'{resource}' runs on this node with the same {service.configuration}",
                    remedy="one instance belongs into one resource only")
                continue
            finding = conflicts.conflict(own, self._claims_of(service), resource)
            if finding is not None:
                yield finding
        if self.instance.root:
            name = self.instance.root.rpartition("/")[2]
            # The other instance may be on another node now, and come here when that is dead.
            for claim in conflicts.outside(own, self.instance.root):
                if name not in claim.path and self._call.resource not in claim.path:
                    self._call.log.warning(
                        f"{claim.place}: '{claim.path}' is not in {self.instance.root} and does "
                        f"not have its name; if another instance has it, too, the two cannot run "
                        "on one node")

    def _claims_of(self, service: Service) -> list[Claim]:
        """Return the paths of another instance; its sockets are known from its record."""
        found = [Claim(path, f"a service of {service.configuration}")
                 for path in service.pipes]
        try:
            imapd = config_reader.read_imapd(self._machine, service.configuration,
                                             disk_timeout(self._call))
        except errors.MailhaError as error:
            self._call.log.warning(f"cannot compare paths with the other instance: {error}")
            return found
        return [*conflicts.claims(imapd, ()), *found]

    def _ports_taken(self) -> Iterator[errors.MailhaError]:
        """Find listeners on our addresses; Cyrus would leave out the service silently."""
        wanted = self.instance.service(self._call, self.configurations.places).listens
        if not wanted:
            return
        here = self._machine.sockets.listeners()
        for each in wanted:
            inodes = {one.inode for one in here if listens(one, each.host, each.port)}
            finding = self._taken(each, inodes) if inodes else None
            if finding is not None:
                yield finding
                return      # the others are mostly taken by the same one

    def _taken(self, each: Listening, inodes: set[int]) -> errors.MailhaError | None:
        """Return the finding about a port with listeners; None if they are our own."""
        for process in self._machine.processes.all():
            if not process.alive \
                    or not inodes & self._machine.sockets.owned_inodes(process.pid, inodes):
                continue
            its = self.instance.service(self._call)
            in_unit = usual(its.unit) == process.cgroup()
            if in_unit or process.executable in its.programs() and its.claims(process):
                return None
            remedy = "end it and see what has started it"
            if master.is_program(process.executable) and not self.instance.alone:
                remedy += "; the distribution's own cyrus-imapd.service must be disabled"
            return errors.Failed(
                f"{each} is taken by {process.executable or process.command} (process "
                f"{process.pid}, {process.cgroup() or 'control group unknown'})", remedy=remedy)
        return errors.Failed(f"somebody listens on {each} already",
                             remedy="see 'ss -ltnp' for who it is, and end it")
