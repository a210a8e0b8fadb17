# SPDX-License-Identifier: GPL-2.0-or-later
"""The MailServer subclass for Kopano: lists its services, prepares a start, explains failures."""

from __future__ import annotations

from typing import Any, Mapping

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.kopano import busy, files, logs, monitor, soap
from mailha.products.kopano.configuration import ServiceConfiguration
from mailha.products.kopano.group import configurations, installed_version, manager, service
from mailha.products.kopano.validation import KopanoValidation
from mailha.products.mariadb import database
from mailha.services import records, synchronous
from mailha.services.banners import BadBanner
from mailha.services.health import Health
from mailha.services.mailserver import MailServer
from mailha.services.managers import output_path
from mailha.services.release import VersionCheck
from mailha.services.service import DIRECT, Group, Service

# Seconds between attempts to connect to an unreachable database. The pause grows, because MySQL
# blocks a host after too many failed connections (max_connect_errors).
FIRST_PAUSE, LONGEST_PAUSE = 1.0, 5.0
# Seconds that one connection needs. No further attempt is made if less time is left.
MIN_CONNECT_TIME = 1.0
# The fraction of the remaining time for setting the flags on the attachment directories. The
# "files" storage has 211 directories, and "files_v2" up to 65,793. Setting the flags on 25,857
# directories took 7 s on a busy machine.
SHARE_OF_ATTACHMENTS = 0.1


