# SPDX-License-Identifier: GPL-2.0-or-later
"""Send a copy to the spare, from the active node.

rsync misses a file that moves from a directory that it has not read yet to one that it has read.
Messages do that all the time. So further passes send what has changed meanwhile, and delete
nothing. A message is then missing only if it has moved during each pass.

The dumps follow the first pass. So a message that has left the queue for a database is in the dump,
and the later passes bring the files to which the dump refers.
"""

from __future__ import annotations

import json
import os
import re
import shlex
from dataclasses import replace
from typing import Iterable, Sequence

from mailha.common import errors
from mailha.node import documents, login_text
from mailha.node.commands import ENVIRONMENT, describe_exit
from mailha.node.machine import Machine
from mailha.pair.copying import FILES_VANISHED
from mailha.site import history, model, spare
from mailha.site.backup import layout
from mailha.site.backup.layout import DatabaseDump
from mailha.site.spare import RUN_DIRECTORY, SpareContact, SpareSettings, SpareState
from mailha.status.gather import View
from mailha.steps.runner import Reporter
from mailha.sync.selection import ancestors
from mailha.tasks import description, saving
from mailha.tasks.description import Description
from mailha.tasks.spare import copies, receiving

UNIT, CLEANUP_UNIT = "mailha-spare.service", "mailha-spare-copy"

DUMPS = f"{os.path.dirname(layout.DIRECTORY)}/spare-dumps"
"""The nightly backup has its own directory, so both can run at the same time."""

HOST_ALIAS = "mailha-spare"
"""The spare's name in the file of its host keys."""

LATER_PASSES = 2

FILTER_OPTIONS = ["--relative", "--filter=+! */", "--from0", "--include-from=-", "--exclude=*"]
"""Enter only the directories that stdin names. Files match the first rule, which saves time."""

MACHINE_FACTS = f"{RUN_DIRECTORY}/description.json"
MAX_FACTS_AGE = 3600.0

_FACTS_SOURCES = ("/etc", "/var/lib/dpkg", "/var/lib/rpm/")
"""After a change in one of these, the machine is described again."""

REQUEST_TIMEOUT = 6 * 3600.0
"""Seconds for one request. The spare may first have to store the previous copy."""

_PARTIAL_TRANSFER = 23
"""rsync's exit code if it cannot read a file, which may have been truncated meanwhile."""

_TIMESTAMP_STEP = 1.0


def keys_directory(machine: Machine, view: View) -> str:
    """Return the path of spare.KEYS. Raises errors.Failed."""
    site = model.site_from_configuration(view.situation.cib, layout.read_site_list(machine))
    return f"{site.volumes[0].place}/{spare.KEYS}"


class SpareLink:
    """The pair's restricted login to the spare. The methods raise errors.Failed."""

    def __init__(self, machine: Machine, view: View, settings: SpareSettings) -> None:
        self._machine, self._view, self.settings = machine, view, settings
        keys = keys_directory(machine, view)
        options = ["BatchMode=yes", "IdentitiesOnly=yes", "IdentityAgent=none", "Compression=yes"]
        options += ["ConnectTimeout=30", "ServerAliveInterval=15", "ServerAliveCountMax=4"]
        options += [f"UserKnownHostsFile={keys}/known_hosts", f"HostKeyAlias={HOST_ALIAS}"]
        options += ["StrictHostKeyChecking=yes", "UpdateHostKeys=no", "CheckHostIP=no"]
        # One login serves a whole copy. "ufw limit" would block the sixth within 30 s.
        machine.files.make_directory(RUN_DIRECTORY, 0o700)
        options += ["ControlMaster=auto", "ControlPersist=60"]
        options.append(f"ControlPath={RUN_DIRECTORY}/ssh-{os.getpid()}")
        self.ssh = ["ssh", "-T", "-F", "/dev/null", "-l", "root", "-i", f"{keys}/key"]
        for option in (f"Port={settings.port}", f"HostName={settings.host}", *options):
            self.ssh += ["-o", option]

    def last_contact(self) -> SpareContact:
        """Return what either node has recorded."""
        return spare.contact_with(self.settings, history.read(self._machine).spare)

    def record(self, contact: SpareContact) -> None:
        """Record a contact for `mailha status` on both nodes."""
        documents.write(self._machine, history.SPARE, replace(contact, time=self._now()))
        history.share(self._machine, self._view.situation.status.online)

    def ask(self, request: str) -> SpareState:
        """Send a request, and return the reply."""
        result = self._machine.children.run(
            [*self.ssh, HOST_ALIAS, request], timeout=REQUEST_TIMEOUT, accept=range(256)
        )
        reply = login_text.document(result.stdout, '"is_serving"')
        if result.code or not reply:
            lines = os.fsdecode(login_text.message(result.stderr)).strip().splitlines()
            reason = lines[-1].removeprefix("mailha: ") if lines else "the spare gave no reply"
            raise errors.Failed(reason)
        return documents.load(SpareState, json.loads(reply))

    def _now(self) -> float:
        return max(self._machine.clock.wall(), self.settings.since)


def start_if_due(machine: Machine, view: View) -> None:
    """Start a copy on the active node, if one is due and none is running. Raises errors.Failed."""
    settings = spare.read(view.situation.cib)
    if settings:
        last = spare.contact_with(settings, history.read(machine).spare)
        # The timer looks once a minute.
        if abs(machine.clock.wall() - last.begun) >= 60 * settings.interval - 30:
            start(machine)


def start(machine: Machine) -> None:
    """Start a copy in the background, unless one is running. Raises errors.Failed."""
    receiving.start_unit(machine, UNIT, "--in-unit")


