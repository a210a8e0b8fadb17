# SPDX-License-Identifier: GPL-2.0-or-later
"""What is particular about Dovecot among the mail servers: it serves when it finds its users."""

from __future__ import annotations

import os

from mailha.agent.declaration import Call
from mailha.cluster import cib
from mailha.cluster.cib import Cib
from mailha.cluster.constraints import on_same_node, started_after
from mailha.cluster.disks import filesystems
from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.files import of_resource
from mailha.node.machine import Machine
from mailha.products.dovecot import doveconf, places, userdb
from mailha.products.dovecot.profile import NAME, SERVICE
from mailha.products.dovecot.validation import DovecotExamination, mounted
from mailha.services import managers, records
from mailha.services.evidence import Health
from mailha.services.mailserver import MailServer
from mailha.services.parameters import disk_timeout
from mailha.services.release import VersionCheck
from mailha.services.service import SYSTEMD, Group, Service

KNOWN_DIRECTORY = "/run/mailha/dovecot-users"
"""Holds a few users whom the start has found, for the monitor, one file for each resource."""
KNOWN = 5

USER_TIMEOUT = 10.0
"""Seconds for one answer of the user database: behind it may be a server far away."""

FATAL = "Fatal: "
"""What a program of Dovecot says before it ends."""

CIB_TIMEOUT = 10.0
"""Seconds for the configuration of the cluster."""