class Kopano(MailServer):
    """One invocation of ocf:mailha:kopano."""

    validates_while_running = True

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine)
        self._configurations: dict[str, ServiceConfiguration] = {}
        self._attachments_pending = False

    # Services

    def bare_group(self) -> Group:
        """Return the group as defined by the parameters and the profile."""
        return self._group({})

    def unrecorded_group(self) -> Group:
        """Return the group on the standby, or when the start action's record in /run is lost.

        A probe needs only the programs. A recurring monitor also checks the addresses. If it cannot
        read them from the configuration files, it checks only the processes, because a broken file
        is not a reason to restart a working service.
        """
        call, machine = self.call, self.machine
        if call.is_probe:
            return records.without_others(call, machine, self.bare_group())
        try:
            version = installed_version(call, machine, call.time_left() / 4)
        except errors.MailhaError as error:
            call.log.warning(str(error))
            return self.bare_group()
        loaded, failures = configurations(call, machine, version, call.parameters["services"])
        for finding in failures.values():
            call.log.warning(str(finding))
        return self._group(loaded)

    def _group(self, loaded: Mapping[str, ServiceConfiguration]) -> Group:
        """Return the group, completed from the configurations that could be read."""
        call, machine = self.call, self.machine
        return Group(call.resource, manager(call, machine),
                     [service(call, machine, name, loaded.get(name))
                      for name in call.parameters["services"]],
                     call.parameters["optional_services"])

    def validate(self) -> Group:
        """Return the group as this node would run it, and keep its configuration."""
        validation = KopanoValidation(self.call, self.machine)
        group = validation.validate(self.shortfall)
        self._configurations = validation.configurations
        return group

    def release(self, group: Group) -> VersionCheck | None:
        """Return the version check, or None if the group does not include the server."""
        return KopanoValidation(self.call, self.machine).version_check(group)

    # Start

    def environment(self) -> Mapping[str, str]:
        """Return the environment variables that Kopano's init scripts set."""
        return files.environment(self.machine)

    def prepare_start(self, group: Group) -> None:
        """Remove the files left by dead services, and create the socket directory."""
        try:
            files.clear(self.machine, group.services)
        except errors.Failed as error:
            # Most stale files are harmless. If one blocks a service, the service logs that.
            self.call.log.warning(str(error))
        files.make_run_directory(self.machine)

    def before_launch(self) -> None:
        """Enable synchronous writes for attachments before the first message arrives."""
        self._attachments_pending = not self._make_attachments_synchronous()

    def after_start(self, group: Group) -> None:
        """Enable synchronous writes if the server has only now created the attachment directory."""
        if self._attachments_pending:
            self._make_attachments_synchronous()

    def _make_attachments_synchronous(self) -> bool:
        """Enable synchronous writes for attachments. Return False if their directory is missing."""
        if "server" not in self._configurations:
            return True
        try:
            return all([synchronous.enable(self.machine, path, files.ATTACHMENT_LEVELS,
                                           self.call.time_left() * SHARE_OF_ATTACHMENTS)
                        for path in self._configurations["server"].data_paths])
        except errors.MailhaError as error:
            self.call.log.warning(str(error))
            return True

    def wait_for_dependencies(self, group: Group) -> bool:
        """Wait until the server's database responds. Return True if a retry was needed.

        The agent waits rather than the server, which gives up on its database after 90 s. A waiting
        server is also hard to manage: it has open ports and no pid file, and SIGTERM ends it
        without a log message.

        Raises errors.ActionTimedOut at the deadline, or errors.Failed if a stop is requested.
        """
        if not _runs_server(group):
            return False
        call, machine = self.call, self.machine
        address = self._configurations["server"].database
        if address is None:
            return False
        begin = machine.clock.monotonic()
        pause = FIRST_PAUSE
        while True:
            left = self.deadline - machine.clock.monotonic()
            try:
                database.probe(machine, address, max(MIN_CONNECT_TIME, min(10.0, left)))
                return pause > FIRST_PAUSE
            except database.DatabaseUnreachable as error:
                if machine.clock.monotonic() + pause + MIN_CONNECT_TIME >= self.deadline:
                    waited = machine.clock.monotonic() - begin
                    raise errors.ActionTimedOut(f"{error.reason} (waited {waited:.0f} s for it)",
                                                remedy=error.remedy) from None
                if pause == FIRST_PAUSE:
                    call.log.info(f"{error.reason}; waiting for it")
            next_try = machine.clock.monotonic() + pause
            while machine.clock.monotonic() < next_try:
                records.abort_if_stop_requested(machine, call.resource)
                machine.clock.sleep(min(0.5, pause))
            pause = min(pause * 1.5, LONGEST_PAUSE)

    def check_ready(self, service: Service, timeout: float) -> None:
        """Raise errors.Failed if the service is not ready yet.

        A server without its user plugin runs, but bounces the mail of all users. So the dagent must
        not start before the plugin is loaded.
        """
        super().check_ready(service, timeout)
        if service.name != "server" or not service.pipes:
            return
        try:
            soap.log_on(self.machine, service.pipes[0], timeout)
        except soap.UserPluginFailed as error:
            message = logs.user_plugin_message(self.machine, service,
                                               **self._log_arguments(service))
            if logs.reports_missing_plugin(message):
                raise errors.NotAllowedHere(
                    f"kopano-server cannot load its user plugin: {message}",
                    remedy="install its package, or correct user_plugin in server.cfg") from None
            if message:
                raise errors.Failed(f"{error.reason}: {message}", remedy=error.remedy) from None
        except errors.Failed:
            # Ignore other errors, because the server has sent its banner. The dagent's banner is
            # checked later, and proves that the server can open a session.
            pass

    def _log_arguments(self, service: Service) -> dict[str, Any]:
        """Return the arguments for logs.last_message() that select the logs of this start."""
        configuration = self._configurations.get(service.name)
        return {"since": self.begin,
                "log_file": "" if configuration is None else configuration.log_file,
                "output": output_path(self.call.resource, service)
                if self.call.parameters["manager"] == DIRECT else ""}

    def explain_exit(self, service: Service, release: VersionCheck | None) -> str:
        """Return the last log message of a dead service, or raise a more specific error."""
        configuration = self._configurations.get(service.name)
        message = logs.last_message(self.machine, service, **self._log_arguments(service))
        if logs.reports_newer_data(message):
            # As a daemon the server exits with status 0, so only its log shows this error.
            if release is not None:
                release.retract()
            raise errors.for_the_data(errors.NotAllowedHere(
                f"{service.name} refuses data from a newer version: {message}",
                remedy="update Kopano on this node to the version of the other node"))
        if logs.reports_wrong_configuration(message) and configuration is not None:
            raise errors.NotAllowedHere(
                f"{service.name} refuses its configuration {configuration.path}: {message}",
                remedy="correct the file on every node")
        return message

    # Monitor and stop

    def check_state(self, group: Group, states: list[Health]) -> errors.Degraded | None:
        """At depth 0, look for signs of a fault that cannot wait for the monitor at depth 10."""
        if self.call.check_level < 10:
            monitor.shallow_check(self.call, self.machine, group, states)
        return None

    def check_responses(self, group: Group, states: list[Health]) -> None:
        """Read banners, sample the server's threads, and at depth 20 check its user plugin."""
        monitor.deep_check(self.call, self.machine, group, states)

    def find_cause(self, service: Service, error: BadBanner) -> errors.Degraded | None:
        """Return a common cause, or that the dagent is busy."""
        return busy.find_cause(self.call, self.machine, service, error)

    def must_not_interrupt(self, state: Health) -> bool:
        """Return True while the server is upgrading its database."""
        return state.service.name == "server" and any(
            self.machine.files.exists(f"/proc/{process.pid}/root{files.UPGRADE_LOCK}")
            for process in state.processes)

    def clean_up(self, group: Group) -> None:
        """Remove pid files and sockets of stopped services, within half of the time left."""
        monitor.unusable_timer(self.call, self.machine).reset()
        files.clear(self.machine, group.services, timeout=self.call.time_left() / 2)


def _runs_server(group: Group) -> bool:
    """Return True if the server is in the group."""
    return any(service.name == "server" for service in group.services)
