# SPDX-License-Identifier: GPL-2.0-or-later
"""Validate that this node can run Dovecot.

Dovecot itself starts and sends its banners even without users, with a certificate that does not
match its key, or on the empty mount point of an unmounted disk.
"""

from __future__ import annotations

import os
from functools import cached_property
from typing import Iterable, Iterator

from mailha.agent.declaration import Call
from mailha.cluster import boot
from mailha.cluster.cib import Cib
from mailha.cluster.constraints import on_same_node, started_after
from mailha.cluster.disks import filesystems
from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.products.dovecot import doveconf, places
from mailha.products.dovecot.doveconf import Certificate, Settings
from mailha.products.dovecot.profile import NAME, SERVICE
from mailha.products.dovecot.userdb import SOCKET
from mailha.services.data import NotMounted, require
from mailha.services.parameters import disk_timeout
from mailha.services.release import VersionCheck
from mailha.services.service import Group, Listening, Service
from mailha.services.validation import Validation

SYSTEM_DISKS = ("/", "/var")
"""The mount points of a node's system disks."""

OPENSSL_TIMEOUT = 5.0
"""Timeout for openssl, in seconds. It normally takes 0.01 s."""

CIB_TIMEOUT = 10.0
"""Timeout for reading the cluster configuration, in seconds."""


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the problems that would make a start fail on this node, the most serious first.

    Nothing is checked for a user other than root, because only root can read the settings.
    """
    if os.geteuid():
        return
    try:
        yield from DovecotValidation(call, machine).refusals()
    except errors.MailhaError as error:
        yield error


class DovecotValidation(Validation):
    """One check of whether this node can run Dovecot.

    settings: the output of doveconf, after configuration() has run.
    known_cib: the cluster's configuration, if the action has read it already.
    """

    def __init__(self, call: Call, machine: Machine, known_cib: Cib | None = None) -> None:
        super().__init__(call, machine, [NAME])
        self.settings = Settings("")
        self._known_cib = known_cib

    @cached_property
    def disk(self) -> str:
        """The mount point of the mail disk; "" outside a cluster. Raises errors.Failed."""
        call, machine = self._call, self._machine
        if not call.in_cluster:
            return ""
        timeout = min(CIB_TIMEOUT, call.time_left() / 4)
        configuration = self._known_cib or boot.current_or_stored_cib(machine, timeout)
        directories = disk_of(configuration.on(call.node), call.resource)
        if len(directories) > 1:        # a rule has chosen one of them
            directories = [path for path in directories if mounts.is_mountpoint(machine, path)]
        return directories[0] if directories else ""

    def version_check(self, group: Group) -> VersionCheck | None:
        """Return None outside a cluster, or if the cluster mounts no disk."""
        if not self.disk:
            return None
        installed = doveconf.version(self._machine, disk_timeout(self._call))
        return VersionCheck(self._call, self._machine, installed, product="Dovecot", software=NAME,
                            directory=self.disk)

    def service(self, name: str) -> Service:
        """Return Dovecot as a service, with its listeners."""
        settings = self.settings
        return SERVICE._replace(listens=settings.listens(), extra_banners=[
            *(Listening("lmtp", path, 0) for path in settings.lmtp_sockets()),
            Listening("connect", settings.socket(SOCKET), 0)])

    def package(self, name: str) -> str:
        """Return the name of the package that contains Dovecot's unit."""
        return "dovecot-core (dovecot on Red Hat and SUSE)"

    def configuration(self) -> Iterator[errors.MailhaError]:
        """Yield the errors in the settings, and in the files that they name."""
        try:
            self.settings = doveconf.read(self._machine, disk_timeout(self._call))
        except errors.MailhaError as error:
            yield error
            return
        for warning in dangers(self.settings):
            self._call.log.warning(": ".join(warning))
        yield from self._check_user_files()
        for certificate in self.settings.certificates():
            finding = self._certificate_problem(certificate)
            if finding:
                yield errors.NotAllowedHere(
                    f"{finding}, so Dovecot would drop every TLS connection",
                    remedy="copy the certificate and key from the node where Dovecot last ran")

    def _check_user_files(self) -> Iterator[errors.MailhaError]:
        """Yield an error if all user files are missing or empty.

        Dovecot would reply 550 to every message, and Postfix would bounce it.
        """
        files = self.settings.user_files()

        def has_users() -> bytes:
            return b"some" if any(os.path.isfile(path) and os.path.getsize(path) for path in (
                self._machine.root + file for file in files)) else b""

        if files and not paths.access_in_child(self._machine, files[0], has_users,
                                               disk_timeout(self._call)):
            yield errors.NotAllowedHere(
                f"{' and '.join(files)} has no users, so every message would bounce",
                remedy="copy it from the node where Dovecot last ran, or add a user")

    def _certificate_problem(self, pair: Certificate) -> str:
        """Return what is wrong with a certificate or its key; "" if they match."""
        keys = []
        for path, command in (pair.file, ["x509", "-noout", "-pubkey"]), \
                (pair.key, ["pkey", "-pubout", "-passin", "stdin"]):
            try:
                keys.append(self._machine.children.run(
                    ["openssl", *command, "-in", path], timeout=OPENSSL_TIMEOUT,
                    stdin=f"{pair.password}\n".encode()).stdout)
            except ChildFailed as error:
                if error.exit_code is None:
                    self._call.log.warning(f"cannot check {path}: {error.reason}")
                    return ""
                kind = "certificate" if path == pair.file else "key"
                return f"{path} contains no readable {kind}"
        return "" if keys[0] == keys[1] else f"{pair.file} does not match the key {pair.key}"

    def data(self) -> Iterator[errors.MailhaError]:
        """Yield an error if a mail directory is on a system disk."""
        try:
            self.mount_points = require_mail_disks(self._call, self._machine, [
                *places.homes(self.settings), *places.of_settings(self.settings)])
        except errors.MailhaError as error:
            yield error


