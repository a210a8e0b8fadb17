# SPDX-License-Identifier: GPL-2.0-or-later
"""What is particular about Cyrus among the mail servers."""

from __future__ import annotations

import os
import pwd
from typing import Mapping

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.files import FileLock
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.cyrus import (config_reader, damaged_mailboxes, master, profile, saslauthd,
                                   upgrade)
from mailha.products.cyrus.group import PID_DIRECTORY, RUN_DIRECTORY, Configurations, Instance
from mailha.products.cyrus.monitor import check_greetings
from mailha.products.cyrus.validation import CyrusExamination
from mailha.services import managers, records, release
from mailha.services.evidence import Health
from mailha.services.mailserver import MailServer
from mailha.services.parameters import disk_timeout
from mailha.services.release import VersionCheck
from mailha.services.service import DIRECT, SYSTEMD, Group, Service
from mailha.services.start import SHARE_OF_LOCK

SOCKETS_MODE = 0o750
"""Of a directory for sockets that has to be made: the user of Cyrus and its group, as in Debian."""

WAY_MODE = 0o755
"""Of one in /run that only leads to it, as Debian's /run/cyrus: Postfix has to pass."""


class Cyrus(MailServer):
    """One call of ocf:mailha:cyrus."""

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine)
        self._examination = CyrusExamination(call, machine)
        self._common_lock: FileLock | None = None
        self._installed: Version | None = None

    def bare_group(self) -> Group:
        """Return the group as parameters and profile tell it.

        Enough to find its processes: for a probe, and for a stop without a record.
        """
        return self._group(Instance(self.call).service(self.call))

    def unrecorded_group(self) -> Group:
        """Return the group where no start has left its record, as well as it can be known.

        For a probe its programs are enough. A recurring monitor also wants the addresses; where the
        configuration does not tell them, the processes have to do, since a broken file is no reason
        to doubt a service that serves.
        """
        if self.call.is_probe:
            return self.bare_group()
        instance = Instance(self.call)
        configurations = Configurations(self.call, self.machine, instance)
        try:
            configurations.read()
        except errors.MailhaError as error:
            self.call.log.warning(str(error))
        return self._group(instance.service(self.call, configurations.places))

    def _group(self, service: Service) -> Group:
        """Return the group of the one service; without systemd only processes can be looked at."""
        by_systemd = self.call.parameters["manager"] == SYSTEMD and self.machine.systemd.running()
        return Group(self.call.resource, SYSTEMD if by_systemd else DIRECT, [service])

    def check_answers(self, group: Group, seen: list[Health]) -> None:
        """Read every greeting, and see to the logins and to mailboxes that were closed."""
        check_greetings(self.call, self.machine, group, seen)
        self._provide_logins()
        damaged_mailboxes.require_open(self.machine, group, disk_timeout(self.call))

    def still_prepares(self, group: Group) -> bool:
        """Return whether the master has not come to the end of START in cyrus.conf.

        That recovers the databases. Cut short, it would begin again, here and on the other node.
        """
        return bool(self._preparing())

    def excuse(self, group: Group, seen: list[Health]) -> errors.Degraded | None:
        """Return that the master is at work on START, None if it is not."""
        command = self._preparing()
        return errors.Degraded(f"Cyrus still prepares its start, and serves nobody: {command}",
                               remedy="let it end; it stands in START of cyrus.conf") \
            if command else None

    def _preparing(self) -> str:
        """Return the command of START that runs, "" for none."""
        process = master.find(self.machine, Instance(self.call).configuration,
                              disk_timeout(self.call))
        return master.preparing(self.machine, process) if process is not None else ""

    def end(self, group: Group) -> None:
        """Let the mailboxes be opened that a power cut has closed, while all others are served."""
        damaged_mailboxes.start_mending(self.call, self.machine, group)

    def group_to_stop(self) -> Group:
        """Return the group with the mending of mailboxes, which ends before Cyrus does."""
        return damaged_mailboxes.with_mending(self.bare_group())

    def tidy_up(self, group: Group) -> None:
        """Remove what a start has left in /run.

        The master's own pid file is locked, never believed.
        """
        instance = Instance(self.call)
        for path in (instance.variables, instance.pid_file):
            self.machine.files.remove(path)

    def prepared(self) -> None:
        """Release the lock that all instances have in common: ours has its record now."""
        if self._common_lock is not None:
            self._common_lock.release()
            self._common_lock = None

    def examine(self) -> Group:
        """Return the group as this node would run it, and keep what was read for it.

        Two instances that share a path by mistake may be started in the same second: the second one
        examines the others only when the first one has its record, or has failed.
        """
        if self._common_lock is None:
            self._common_lock = records.take_common(self.machine, profile.SOFTWARE,
                                                    self.call.left() * SHARE_OF_LOCK)
        self._examination = CyrusExamination(self.call, self.machine)
        try:
            return self._examination.examine()
        except errors.MailhaError:
            self.prepared()
            raise

    def release(self, group: Group) -> VersionCheck:
        """Return the version of the master that would run."""
        its = self._examination.instance
        self._installed = master.version(self.machine, its.program, its.configuration,
                                         disk_timeout(self.call))
        return VersionCheck(self.call, self.machine, self._installed, product="Cyrus",
                            software=profile.SOFTWARE, directory=its.data)

    def environment(self) -> Mapping[str, str]:
        """Return what a master that no unit runs is given."""
        return {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
                "LC_ALL": "C", "CYRUS_USER": self.call.parameters["user"]}

    def make_room(self, group: Group) -> None:
        """Make directories that Cyrus expects, and tell the unit what to run."""
        machine, its = self.machine, self._examination.instance
        self._prepare_upgrade()
        self._make_directories()
        try:
            self._provide_logins()
        except errors.Degraded as finding:
            self.call.log.warning(str(finding))
        if its.alone:
            return
        for directory in (RUN_DIRECTORY, PID_DIRECTORY):
            machine.files.make_directory(directory, 0o755)
        lines = {"MASTER": its.program, "IMAPD_CONF": its.configuration,
                 "CYRUS_CONF": its.services, "PID_FILE": its.pid_file,
                 "CYRUS_USER": self.call.parameters["user"]}
        text = "".join(f"{name}={_quoted(value)}\n" for name, value in lines.items())
        machine.files.write_atomic(its.variables, text.encode("utf-8", "surrogateescape"))

    def _prepare_upgrade(self) -> None:
        """Refuse an upgrade of the list of mailboxes that would lose one of them."""
        its, imapd = self._examination.instance, self._examination.configurations.imapd
        try:
            before = release.read(self.machine, its.data, disk_timeout(self.call))
        except release.RecordDamaged:
            return              # accepted all the same
        if before is not None and imapd is not None and self._installed is not None \
                and upgrade.concerns(before.version, self._installed):
            tool = f"{its.program.rpartition('/')[0]}/cyr_dbtool"
            try:
                upgrade.examine(self.machine, imapd, [tool, "-C", its.configuration],
                                self.call.parameters["user"], self.call.left() / 4)
            except errors.Failed as error:
                self.call.log.warning(f"nobody knows whether the upgrade drops mailboxes: {error}")

    def explain(self, service: Service, release: VersionCheck | None) -> str:
        """Return the last two errors that the master logged before it ended, "" if there are none.

        It logs to syslog, with a severity; its exit code says nothing. The last one mostly says
        that it ends, the one before says why.
        """
        if self.call.parameters["manager"] == DIRECT:
            output = managers.output_path(self.call.resource, service)
            try:
                lines = self.machine.files.read(output).decode("utf-8", "replace").splitlines()
            except (OSError, errors.MailhaError):
                return ""
        else:
            lines = managers.lines(self.machine, service.unit, self.begin, "err")
        found = [text for text in map(managers.plain, lines) if text]
        return "; ".join(dict.fromkeys(found[-2:]))

    def _provide_logins(self) -> None:
        """Start saslauthd where Cyrus asks it for passwords and it does not run.

        Raises errors.Degraded if it cannot be started: "no logins" must not become "no mail".
        """
        call, machine = self.call, self.machine
        try:
            imapd = config_reader.read_imapd(machine, Instance(call).configuration,
                                             disk_timeout(call))
        except errors.MailhaError as error:
            call.log.warning(str(error))
            return
        if imapd.saslauthd:
            saslauthd.provide(machine, imapd.saslauthd, min(saslauthd.START, call.left() / 4))

    def _make_directories(self) -> None:
        """Make what is missing of the directories in which the master shall make sockets.

        Without one it leaves out the service with a line in its log. In /run they are gone after
        each boot; in configdirectory a new instance has none. Raises errors.Failed.
        """
        machine, user = self.machine, self.call.parameters["user"]
        configurations = self._examination.configurations
        imapd = configurations.imapd
        wanted = {place.path.rpartition("/")[0] for place in configurations.places if place.path}
        sockets = set(wanted)
        if imapd is not None:
            # Where its databases have their stamps, and idled and the others their sockets.
            wanted |= {imapd.directory + "/db", imapd.directory + "/socket"}
            # Cyrus makes the last part of a path itself, which in /run is not enough.
            wanted |= {use.path.rpartition("/")[0] for use in imapd.uses
                       if use.path.startswith(profile.MEMORY)}

        def make() -> bytes:
            entry = pwd.getpwnam(user)
            for directory in sorted({way for each in wanted for way in _ways(each)}):
                leads_on = directory.startswith(profile.MEMORY) and directory not in sockets \
                    and any(each.startswith(directory + "/") for each in wanted)
                _make(machine.root + directory, WAY_MODE if leads_on else SOCKETS_MODE,
                      entry.pw_uid, entry.pw_gid)
            return b""

        try:
            machine.children.bounded(make, timeout=disk_timeout(self.call))
        except ChildFailed as error:
            raise errors.Failed(f"cannot make the directories {', '.join(sorted(wanted))}: "
                                f"{error.reason}", remedy="see whether the disk is full or "
                                "read-only") from None


def _ways(directory: str) -> list[str]:
    """Return a directory and all above it, without the root."""
    parts = directory.split("/")
    return ["/".join(parts[:number + 1]) for number in range(1, len(parts))]


def _make(directory: str, mode: int, user: int, group: int) -> None:
    """Make a directory for the user; one that is there stays as it is."""
    if os.path.isdir(directory):
        return
    os.mkdir(directory)
    # After it is made, because Pacemaker runs agents with umask 026.
    os.chmod(directory, mode)
    os.chown(directory, user, group)


def _quoted(value: str) -> str:
    """Return a value as systemd reads it in an EnvironmentFile=. No value has quotes."""
    return '"' + value.replace("\\", "\\\\").replace("$", "\\$") + '"'
