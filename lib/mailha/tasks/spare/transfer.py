# SPDX-License-Identifier: GPL-2.0-or-later
"""The transfer of one copy, from files that are in use.

1. One pass sends everything, and deletes what the site no longer has. It misses a message that
   moves from a directory that it has not read yet to one that it has read.
2. Passes that delete no message send what has changed meanwhile, before and after the dumps. So a
   message that has left the queue for a database is in the dump, and the files to which the dump
   refers follow it.
3. A snapshot brings the files of each directory that has changed again from one moment. Then it
   brings all mbox files of each user from one moment, so no index is newer than its mbox.
4. The last passes only add files. An index says that a message has left only if that happened
   before them, so they find its file. They are repeated while a file keeps moving.

The data directory of MariaDB or PostgreSQL waits until after the dumps, which replace most of it.

The description lists the directories that have changed, and the restore repairs their folders.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
from typing import Callable, Sequence

from mailha.common import activity, errors
from mailha.node import documents, space, stalls
from mailha.node.commands import ENVIRONMENT, describe_exit
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.copying import FILES_VANISHED
from mailha.site.backup import layout
from mailha.site.backup.layout import DatabaseDump
from mailha.site.records.spare import RUN_DIRECTORY
from mailha.status.gather import View
from mailha.steps.runner import Reporter
from mailha.tasks import description, omitting, saving
from mailha.tasks.description import Description
from mailha.tasks.spare import changes, copies, receiving
from mailha.tasks.spare.changes import Changes
from mailha.tasks.spare.mboxes import MboxSnapshot
from mailha.tasks.spare.snapshot import Snapshot

CLEANUP_UNIT = "mailha-spare-copy"

DUMPS = f"{os.path.dirname(layout.DIRECTORY)}/spare-dumps"
"""The nightly backup has its own directory, so both can run at the same time."""

MIRROR = f"spare::{receiving.MODULE}"
"""rsync's name for the spare's mirror. The options of ssh name the host."""

MAX_ADDING_PASSES = 8

MACHINE_FACTS = f"{RUN_DIRECTORY}/description.json"
MAX_FACTS_AGE = 3600.0

_FACTS_SOURCES = ("/etc", "/var/lib/dpkg", "/var/lib/rpm/")
"""After a change in one of these, the machine is described again."""

_PARTIAL_TRANSFER = 23
"""rsync's exit code if it cannot read a file, which may have been truncated meanwhile."""

_TIMESTAMP_STEP = 1.0


