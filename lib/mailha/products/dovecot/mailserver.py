# SPDX-License-Identifier: GPL-2.0-or-later
"""The Dovecot-specific parts of start, stop and monitor.

Dovecot counts as working only if it can look up its users.
"""

from __future__ import annotations

import os
from typing import Collection

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.files import resource_path
from mailha.node.machine import Machine
from mailha.products.dovecot import doveconf, last_pause, limits, locks, places, userdb
from mailha.products.dovecot.profile import NAME, SERVICE
from mailha.products.dovecot.validation import DovecotValidation, require_mail_disks
from mailha.services import causes, health, managers, records, silence
from mailha.services.banners import BadBanner
from mailha.services.health import Health
from mailha.services.mailserver import MailServer
from mailha.services.parameters import disk_timeout
from mailha.services.release import VersionCheck
from mailha.services.service import SYSTEMD, Group, Service

SAVED_USERS_DIRECTORY = "/run/mailha/dovecot-users"
"""Contains one file for each resource, with a few users whom the start action has found.

The monitor looks these users up again.
"""
MAX_SAVED_USERS = 5

USER_TIMEOUT = 10.0
"""Timeout for one query of the user database, which may be on a remote server, in seconds."""

FATAL = "Fatal: "
"""The prefix of the message that a Dovecot program logs before it exits."""


