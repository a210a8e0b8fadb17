# SPDX-License-Identifier: GPL-2.0-or-later
"""The Cyrus-specific parts of start, stop and monitor.

A "start record" is the file in /run in which the start action notes what it has started (see
mailha.services.records).
"""

from __future__ import annotations

import os
import pwd
from typing import Mapping

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import selinux
from mailha.node.commands import ChildFailed
from mailha.node.files import FileLock
from mailha.node.machine import Machine
from mailha.node.mounts import is_below
from mailha.products.cyrus import (config_reader, damaged_mailboxes, master, profile, saslauthd,
                                   upgrade)
from mailha.products.cyrus.group import PID_DIRECTORY, RUN_DIRECTORY, Configurations, CyrusInstance
from mailha.products.cyrus.monitor import find_full
from mailha.products.cyrus.validation import CyrusValidation
from mailha.services import managers, records, release
from mailha.services.banners import BadBanner
from mailha.services.health import Health
from mailha.services.mailserver import MailServer
from mailha.services.parameters import disk_timeout
from mailha.services.release import VersionCheck
from mailha.services.service import DIRECT, SYSTEMD, Group, Service
from mailha.services.start import SHARE_OF_LOCK

SOCKETS_MODE = 0o750
"""The mode of a new socket directory: accessible to Cyrus's user and group, as in Debian."""

PARENT_MODE = 0o755
"""The mode of a socket directory's parents in /run, as for Debian's /run/cyrus.

Postfix must be able to traverse them to reach the LMTP socket.
"""