def send(machine: Machine, view: View, link: SpareLink, say: Reporter) -> None:
    """Send one copy, and record the result. Raises errors.Failed."""
    contact = replace(link.last_contact(), begun=machine.clock.wall())
    link.record(contact)
    try:
        contact.state = link.ask(receiving.BEGIN)
        if not contact.state.is_serving:
            link.record(contact)
            SpareCopy(machine, view, link, say).transfer()
            contact.state = link.ask(receiving.FINISH)
        if contact.state.is_serving:
            raise errors.Failed("the spare serves, and accepts no copy")
        contact.copied, contact.failure = contact.begun, ""
    except errors.MailhaError as error:
        contact.failure = errors.one_line(str(error))
        raise
    except KeyboardInterrupt:
        contact.failure = "the copy was aborted"
        raise
    finally:
        link.record(contact)


class SpareCopy(saving.Backup):
    """The transfer of one copy. Like a backup, it ends as soon as the cluster needs the disk."""

    def __init__(self, machine: Machine, view: View, link: SpareLink, say: Reporter) -> None:
        resources = layout.resources(view.situation.cib, view.service.server)
        plan = saving.plan_backup(machine, view, resources, stop=False)
        databases = []
        for database in plan.databases:
            databases.append(database._replace(file=f"{DUMPS}/{os.path.basename(database.file)}"))
        plan = plan._replace(databases=databases, ban="", unit=CLEANUP_UNIT, directory=DUMPS)
        super().__init__(machine, plan, say)
        self._view, self._link = view, link
        # No restore uses what another one has set aside, and it is as large as the site.
        self._paths = []
        for path in plan.described.paths:
            if path != layout.DIRECTORY and not os.path.basename(path).startswith(
                layout.OF_RESTORE
            ):
                self._paths.append(path)
        plan.described.paths = [*self._paths, layout.DIRECTORY]

    def transfer(self) -> None:
        """Bring the spare's mirror up to date. Raises errors.Failed and KeyboardInterrupt."""
        machine, described = self._machine, self._description
        with self.running():
            since = machine.clock.wall()
            self._rsync(["--relative", "--delete", "--", *self._paths])
            self._describe_machine()
            self.dump_databases()
            for _ in range(LATER_PASSES):
                previous, since = since, machine.clock.wall()
                self._send_changes(previous - _TIMESTAMP_STEP)
            description.write(machine, described, DUMPS)
            self._rsync(["--delete", "--", f"{DUMPS}/"], layout.DIRECTORY)

    def _describe_machine(self) -> None:
        """Add the packages and the firewalls. That takes seconds, so the result is kept."""
        machine, described = self._machine, self._description
        known = documents.read(machine, MACHINE_FACTS, Description)
        if known and 0 <= described.time - known.time < MAX_FACTS_AGE:
            search = ["find", *_FACTS_SOURCES, "-newerct", f"@{known.time - _TIMESTAMP_STEP:.3f}"]
            if not self.capture([*search, "-print", "-quit"], ENVIRONMENT).stdout:
                for name in description.OF_MACHINE:
                    setattr(described, name, getattr(known, name))
                return
        gaps: list[str] = []
        description.add_machine(machine, self._view, self._plan.site, described, gaps.append)
        for gap in gaps:
            self._say(f"warning: {gap}")
        if not gaps:
            documents.write(machine, MACHINE_FACTS, described)

    def _send_changes(self, since: float) -> None:
        """Send the directories and files that have changed.

        They are selected by filters. As arguments, their parents could be links of a user by now.
        """
        # find fails if a file has vanished. Its parent has then changed.
        found = self.capture(search_changes(self._paths, since), ENVIRONMENT).stdout
        if changed := os.fsdecode(found).split("\0")[:-1]:
            self._rsync([*FILTER_OPTIONS, "--", *self._paths], rules=patterns(changed))

    def _rsync(self, arguments: Sequence[str], target: str = "", rules: bytes = b"") -> None:
        command = [*copies.RSYNC, "--one-file-system", f"--timeout={receiving.SILENCE_TIMEOUT}"]
        # On the spare, Dovecot would wait two minutes for such a lock.
        command += ["--rsh", shlex.join(self._link.ssh), "--exclude=dovecot*.lock", *arguments]
        command.append(f"{HOST_ALIAS}::{receiving.MODULE}{target}/")
        result = self.capture(command, ENVIRONMENT, rules)
        if result.code == _PARTIAL_TRANSFER:
            result = self.capture(command, ENVIRONMENT, rules)
        if result.code not in (0, FILES_VANISHED):
            lines = [line for line in result.stderr.splitlines() if b"has vanished" not in line]
            cause = os.fsdecode(lines[0]) if lines else f"rsync {describe_exit(result.code)}"
            raise errors.Failed(errors.printable(cause))

    def _dump_failure(self, database: DatabaseDump) -> tuple[str, str]:
        return "no copy was made", "fix the cause"


def search_changes(paths: Sequence[str], since: float) -> list[str]:
    """Return the command that lists the topmost paths that have changed."""
    changed = ["-newerct", f"@{since:.3f}", "-print0", "-prune"]
    # Most files are there, and a Maildir's messages are never changed in place.
    read_messages = ["-name", "cur", "-links", "2", "-prune"]
    return ["find", *paths, "-xdev", *changed, "-o", *read_messages]


def patterns(paths: Iterable[str]) -> bytes:
    """Return the patterns that lead rsync to some paths, and through all below them."""
    tops = {re.sub(r"[*[\\]", "?", path) for path in paths}
    rules = [f"{path}/" for path in set(ancestors(tops)) if path]
    rules += [f"{path}/***" for path in tops]
    return os.fsencode("\0".join(sorted(rules)))