class Dovecot(MailServer):
    """One call of ocf:mailha:dovecot."""

    validates_while_running = True
    holds_up_mta = True

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine)
        self._validation = DovecotValidation(call, machine)
        self._users: dict[str, dict[str, str]] = {}

    def bare_group(self) -> Group:
        """Return a group containing just Dovecot, with the package defaults."""
        return Group(self.call.resource, SYSTEMD, [SERVICE])

    def validate(self) -> Group:
        """Validate this node, keep the settings, and return the group."""
        self._validation = DovecotValidation(self.call, self.machine, self.checked_cib)
        return self._validation.validate()

    def release(self, group: Group) -> VersionCheck | None:
        """Return the version check; None outside a cluster or if the cluster mounts no disk."""
        return self._validation.version_check(group)

    # start

    def prepare_start(self, group: Group) -> None:
        """Create the directories of the sockets, and remove the locks that a crash has left."""
        self._make_socket_directories()
        try:
            self._remove_stale_locks(group)
        except errors.Failed as error:
            self.call.log.warning(f"cannot search for stale lock files: {error}")

    def _remove_stale_locks(self, group: Group) -> None:
        """Remove the lock files on the mail disks, unless Dovecot is running. Raises errors.Failed.

        The user database cannot be queried yet, so the cluster's disk is searched as well as the
        disks that the settings name.
        """
        disks = [*dict.fromkeys(filter(None, [*group.mount_points, self._validation.disk]))]
        timeout = disk_timeout(self.call)
        if not disks or any(state.processes for state in health.read_states(
                self.machine, group, timeout=timeout, sockets=False)):
            return
        removed, is_complete = locks.remove_stale(self.machine, disks, timeout)
        for path in removed:
            self.call.log.info(f"removed the stale lock file {path}")
        if not is_complete:
            self.call.log.info(f"the search for stale lock files in {errors.join_names(disks)} "
                               f"reached its limit of {locks.SEARCH_TIME:g} s")

    def _make_socket_directories(self) -> None:
        """Make sure that each socket's directory exists, because Dovecot exits otherwise.

        Most sockets are in Postfix's queue directory, which Postfix does not create until it is
        first started. So 'postfix check' is run to create it.
        """
        machine = self.machine
        directories = {os.path.dirname(path) for path in self._validation.settings.unix_listeners()}
        if all(map(machine.files.exists, directories)):
            return
        try:
            machine.children.run(["postfix", "check"], timeout=self.call.time_left() / 2,
                                 accept=range(256))
        except ChildFailed as error:
            self.call.log.warning(error.reason)
        missing = [path for path in sorted(directories) if not machine.files.exists(path)]
        if missing:
            raise errors.NotAllowedHere(
                f"{missing[0]} does not exist, and Dovecot must create a socket there",
                remedy="create it, or remove the socket from Dovecot's configuration")

    def check_ready(self, service: Service, timeout: float) -> None:
        """Raise errors.Failed until Dovecot answers and finds its users.

        If LMTP does not know a user, Postfix bounces that user's mail within a second. So Dovecot
        is stopped at once if it rejects its users.
        """
        super().check_ready(service, timeout)
        try:
            self._users = self._find_users(_userdb_socket(service))
        except errors.NotAllowedHere:
            self._stop_now(service)
            raise
        except userdb.UserdbUnavailable as error:
            if full := self._find_full(service, limits.SHARED_SERVICES):
                self.call.log.warning(str(full))
                return
            logged = self.explain_exit(service, None)
            if FATAL not in logged:
                raise
            raise errors.Failed(f"{error.reason}; Dovecot logged: {logged}") from None

    def _find_users(self, socket: str) -> dict[str, dict[str, str]]:
        """Return a sample of users, each with its fields from the user database.

        Raises userdb.UserdbUnavailable, or errors.NotAllowedHere if LMTP rejects all listed users.
        """
        machine, timeout = self.machine, min(USER_TIMEOUT, max(1.0, self.call.time_left() / 4))
        # If the user file is missing, Dovecot answers the first lookup with "not found" instead of
        # an error. So begin with a lookup whose result is not used.
        userdb.find(machine, socket, userdb.UNKNOWN_USER, timeout)
        try:
            names = userdb.names(machine, socket, timeout)
        except userdb.UserdbUnavailable:
            names = []      # lookups work, but listing thousands of users may time out
        answers = {name: userdb.find(machine, socket, name, timeout) for name in names}
        users = {name: user for name, user in answers.items() if user is not None}
        refused = [name for name in names if name not in users]
        if refused and not users:
            raise errors.NotAllowedHere(
                f"Dovecot rejects mail for {errors.join_names(refused)}, although its user "
                "database lists them, so that mail would bounce",
                remedy="check auth_username_format in 'doveconf -n', including under 'protocol "
                       "lmtp', where Debian 13 strips the domain")
        if refused:
            self.call.log.warning(f"Dovecot rejects mail for {errors.join_names(refused)}, "
                                  "although its user database lists them")
        return users

    def _stop_now(self, service: Service) -> None:
        """Stop Dovecot before Postfix delivers to it. Pacemaker's stop follows a moment later."""
        self.machine.systemd.stop(service.unit, timeout=max(1.0, self.call.time_left() / 4))

    def explain_exit(self, service: Service, release: VersionCheck | None) -> str:
        """Return Dovecot's last fatal log message, or else its last log line."""
        lines = managers.journal_lines(self.machine, service.unit, self.begin)
        fatal = [line for line in lines if FATAL in line]
        return next(filter(None, map(managers.printable_line, reversed(fatal or lines))), "")

    def after_start(self, group: Group) -> None:
        """Raise NotMounted if the user database puts mail on a system disk.

        Also record, for the monitor, the users that were found and the disks that hold their mail.
        """
        settings = self._validation.settings
        users = self._users.values()
        try:
            mount_points = require_mail_disks(
                self.call, self.machine,
                [path for user in users for path in places.of_user(settings, user)],
                places.mailboxes(settings, users))
        except errors.MailhaError:
            self._stop_now(group.services[0])
            raise
        records.write(self.machine, group._replace(
            mount_points=[*dict.fromkeys([*group.mount_points, *mount_points])]))
        self.machine.files.make_directory(SAVED_USERS_DIRECTORY)
        self.machine.files.write_atomic(
            resource_path(SAVED_USERS_DIRECTORY, self.call.resource),
            "".join(f"{name}\n" for name in [*self._users][:MAX_SAVED_USERS]).encode())

    # monitor

    def as_configured(self, service: Service) -> Service:
        """Return Dovecot with the listeners that doveconf prints now."""
        self._validation.settings = doveconf.read(self.machine, self.question_timeout())
        return self._validation.service(NAME)

    def check_responses(self, group: Group, states: list[Health]) -> None:
        """Read the banners, and look up users.

        Dovecot still sends banners when its user database is unavailable. That is only reported as
        "degraded": the cause is a separate server or an edited file, so restarting Dovecot would
        not help, and would end all sessions.
        """
        super().check_responses(group, states)
        service = group.services[0]
        socket = _userdb_socket(service)
        if not socket:
            return          # no start was recorded
        timeout = max(1.0, self.call.time_left() / 4)
        names = self._saved_users() or [userdb.UNKNOWN_USER]
        try:
            users = [userdb.find(self.machine, socket, name, timeout) for name in names]
        except userdb.UserdbUnavailable as error:
            if stopped := causes.describe_stopped_process(self.machine, service):
                raise silence.recover(self.call, self.machine, stopped) from None
            full = self._find_full(service, limits.SHARED_SERVICES)
            raise full or _database_finding(error) from None
        if names != [userdb.UNKNOWN_USER] and not any(user is not None for user in users):
            raise errors.Degraded(
                f"Dovecot no longer finds {errors.join_names(names)}, and rejects their mail",
                remedy="check its user database; their mail will bounce until this is fixed")
        # No banner shows a limit on a TLS port, or one that clients meet after their login.
        if full := self._find_full(service, limits.CLIENT_SERVICES):
            raise full

    def find_cause(self, service: Service, error: BadBanner) -> errors.Degraded | None:
        """Return why Dovecot sends no banner although its master and its auth process work."""
        common = super().find_cause(service, error)
        if error.cause in ("slow", "answer") or common is None and error.is_down:
            return common
        machine, services = self.machine, self._read_limits(service)
        if full := limits.find_full(services, limits.SHARED_SERVICES):
            return full
        try:
            userdb.find(machine, _userdb_socket(service), userdb.UNKNOWN_USER,
                        self.question_timeout())
        except userdb.UserdbUnavailable as failure:
            if failure.is_silent \
                    and not doveconf.read(machine, self.question_timeout()).has_database_server():
                return None
            return _database_finding(failure)
        name = limits.SERVICE_BY_PROTOCOL.get(error.address.protocol, "")
        # The master also disconnects the clients of a service that hangs in its start.
        return limits.find_full(services, [name]) \
            or (common if isinstance(common, causes.Obstacle) else None)

    def _read_limits(self, service: Service) -> list[limits.ServiceStatus]:
        """Return the status of Dovecot's services. Raises errors.Failed."""
        path = f"{os.path.dirname(_userdb_socket(service))}/{limits.SOCKET}"
        return limits.read(self.machine, path, self.question_timeout())

    def _find_full(self, service: Service, names: Collection[str]) -> errors.Degraded | None:
        """Return a finding if one of the named services is full, and turns clients away."""
        try:
            services = self._read_limits(service)
        except errors.Failed as error:
            self.call.log.debug(f"cannot read Dovecot's limits: {error}")
            return None
        refusing = [status for status in services if status.is_full and status.was_full]
        return limits.find_full(refusing, names)

    def _saved_users(self) -> list[str]:
        """Return the users that the start action saved."""
        try:
            return self.machine.files.read(
                resource_path(SAVED_USERS_DIRECTORY, self.call.resource)).decode().split("\n")[:-1]
        except OSError:
            return []

    # stop

    def while_stopping(self, state: Health) -> None:
        """Do not wait for a master that only sleeps."""
        base_directory = os.path.dirname(_userdb_socket(state.service))
        try:
            if base_directory and last_pause.end(self.machine, state, base_directory):
                self.call.log.info("all sessions have ended; sent SIGUSR2 to the sleeping master")
        except (errors.MailhaError, OSError) as error:
            self.call.log.debug(f"waiting for the master: {error}")

    def clean_up(self, group: Group) -> None:
        """Remove the file with the saved users."""
        self.machine.files.remove(resource_path(SAVED_USERS_DIRECTORY, self.call.resource))


def _database_finding(error: userdb.UserdbUnavailable) -> errors.Degraded:
    return errors.Degraded(
        f"{error.reason}: no user can log in, and mail is deferred",
        remedy="check the database server; Dovecot recovers automatically when it is back")


def _userdb_socket(service: Service) -> str:
    """Return the socket of the user database; "" if it is unknown."""
    return next((endpoint.host
                 for endpoint in service.extra_banners if endpoint.protocol == "connect"), "")