class Dovecot(MailServer):
    """One call of ocf:mailha:dovecot."""

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine)
        self._examination = DovecotExamination(call, machine)
        self._users: dict[str, dict[str, str]] = {}

    def bare_group(self) -> Group:
        """Return the group of the one service, as its package has it."""
        return Group(self.call.resource, SYSTEMD, [SERVICE])

    def examine(self) -> Group:
        """Return the group as this node would run it, and keep its settings."""
        self._examination = DovecotExamination(self.call, self.machine)
        return self._examination.examine()

    def release(self, group: Group) -> VersionCheck | None:
        """Return the release to check, None where there is no cluster that names a disk."""
        if not self.call.in_cluster:
            return None
        try:
            disk = disk_of(cib.read(self.machine, min(CIB_TIMEOUT, self.call.left() / 4)),
                           self.call.resource)
        except errors.Failed as error:
            self.call.log.warning(f"nobody knows which Dovecot has run on this data: {error}")
            return None
        if not disk:
            return None
        installed = doveconf.version(self.machine, disk_timeout(self.call))
        return VersionCheck(self.call, self.machine, installed, product="Dovecot", software=NAME,
                            directory=disk)

    # Its start

    def make_room(self, group: Group) -> None:
        """See that there is a directory for each socket, or else Dovecot ends.

        Most are in Postfix's queue, which Postfix only makes when it first starts.
        """
        machine = self.machine
        wanted = {os.path.dirname(path) for path in self._examination.settings.unix_listeners()}
        if all(map(machine.files.exists, wanted)):
            return
        try:
            machine.children.run(["postfix", "check"], timeout=self.call.left() / 2,
                                 accept=range(256))
        except ChildFailed as error:
            self.call.log.warning(error.reason)
        missing = [each for each in sorted(wanted) if not machine.files.exists(each)]
        if missing:
            raise errors.NotAllowedHere(
                f"there is no {missing[0]}, where Dovecot is to make a socket",
                remedy="make it, or take the socket out of Dovecot's configuration")

    def ask(self, service: Service, timeout: float) -> None:
        """Raise errors.Failed as long as Dovecot does not serve.

        It serves when it finds its users. One who is unknown to LMTP never gets his letters:
        Postfix returns them within a second. So Dovecot is ended at once where it refuses them.
        """
        super().ask(service, timeout)
        try:
            self._users = self._find_users(_socket_of(service))
        except errors.NotAllowedHere:
            self._end_at_once(service)
            raise
        except userdb.Unavailable as error:
            said = self.explain(service, None)
            if FATAL not in said:
                raise
            raise errors.Failed(f"{error.reason}; Dovecot says: {said}") from None

    def _find_users(self, socket: str) -> dict[str, dict[str, str]]:
        """Return some users, each with what the user database knows of him.

        Raises userdb.Unavailable, and errors.NotAllowedHere if LMTP refuses all whom it lists.
        """
        machine, timeout = self.machine, min(USER_TIMEOUT, max(1.0, self.call.left() / 4))
        # The first answer about a missing file is "not found", too.
        userdb.find(machine, socket, userdb.NOBODY, timeout)
        try:
            names = userdb.names(machine, socket, timeout)
        except userdb.Unavailable:
            names = []      # it answers questions, and needs long to list thousands
        answers = {name: userdb.find(machine, socket, name, timeout) for name in names}
        found = {name: user for name, user in answers.items() if user is not None}
        refused = [name for name in names if name not in found]
        if refused and not found:
            raise errors.NotAllowedHere(
                f"Dovecot refuses letters for {errors.listed(refused)}, whom its user database "
                "lists, so that they would return to their senders", remedy="see "
                "auth_username_format in 'doveconf -n', also in 'protocol lmtp', where Debian 13 "
                "takes the domain away")
        if refused:
            self.call.log.warning(f"Dovecot refuses letters for {errors.listed(refused)}, whom its "
                                  "user database lists")
        return found

    def _end_at_once(self, service: Service) -> None:
        """Stop Dovecot before Postfix brings it letters; Pacemaker stops it a moment later."""
        self.machine.systemd.stop(service.unit, timeout=max(1.0, self.call.left() / 4))

    def explain(self, service: Service, release: VersionCheck | None) -> str:
        """Return the last line that Dovecot has logged, or the last one that says why it ended."""
        lines = managers.lines(self.machine, service.unit, self.begin)
        fatal = [line for line in lines if FATAL in line]
        return next(filter(None, map(managers.plain, reversed(fatal or lines))), "")

    def end(self, group: Group) -> None:
        """Refuse mail on a disk of this node, which the user database may name.

        Lets the monitor look after these users, and after the disks with their mail. Raises
        NotMounted.
        """
        settings = self._examination.settings
        users = self._users.values()
        try:
            more = mounted(self.call, self.machine,
                           [path for user in users for path in places.of_user(settings, user)],
                           places.mailboxes(settings, users))
        except errors.MailhaError:
            self._end_at_once(group.services[0])
            raise
        records.write(self.machine, group._replace(
            mount_points=[*dict.fromkeys([*group.mount_points, *more])]))
        self.machine.files.make_directory(KNOWN_DIRECTORY)
        self.machine.files.write_atomic(
            of_resource(KNOWN_DIRECTORY, self.call.resource),
            "".join(f"{name}\n" for name in [*self._users][:KNOWN]).encode())

    # Its monitor

    def check_answers(self, group: Group, seen: list[Health]) -> None:
        """Read the greetings, and ask for users.

        Without its user database Dovecot greets as ever. That has a server of its own, or is a file
        that somebody has changed: a restart of Dovecot would only end everybody's session.
        """
        super().check_answers(group, seen)
        socket = _socket_of(group.services[0])
        if not socket:
            return          # nobody has recorded a start
        timeout = max(1.0, self.call.left() / 4)
        names = self._known() or [userdb.NOBODY]
        try:
            found = [userdb.find(self.machine, socket, name, timeout) for name in names]
        except userdb.Unavailable as error:
            raise errors.Degraded(f"{error.reason}: nobody can log in, and letters wait",
                                  remedy="see the server behind it; Dovecot serves again by itself "
                                         "when it is back") from None
        if names != [userdb.NOBODY] and not any(user is not None for user in found):
            raise errors.Degraded(
                f"Dovecot does not find {errors.listed(names)} any more, and refuses their letters",
                remedy="see its user database; letters return to their senders meanwhile")

    def _known(self) -> list[str]:
        """Return a few users whom the start has found."""
        try:
            return self.machine.files.read(
                of_resource(KNOWN_DIRECTORY, self.call.resource)).decode().split("\n")[:-1]
        except OSError:
            return []

    def tidy_up(self, group: Group) -> None:
        """Forget the users."""
        self.machine.files.remove(of_resource(KNOWN_DIRECTORY, self.call.resource))


def _socket_of(service: Service) -> str:
    """Return the socket of the user database, "" where it is not known."""
    return next((each.host for each in service.asked if each.protocol == "connect"), "")


def disk_of(found: Cib, resource: str) -> str:
    """Return where the cluster mounts the disk of the mail, "" if it does not.

    That is the first one before Dovecot, on its node. Only the user database may know where on it
    the mail is, and that cannot be asked before Dovecot runs.
    """
    near = on_same_node(found, resource)
    return next((each.value("directory").rstrip("/") for each in filesystems(found)
                 if each.identifier in near and resource in started_after(found, each.identifier)),
                "")
