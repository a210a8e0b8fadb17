# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether this node is fit to run Dovecot.

Dovecot itself starts, and greets, without its users, with the certificate of another key, and on
the empty directory below a disk that is not mounted.
"""

from __future__ import annotations

import os
from typing import Iterable, Iterator

from mailha.agent.declaration import Call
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
from mailha.services.service import Listening, Service
from mailha.services.validation import Examination

OWN_DISKS = ("/", "/var")
"""Where the disks of a node itself are mounted."""

OPENSSL = 5.0
"""Seconds for openssl, which needs a hundredth of one."""


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield what would keep a start on this node from succeeding, the gravest first.

    Only root can read the settings.
    """
    if os.geteuid():
        return
    try:
        yield from DovecotExamination(call, machine).findings()
    except errors.MailhaError as error:
        yield error


class DovecotExamination(Examination):
    """The examination of this node: whether it can run Dovecot.

    settings: what doveconf says, once configuration() has asked it.
    """

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine, [NAME])
        self.settings = Settings("")

    def service(self, name: str) -> Service:
        """Return Dovecot with the addresses on which it listens."""
        settings = self.settings
        return SERVICE._replace(listens=settings.listens(), asked=[
            *(Listening("lmtp", path, 0) for path in settings.lmtp_sockets()),
            Listening("connect", settings.socket(SOCKET), 0)])

    def package(self, name: str) -> str:
        """Return the package with Dovecot's unit."""
        return "dovecot-core (dovecot on Red Hat and SUSE)"

    def configuration(self) -> Iterator[errors.MailhaError]:
        """Yield what is wrong with the settings, and with the files that they name."""
        try:
            self.settings = doveconf.read(self._machine, disk_timeout(self._call))
        except errors.MailhaError as error:
            yield error
            return
        for warning in dangers(self.settings):
            self._call.log.warning(": ".join(warning))
        yield from self._users()
        for each in self.settings.certificates():
            finding = self._wrong(each)
            if finding:
                yield errors.NotAllowedHere(
                    f"{finding}, so that Dovecot would cut off everyone who connects with TLS",
                    remedy="bring certificate and key from the node where Dovecot ran")

    def _users(self) -> Iterator[errors.MailhaError]:
        """Yield that all files with users are missing or empty.

        Dovecot would say 550 to each letter, and Postfix return it to its sender.
        """
        files = self.settings.user_files()

        def look() -> bytes:
            return b"some" if any(os.path.isfile(path) and os.path.getsize(path) for path in (
                self._machine.root + file for file in files)) else b""

        if files and not paths.touch(self._machine, files[0], look, disk_timeout(self._call)):
            yield errors.NotAllowedHere(
                f"{' and '.join(files)} has no users, so that every letter would return to its "
                "sender", remedy="bring it from the node where Dovecot ran, or add a user")

    def _wrong(self, each: Certificate) -> str:
        """Return what is wrong with a certificate or its key, "" if they belong together."""
        keys = []
        for path, command in (each.file, ["x509", "-noout", "-pubkey"]), \
                (each.key, ["pkey", "-pubout", "-passin", "stdin"]):
            try:
                keys.append(self._machine.children.run(
                    ["openssl", *command, "-in", path], timeout=OPENSSL,
                    stdin=f"{each.password}\n".encode()).stdout)
            except ChildFailed as error:
                if error.exit_code is None:
                    self._call.log.warning(f"nobody knows whether {path} is whole: {error.reason}")
                    return ""
                what = "certificate" if path == each.file else "key"
                return f"{path} holds no {what} that can be read"
        return "" if keys[0] == keys[1] else f"{each.file} is not the certificate of {each.key}"

    def data(self) -> Iterator[errors.MailhaError]:
        """Yield a directory with mail that lies on a disk of this node."""
        try:
            self.mount_points = mounted(self._call, self._machine, [
                *places.homes(self.settings), *places.of_settings(self.settings)])
        except errors.MailhaError as error:
            yield error


def mounted(call: Call, machine: Machine, directories: Iterable[str],
            mailboxes: Iterable[str] = ()) -> list[str]:
    """Return where the disks are mounted that these directories with mail lie on.

    What does not exist holds no mail: services of the system are users, too, and have none. Where
    nothing of it exists, the mail may be on a disk that is away, and what is above it counts. So it
    does for mailboxes, which the first letter makes.

    Raises NotMounted for mail on a disk of this node, unless require_mount is false.
    """
    if not call.parameters["require_mount"]:
        return []
    seen = [each for each in places.look(machine, [*directories, *mailboxes], disk_timeout(call))
            if each.exists or each.real not in places.SYSTEM]
    seen = [each for each in seen if each.exists or each.path in mailboxes] or seen
    table = mounts.mounts(machine)
    found: list[str] = []
    own: list[NotMounted] = []
    for place in seen:
        mount = table.find(place.real)
        if mount.mount_point in OWN_DISKS:
            own.append(NotMounted(
                f"mail lies in {place.path}, on a disk of this node ({mount.source} at "
                f"{mount.mount_point})", remedy="let the cluster mount the disk of the mail there "
                "first (ocf:heartbeat:Filesystem, earlier in the group), or say "
                "require_mount=false if the mail is to stay on this node"))
        elif mount.mount_point not in found:
            found.append(require(machine, mount.mount_point, timeout=disk_timeout(call)))
    if own and (any(each.exists for each in seen) or not found):
        raise own[0]
    return found


def dangers(settings: Settings) -> list[tuple[str, str]]:
    """Return the settings that lose mail, each with the damage."""
    return [(f"mail_fsync = {value}", "a power cut loses letters that Dovecot has acknowledged")
            for value in dict.fromkeys(settings.all.every("mail_fsync")) if value == "never"]