class SpareCopy(saving.Backup):
    """One copy. Like a backup, it ends as soon as the cluster needs the disk.

    ssh: the command that logs in to the spare.
    spare_work: see stalls.Watch.
    """

    def __init__(
        self,
        machine: Machine,
        view: View,
        ssh: Sequence[str],
        spare_work: Callable[[], int | None],
        say: Reporter,
    ) -> None:
        resources = layout.resources(view.situation.cib, view.service.server)
        plan = saving.plan_backup(machine, view, resources, stop=False)
        databases = []
        for database in plan.databases:
            databases.append(database._replace(file=f"{DUMPS}/{os.path.basename(database.file)}"))
        plan = plan._replace(databases=databases, ban="", unit=CLEANUP_UNIT, directory=DUMPS)
        super().__init__(machine, plan, say)
        self._view = view
        self._ssh = ssh
        self._spare_work = spare_work
        # No restore uses what another one has set aside, and it is as large as the site.
        self._paths = []
        for path in plan.described.paths:
            is_of_restore = os.path.basename(path).startswith(layout.OF_RESTORE)
            if path != layout.DIRECTORY and not is_of_restore:
                self._paths.append(path)
        plan.described.paths = [*self._paths, layout.DIRECTORY]
        self._changed: set[str] = set()
        self._database_rules: list[str] = []
        self._bytes_sent: dict[int, int] = {}  # by the pid of each rsync

    def transfer(self) -> Description:
        """Bring the spare's mirror up to date. Raises errors.Failed and KeyboardInterrupt.

        The numbers are those at the top of this module.
        """
        facts = self._description
        with self.running():
            since = self._now()
            first_sample = description.take_sample(self._machine, facts)

            # 1. Send everything but the databases. Only this pass deletes messages in the mirror.
            data_directories = self._data_directories()
            self._database_rules = changes.without_contents(data_directories.values())
            self._rsync(["--relative", "--delete", "--", *self._paths], self._database_rules)
            self._describe_machine()

            # 2. Send what has changed, before and after the dumps.
            if self._plan.databases:
                since = self._send_changes(since)
                self.dump_databases(only_needed_must_succeed=True)
                self._send_data_directories(data_directories)
            since = self._send_changes(since)

            busy_directories = self._search(since).directories
            if busy_directories:
                # 3. Send their files from one moment. 4. Add the files that have moved.
                without_snapshot = self._send_snapshot(busy_directories, since)
                with_moving_files = self._add_files(since)
                facts.unsettled = sorted({*without_snapshot, *with_moving_files})

            # The description goes last, with the dumps. It makes the mirror a complete copy.
            facts.changed = sorted(self._changed)
            self._add_sample(first_sample)
            description.write(self._machine, facts, DUMPS)
            self._rsync(["--delete", "--", f"{DUMPS}/"], target=layout.DIRECTORY)
        for path in facts.unsettled:
            self._say(f"warning: {errors.printable(path)} kept changing during the copy")
        return facts

    def _send_data_directories(self, directories: dict[str, str]) -> None:
        """Send the databases' directories. The mirror loses the files that a dump replaces."""
        facts = self._description
        facts.omitted = self._find_omitted(directories)
        self._database_rules = changes.hiding(facts.omitted_paths)
        self._send_below(set(directories.values()), "--delete", [])

    def _add_sample(self, first_sample: dict[str, list[int]]) -> None:
        """Describe only directories that the spare has. It may lack one that has come or gone."""
        facts = self._description
        last_sample = description.take_sample(self._machine, facts)
        for path, owner in last_sample.items():
            is_unchanged = first_sample.get(path) == owner
            if is_unchanged and not is_within(path, facts.omitted_paths):
                facts.sample[path] = owner

    def _data_directories(self) -> dict[str, str]:
        points = self._description.points
        return omitting.data_directories(self._machine, self._plan.databases, points)

    def _describe_machine(self) -> None:
        """Add the packages and the firewalls. That takes seconds, so the result is kept."""
        machine = self._machine
        facts = self._description
        cached_facts = documents.read(machine, MACHINE_FACTS, Description)
        if cached_facts and self._is_current(cached_facts):
            for name in description.OF_MACHINE:
                setattr(facts, name, getattr(cached_facts, name))
            return
        gaps: list[str] = []
        description.add_machine(machine, self._view, self._plan.site, facts, gaps.append)
        for gap in gaps:
            self._say(f"warning: {gap}")
        if not gaps:
            documents.write(machine, MACHINE_FACTS, facts)

    def _is_current(self, cached_facts: Description) -> bool:
        """Return True if the facts are recent, and none of their sources has changed since."""
        age = self._description.time - cached_facts.time
        if not 0 <= age < MAX_FACTS_AGE:
            return False
        since = cached_facts.time - _TIMESTAMP_STEP
        search = ["find", *_FACTS_SOURCES, "-newerct", f"@{since:.3f}", "-print", "-quit"]
        first_change = changes.output_of(self.capture(search, ENVIRONMENT))
        return not first_change

    def _now(self) -> float:
        """Return a time that is before the ctime of each later change."""
        return self._machine.clock.wall() - _TIMESTAMP_STEP

    def _search(self, since: float) -> Changes:
        result = self.capture(changes.search(self._paths, since), ENVIRONMENT)
        found = changes.parse(changes.output_of(result), self._description.omitted_paths)
        self._changed |= found.directories
        return found

    def _send_changes(self, since: float) -> float:
        """Send what has changed. Return the time from which changes may be missing."""
        start_time = self._now()
        rules = [*changes.deleting_side_files(), changes.ANY_FILE]
        self._send_below(self._search(since).paths, "--delete", rules)
        return start_time

    def _send_snapshot(self, directories: set[str], since: float) -> list[str]:
        """Send the files of each directory from one moment. Return those for which that fails."""
        target = f"{DUMPS}/snapshot"
        self._machine.files.make_directory(target)
        snapshot = Snapshot(self._machine, self._paths, target, since, self._check)
        snapshot.take(directories)
        mboxes = MboxSnapshot(self._machine, snapshot, target, self._send_file)
        mboxes.take(lambda: self._search(since))
        if snapshot.taken or mboxes.taken:
            # A torn file on the spare can have the size and the time of the whole one.
            options = ["--ignore-times", "--omit-dir-times", "--", f"{target}/"]
            # Without a directory, the rules would let rsync delete the side files everywhere.
            has_whole_directories = bool(snapshot.taken)
            if has_whole_directories:
                options.insert(0, "--delete")
            self._rsync(options, changes.deleting_side_files(snapshot.taken))
        shutil.rmtree(target)
        return [*snapshot.unsettled, *mboxes.unsettled]

    def _send_file(self, path: str) -> None:
        self._send_below({path}, "--ignore-times", [changes.only_file(path)])

    def _add_files(self, since: float) -> set[str]:
        """Send the files that the spare lacks. Return the directories of those that escape.

        An index or a side file fits only files of its own moment, so only a new directory gets one.
        """
        moving: changes.Places = {}
        for number in range(MAX_ADDING_PASSES):
            start_time = self._now()
            found = self._search(since)
            is_first_pass = number == 0
            moving = found.places if is_first_pass else found.moved(moving)
            rules = [*changes.without_indexes(), changes.ANY_FILE]
            new_directories = self._send_below(found.paths, "--ignore-existing", rules)
            self._send_below(new_directories, "--ignore-existing", [])
            # The first search, too, can miss a file that is moving. So a second pass always runs.
            if not is_first_pass and not moving:
                break
            since = start_time
        return {os.path.dirname(min(paths)) for paths in moving.values()}

    def _send_below(self, paths: set[str], option: str, rules: list[str]) -> set[str]:
        """Send some paths, and return the directories that were new on the spare.

        All below a path is sent, because a directory may have been renamed.
        """
        if not paths:
            return set()
        options = ["--relative", option, changes.LISTING, "--", *self._paths]
        output = self._rsync(options, [*self._database_rules, *rules, *changes.only_below(paths)])
        changed, created = changes.written_directories(output)
        self._changed |= changed | created
        return created

    def _rsync(
        self, arguments: Sequence[str], rules: Sequence[str] = (), target: str = ""
    ) -> bytes:
        command = [*copies.RSYNC, "--one-file-system", f"--timeout={receiving.SILENCE_TIMEOUT}"]
        # On the spare, Dovecot would wait two minutes for such a lock.
        command += ["--rsh", shlex.join(self._ssh), "--exclude=dovecot*.lock"]
        command += ["--from0", "--filter=merge -", *arguments, f"{MIRROR}{target}/"]
        stdin = os.fsencode("\0".join(rules))
        result = self.capture(command, ENVIRONMENT, stdin)
        output = result.stdout
        if result.code == _PARTIAL_TRANSFER:
            result = self.capture(command, ENVIRONMENT, stdin)
            output += result.stdout
        if result.code not in (0, FILES_VANISHED):
            lines = [line for line in result.stderr.splitlines() if b"has vanished" not in line]
            cause = os.fsdecode(lines[0]) if lines else f"rsync {describe_exit(result.code)}"
            raise errors.Failed(errors.printable(cause))
        return output

    def _observer(self, command: Sequence[str]) -> saving.Observer:
        if command[0] != "rsync":
            what = "the search for changes" if command[0] == "find" else "the dump of a database"
            activity.note(f"{self._progress()}; waiting for {what}")
            return stalls.Watch(self._machine, what).observe
        watch = stalls.Watch(self._machine, "rsync", self._spare_work)

        def observe(pid: int) -> None:
            watch.observe(pid)
            self._note_bytes_sent(pid)

        return observe

    def _note_bytes_sent(self, pid: int) -> None:
        """The sending rsync writes little else than its stream to ssh."""
        written = re.search(r"(?m)^wchar: (\d+)", self._machine.files.text(f"/proc/{pid}/io"))
        if written:  # the process may have ended
            self._bytes_sent[pid] = int(written[1])
        activity.note(self._progress())

    def _progress(self) -> str:
        """The total is unknown, because rsync finds the changes while it sends them."""
        return f"{space.format_size(sum(self._bytes_sent.values()))} sent to the spare"

    def _dump_failure(self, database: DatabaseDump) -> tuple[str, str]:
        return "no copy was made", "fix the cause"