def disk_of(configuration: Cib, resource: str) -> list[str]:
    """Return the mount point of the mail disk; several if it depends on a rule.

    The mail disk is taken to be the first Filesystem resource that starts before Dovecot on its
    node. The mail directory cannot be used to find the disk, because it may be known only to the
    user database, which cannot be queried before the start.
    """
    colocated = on_same_node(configuration, resource)
    for disk in filesystems(configuration):
        is_earlier = resource in started_after(configuration, disk.identifier)
        if disk.identifier in colocated and is_earlier:
            return [path.rstrip("/") for path in disk.possible("directory")]
    return []


def require_mail_disks(call: Call, machine: Machine, directories: Iterable[str],
                       mailboxes: Iterable[str] = ()) -> list[str]:
    """Return the mount points of the disks that hold these mail directories.

    A directory that does not exist is normally ignored, because system accounts count as users but
    have no mail. But if none of the directories exists, the mail disk may be unmounted. In that
    case, the nearest existing parent of each directory is checked.

    mailboxes: directories that the first delivery will create. Their nearest existing parents are
        always checked.

    Raises NotMounted for mail on a system disk, unless require_mount is false.
    """
    if not call.parameters["require_mount"]:
        return []
    resolved = places.resolve_paths(machine, [*directories, *mailboxes], disk_timeout(call))
    resolved = [entry for entry in resolved if entry.exists
                or entry.real not in places.SYSTEM_DIRECTORIES]
    resolved = [entry for entry in resolved if entry.exists or entry.path in mailboxes] or resolved
    table = mounts.mounts(machine)
    mount_points: list[str] = []
    on_system_disk: list[NotMounted] = []
    for place in resolved:
        mount = table.find(place.real)
        if mount.mount_point in SYSTEM_DISKS:
            on_system_disk.append(NotMounted(
                f"mail is stored in {place.path}, on a system disk of this node ({mount.source} at "
                f"{mount.mount_point})",
                remedy="let the cluster mount the mail disk there first (ocf:heartbeat:Filesystem, "
                       "earlier in the group), or set require_mount=false if the mail should stay "
                       "on this node"))
        elif mount.mount_point not in mount_points:
            mount_points.append(require(machine, mount.mount_point, timeout=disk_timeout(call)))
    if on_system_disk and (any(entry.exists for entry in resolved) or not mount_points):
        raise on_system_disk[0]
    return mount_points


def dangers(settings: Settings) -> list[tuple[str, str]]:
    """Return the settings that can lose mail, each with its effect."""
    return [(f"mail_fsync = {value}", "a power cut loses mail that Dovecot has acknowledged")
            for value in dict.fromkeys(settings.all.every("mail_fsync")) if value == "never"]
