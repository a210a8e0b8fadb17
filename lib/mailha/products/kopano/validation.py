# SPDX-License-Identifier: GPL-2.0-or-later
"""Validate that this node can run Kopano: its configuration files and its data paths."""

from __future__ import annotations

import shlex
from typing import Iterator

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.kopano import attachments, files, profile
from mailha.products.kopano.configuration import ServiceConfiguration
from mailha.products.kopano.group import configurations, installed_version, service
from mailha.services import synchronous
from mailha.services.parameters import disk_timeout
from mailha.services.release import VersionCheck
from mailha.services.service import Group, Service
from mailha.services.validation import Validation

# Services that connect to the server at their server_socket.
_CLIENTS_OF_SERVER = ("spooler", "dagent", "monitor", "gateway", "ical")
# A shell command that prints those of its arguments that cannot be read.
_PRINT_UNREADABLE = 'for file do [ -r "$file" ] || echo "$file"; done'


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the problems that would make a start on this node fail, the most serious first.

    Validation does not require root, so it may report a file that the current user cannot read.
    """
    validation = KopanoValidation(call, machine)
    try:
        yield from validation.refusals()
        loaded = validation.configurations
        for path in loaded["server"].data_paths if "server" in loaded else ():
            if not synchronous.is_enabled(machine, path, disk_timeout(call),
                                          files.ATTACHMENT_LEVELS):
                call.log.warning(f"a power loss can empty recent messages: {path} is not written "
                                 "synchronously; the next start of the resource fixes that")
    except errors.MailhaError as error:
        yield error


class KopanoValidation(Validation):
    """Validates that this node can run Kopano.

    configurations: the configurations that could be read, by service.
    """

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine, call.parameters["services"],
                         manager=call.parameters["manager"])
        self.configurations: dict[str, ServiceConfiguration] = {}

    def service(self, name: str) -> Service:
        """Return a service, completed from its configuration."""
        return service(self._call, self._machine, name, self.configurations.get(name))

    def version_check(self, group: Group) -> VersionCheck | None:
        """Return None if the group lacks the server, which alone upgrades the database."""
        version = installed_version(self._call, self._machine, disk_timeout(self._call))
        if all(entry.name != "server" for entry in group.services):
            return None
        return VersionCheck(self._call, self._machine, version, product="Kopano",
                            software=profile.SOFTWARE)

    def package(self, name: str) -> str:
        """Return the package of a service."""
        return f"kopano-{name}"

    def without_units(self) -> str:
        """Return the remedy for running Kopano without units."""
        return "set manager=direct"

    def configuration(self) -> Iterator[errors.MailhaError]:
        """Yield the problems with the configuration files of the required services."""
        try:
            version = installed_version(self._call, self._machine, disk_timeout(self._call))
        except errors.MailhaError as error:
            yield error
            return
        self.configurations, failures = configurations(self._call, self._machine, version,
                                                       self.names)
        unreadable = self._find_unreadable_files()
        for name in list(self.names):
            yield from self.unless_optional(name, failures.get(name) or self.wrong_file(name)
                                            or unreadable.get(name))
        self.configurations = {name: config for name, config in self.configurations.items()
                               if name in self.names}
        for configuration in self.configurations.values():
            if "server" in self.configurations and configuration.service in _CLIENTS_OF_SERVER:
                configuration.warn_unless_served(self.configurations["server"])
            for warning in configuration.warnings:
                self._call.log.warning(warning)

    def _find_unreadable_files(self) -> dict[str, errors.MailhaError]:
        """Return an error for each service whose user cannot read one of its files.

        The service would exit with "Permission denied", or run without TLS. The files are tested by
        a process running as that user, which takes groups, ACLs and parent directories into
        account.
        """
        failures: dict[str, errors.MailhaError] = {}
        for name, config in self.configurations.items():
            if not config.read_as_user or not config.run_as_user:
                continue
            try:
                finished = self._machine.children.run(
                    ["setpriv", f"--reuid={config.run_as_user}", f"--regid={config.run_as_group}",
                     "--init-groups", "sh", "-c", _PRINT_UNREADABLE, "sh", *config.read_as_user],
                    timeout=disk_timeout(self._call))
            except errors.MailhaError:
                # The user does not exist, or setpriv is too old. If there is a real problem, the
                # service will report it when it starts.
                continue
            path = finished.stdout.decode("utf-8", "replace").partition("\n")[0]
            if path:
                failures[name] = errors.NotAllowedHere(
                    f"kopano-{name} cannot read {path} as user {config.run_as_user}",
                    remedy="restore it if it is missing, otherwise run "
                           f"'{shlex.join(['chgrp', config.run_as_group, path])}' and "
                           f"'chmod 640 {shlex.quote(path)}'")
        return failures

    def data(self) -> Iterator[errors.MailhaError]:
        """Yield an error for data that are not mounted, or that a power cut would empty."""
        problems = list(self._data_problems())
        server = self.configurations.get("server")
        if problems and server and server.value("attachment_storage", "") == "auto":
            problems = self._problems_with_auto(server, problems)
        yield from problems

    def _problems_with_auto(self, server: ServiceConfiguration, problems: list[errors.MailhaError]
                            ) -> list[errors.MailhaError]:
        """Drop the problems of the attachment directory, unless the database says it is in use."""
        directories = server.data_paths
        server.data_paths = ()
        if others := list(self._data_problems()):
            return others
        try:
            if not attachments.are_files(self._machine, server, disk_timeout(self._call)):
                return []
        except errors.Failed as error:
            self._call.log.warning(f"{problems[0].reason}. That loses mail if Kopano's database "
                                   f"selects file storage, which is unknown: {error.reason}")
            problems = []
        server.data_paths = directories
        return problems

    def _data_problems(self) -> Iterator[errors.MailhaError]:
        yield from super().data()
        if "server" not in self.names or "server" not in self.configurations:
            return
        try:
            for path in self.configurations["server"].data_paths:
                synchronous.require_possible(self._machine, path, disk_timeout(self._call))
        except errors.MailhaError as error:
            yield error

    def data_paths(self) -> Iterator[tuple[str, str]]:
        """Yield each directory that holds mail, with the configuration file that specifies it."""
        for name in self.names:
            configuration = self.configurations.get(name)
            if configuration is None:
                continue
            source = configuration.path
            if configuration.value("attachment_storage", "") == "auto":
                source += " (attachment_storage = auto)"
            for path in configuration.data_paths:
                yield path, source