class Cyrus(MailServer):
    """One call of ocf:mailha:cyrus."""

    validates_while_running = True
    holds_up_mta = True

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine)
        self._validation = CyrusValidation(call, machine)
        self._common_lock: FileLock | None = None

    def bare_group(self) -> Group:
        """Return the group as the parameters and the profile define it.

        This is enough to find its processes, for a probe or for a stop without a start record.
        """
        return self._group(CyrusInstance(self.call).service(self.call))

    def unrecorded_group(self) -> Group:
        """Return as much of the group as can be determined without a start record.

        A probe needs only the programs. A recurring monitor also needs the addresses. If the
        configuration cannot be read, only the processes are checked, because a broken file does not
        mean that the running service has failed.
        """
        if self.call.is_probe:
            return self.bare_group()
        service = CyrusInstance(self.call).service(self.call)
        try:
            service = self.as_configured(service)
        except errors.MailhaError as error:
            self.call.log.warning(str(error))
        return self._group(service)

    def as_configured(self, service: Service) -> Service:
        """Return the instance with the listeners that cyrus.conf has now."""
        instance = CyrusInstance(self.call)
        configurations = Configurations(self.call, self.machine, instance)
        configurations.read()
        return instance.service(self.call, configurations.places)

    def _group(self, service: Service) -> Group:
        """Return a group with just this service. Without systemd, only processes are checked."""
        by_systemd = self.call.parameters["manager"] == SYSTEMD and self.machine.systemd.running()
        return Group(self.call.resource, SYSTEMD if by_systemd else DIRECT, [service])

    def check_responses(self, group: Group, states: list[Health]) -> None:
        """Check every banner, the logins, and the damaged mailboxes."""
        try:
            super().check_responses(group, states)
        except errors.Degraded:
            self._provide_logins()      # a Cyrus that stays full for hours still needs saslauthd
            raise
        self._provide_logins()
        damaged_mailboxes.require_undamaged(self.machine, group, disk_timeout(self.call))

    def find_cause(self, service: Service, error: BadBanner) -> errors.Degraded | None:
        """Return a common cause, or the service that has reached maxchild."""
        cause = super().find_cause(service, error)
        if cause is None and error.cause == "timeout":
            return find_full(self.call, self.machine, service, error.address.port)
        return cause

    def is_still_starting(self, group: Group) -> bool:
        """Return True if the master is still running the START section of cyrus.conf.

        START recovers the databases. It is worth waiting for, because an interrupted recovery would
        start over, on this node or on the other one.
        """
        return bool(self._running_start_command())

    def tolerate_outage(self, group: Group, seen: list[Health]) -> errors.Degraded | None:
        """Return a finding if the master is still running the START section, else None."""
        command = self._running_start_command()
        return errors.Degraded(
            f"Cyrus is still starting, and is not serving clients yet: {command}",
            remedy="wait for this command in the START section of cyrus.conf to finish"
        ) if command else None

    def _running_start_command(self) -> str:
        """Return the START command that is running, "" if none is."""
        process = master.find(self.machine, CyrusInstance(self.call).configuration,
                              disk_timeout(self.call))
        return master.running_start_command(self.machine, process) if process is not None else ""

    def after_start(self, group: Group) -> None:
        """Start the unit that repairs damaged mailboxes while Cyrus serves all others."""
        damaged_mailboxes.start_repair(self.call, self.machine, group)

    def group_to_stop(self) -> Group:
        """Return the group including the repair unit, which stops before Cyrus."""
        return damaged_mailboxes.with_repair_unit(self.bare_group())

    def clean_up(self, group: Group) -> None:
        """Remove the files that a start has left in /run.

        Removing the pid file is safe: the master only locks it, and never relies on its contents.
        """
        instance = CyrusInstance(self.call)
        if all(service.unit != instance.unit for service in group.services):
            return      # the instance keeps running under another resource's name
        for path in (instance.variables, instance.pid_file):
            self.machine.files.remove(path)

    def before_launch(self) -> None:
        """Release the lock that validate() took. Other instances can now see our start record."""
        if self._common_lock is not None:
            self._common_lock.release()
            self._common_lock = None

    def validate(self) -> Group:
        """Validate this node, keep the configuration that was read, and return the group.

        Two instances that share a path by mistake may start at the same time, and then neither
        would see the other. A lock that all instances share makes the second one wait until the
        first one has written its start record or has failed.
        """
        if self._common_lock is None:
            self._common_lock = records.lock_product(self.machine, profile.SOFTWARE,
                                                     self.call.time_left() * SHARE_OF_LOCK)
        self._validation = CyrusValidation(self.call, self.machine)
        try:
            return self._validation.validate()
        except errors.MailhaError:
            self.before_launch()
            raise

    def release(self, group: Group) -> VersionCheck:
        """Return the version of the master that would run."""
        return self._validation.version_check(group)

    def environment(self) -> Mapping[str, str]:
        """Return the environment for a master that runs without a unit."""
        return {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
                "LC_ALL": "C", "CYRUS_USER": self.call.parameters["user"]}

    def prepare_start(self, group: Group) -> None:
        """Create the directories that Cyrus expects, and write the unit's environment file."""
        machine, instance = self.machine, self._validation.instance
        with errors.protecting_data():
            self._prepare_upgrade()
        self._make_directories()
        try:
            self._provide_logins()
        except errors.Degraded as finding:
            self.call.log.warning(str(finding))
        if instance.alone:
            return
        for directory in (RUN_DIRECTORY, PID_DIRECTORY):
            machine.files.make_directory(directory, 0o755)
        variables = {"MASTER": instance.program, "IMAPD_CONF": instance.configuration,
                     "CYRUS_CONF": instance.services, "PID_FILE": instance.pid_file,
                     "CYRUS_USER": self.call.parameters["user"]}
        text = "".join(f"{name}={_quoted(value)}\n" for name, value in variables.items())
        machine.files.write_atomic(instance.variables, text.encode("utf-8", "surrogateescape"))

    def _prepare_upgrade(self) -> None:
        """Refuse the start if upgrading the list of mailboxes would drop a mailbox."""
        instance, imapd = self._validation.instance, self._validation.configurations.imapd
        try:
            last_release = release.read(self.machine, instance.data, disk_timeout(self.call))
        except release.RecordDamaged:
            return              # the version check has already accepted this start
        installed = self._validation.installed
        if last_release is not None and imapd is not None and installed is not None \
                and upgrade.upgrades_list(last_release.version, installed):
            paths = [f"{directory}/cyr_dbtool" for directory in instance.homes()]
            tool = next(filter(self.machine.files.exists, paths), paths[0])
            upgrade.check_upgrade(self.machine, imapd, [tool, "-C", instance.configuration],
                                  self.call.parameters["user"], self.call.time_left() / 4)

    def explain_exit(self, service: Service, release: VersionCheck | None) -> str:
        """Return the last two errors that the master logged before it exited; "" if none.

        The master logs to syslog with severity levels; its exit code is meaningless. The last line
        usually reports the exit, and the line before it gives the cause.
        """
        if self.call.parameters["manager"] == DIRECT:
            output = managers.output_path(self.call.resource, service)
            try:
                lines = self.machine.files.read(output).decode("utf-8", "replace").splitlines()
            except (OSError, errors.MailhaError):
                return ""
        else:
            lines = managers.journal_lines(self.machine, service.unit, self.begin, "err")
        messages = [text for text in map(managers.printable_line, lines) if text]
        return "; ".join(dict.fromkeys(messages[-2:]))

    def _provide_logins(self) -> None:
        """Start saslauthd if Cyrus uses it and it is not running.

        Raises errors.Degraded if it cannot be started. This is not a failure, because Cyrus can
        still receive mail while no user can log in.
        """
        call, machine = self.call, self.machine
        try:
            imapd = config_reader.read_imapd(machine, CyrusInstance(call).configuration,
                                             disk_timeout(call))
        except errors.MailhaError as error:
            call.log.warning(str(error))
            return
        if imapd.saslauthd:
            saslauthd.ensure_running(machine, imapd.saslauthd,
                                     min(saslauthd.START_TIMEOUT, call.time_left() / 4))

    def _make_directories(self) -> None:
        """Create the missing directories for the master's sockets. Raises errors.Failed.

        If a socket's directory is missing, the master skips the service and merely logs the fact.
        Directories in /run disappear at every boot, and a new instance does not yet have the ones
        in configdirectory.
        """
        machine, user = self.machine, self.call.parameters["user"]
        configurations = self._validation.configurations
        imapd = configurations.imapd
        directories = {place.path.rpartition("/")[0]
                       for place in configurations.places if place.path}
        socket_directories = set(directories)
        if imapd is not None:
            # These hold the database timestamps, and the sockets of idled and other daemons.
            directories |= {imapd.directory + "/db", imapd.directory + "/socket"}
            # Cyrus creates only the last component of a path, which is not enough in /run.
            directories |= {use.path.rpartition("/")[0] for use in imapd.uses
                            if use.path.startswith(profile.MEMORY)}

        def make() -> bytes:
            entry = pwd.getpwnam(user)
            for directory in sorted({ancestor for path in directories
                                     for ancestor in _with_parents(path)}):
                is_parent = directory.startswith(profile.MEMORY) \
                    and directory not in socket_directories \
                    and any(is_below(path, directory) for path in directories)
                _make(machine, directory, PARENT_MODE if is_parent else SOCKETS_MODE,
                      entry.pw_uid, entry.pw_gid)
            return b""

        try:
            machine.children.bounded(make, timeout=disk_timeout(self.call))
        except ChildFailed as error:
            raise errors.Failed(
                f"cannot create the directories {', '.join(sorted(directories))}: {error.reason}",
                remedy="check whether the disk is full or read-only") from None


def _with_parents(directory: str) -> list[str]:
    """Return a directory and all its parents except "/"."""
    parts = directory.split("/")
    return ["/".join(parts[:number + 1]) for number in range(1, len(parts))]


def _make(machine: Machine, path: str, mode: int, user: int, group: int) -> None:
    """Create a directory that the user owns. An existing directory is not changed."""
    directory = machine.root + path
    if os.path.isdir(directory):
        return
    os.mkdir(directory)
    selinux.label_directory(machine, path)
    # A separate chmod, because Pacemaker runs agents with umask 026.
    os.chmod(directory, mode)
    os.chown(directory, user, group)


def _quoted(value: str) -> str:
    """Quote a value for a systemd EnvironmentFile=. The value must not contain quotes."""
    return '"' + value.replace("\\", "\\\\").replace("$", "\\$") + '"'
