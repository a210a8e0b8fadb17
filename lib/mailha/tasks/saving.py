# SPDX-License-Identifier: GPL-2.0-or-later
"""A backup: dump the databases, stop the services if requested, and run the backup program.

Most commands do their work in mailha-task.service, but a backup runs in the caller's process. The
backup program therefore inherits the caller's environment and terminal, and no secret passes
through systemd. With --stop, the services are stopped by a ban: a location constraint that expires
unless this process keeps renewing it.

Three things make it safe to run in the caller's process:

- Each child runs in a systemd scope, and a transient cleanup service waits for this process to
  exit. When that service stops, for any reason, it stops the scopes, lifts the ban, and removes
  the dumps.
- This process and its children keep every mount point open, so no disk can be unmounted while the
  program is running. Otherwise the program would back up empty directories.
- This process polls Pacemaker, and aborts the backup as soon as Pacemaker wants to unmount a disk.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import signal
import subprocess
from types import FrameType
from typing import Any, Callable, Iterator, Mapping, NamedTuple, Sequence

from mailha.cluster import cib, constraints, pacemaker
from mailha.cluster.pacemaker import Status
from mailha.common import activity, errors
from mailha.node import mounts, space, systemd
from mailha.node.commands import ChildResult
from mailha.node.libc import memory_file
from mailha.node.machine import Machine
from mailha.services.contents import Contents
from mailha.site.backup import dumping, layout, programs
from mailha.site.backup.layout import DIRECTORY, QUERY_TIMEOUT, UNIT, DatabaseDump
from mailha.status.gather import View
from mailha.steps import progress
from mailha.steps.transitions import SERVING_TIMEOUT
from mailha.steps.runner import Reporter
from mailha.sync.inotify import IN_OPEN, DirectoryWatcher
from mailha.tasks import description, needed_databases, omitting
from mailha.tasks.description import Description, OmittedFiles

BAN_DURATION = 120.0
"""How long the ban lasts unless it is renewed, in seconds.

Guarantee: if the node dies during a backup with --stop, the other node starts the services within
this time.
"""

BAN_RENEWAL_INTERVAL = 30.0
"""The interval at which the ban is renewed, in seconds."""

POLL_INTERVAL = 2.0

FIRST_PAUSE, LONGEST_PAUSE = 0.002, 0.1
"""Seconds between two observations of a program. They grow, because most files are opened early."""

KILL_AFTER = 3
"""Delay between SIGTERM and SIGKILL for the backup program, in seconds.

It must be less than the 5 s for which the site-mounts agent waits before it kills this process.
"""

SIGNALS = (signal.SIGINT, signal.SIGHUP, signal.SIGTERM, signal.SIGQUIT)

CIBADMIN = "/usr/sbin/cibadmin"

Observer = Callable[[int], None]
"""Called again and again with the pid of the backup program, while that is running.

If it raises errors.Failed, the program is ended, and the caller gets dumping.ProgramEnded.
"""


class BackupPlan(NamedTuple):
    """What one backup does.

    described: has the mount points, and the paths for the backup program.
    stopped: the resources to stop.
    watched: the backup is aborted if one of these resources stops.
    ban: the name of the constraint that stops the services; "" if there is none.
    unit: the name of the cleanup service. Backups with different names may run at the same time.
    directory: where the dumps and the description are written.
    sqlite: the dump of all SQLite databases, which only run() makes.
    """

    described: Description
    databases: list[DatabaseDump]
    stopped: list[str]
    watched: list[str]
    ban: str = UNIT
    unit: str = UNIT
    directory: str = DIRECTORY
    site: Contents = Contents()
    sqlite: DatabaseDump | None = None

    @property
    def node(self) -> str:
        """The name of this node."""
        return self.described.node


def plan_backup(
    machine: Machine, view: View, resources: layout.BackupResources, *, stop: bool
) -> BackupPlan:
    """Return the plan for the node on which the disks are mounted. Raises errors.Failed."""
    situation, site = view.situation, layout.read_site_list(machine)
    status, stopped = situation.status, resources.services if stop else []
    restore_ban = layout.ban_name(situation.cib, layout.RESTORE_BAN, view.service.server)
    if situation.cib.by_id(restore_ban) is not None:
        raise errors.Failed(
            "a restore is unfinished, so the data may be incomplete",
            remedy="continue it with 'mailha restore'",
        )
    if stop:
        layout.require_stoppable(status, view.service.server, stopped, ", or omit --stop")
    dependents = constraints.closure(
        stopped, [*constraints.orders(situation.cib), *constraints.colocations(situation.cib)]
    )
    # Watch the resource for the cron jobs as well as the disks. A switchover stops it first, and
    # that stop waits for running jobs. A backup that cron has started must therefore abort at that
    # point, or it would hold up the switchover.
    disks = [disk.identifier for disk in resources.disks]
    watched = []
    for name in (*resources.jobs, *disks):
        if name not in dependents and situation.here in status.places.get(name, ()):
            watched.append(name)
    points = layout.mount_points(machine, resources.disks, site)
    paths = layout.paths(machine, resources.members, site, points, resources.foreign)
    databases = layout.databases(machine, resources.members, site)
    described = Description(situation.here, machine.clock.wall(), paths, points)
    # If a database keeps running, a restore must load its dump.
    described.is_stopped = stop and not resources.unstoppable
    described.dumps = {database.name: "" for database in databases}
    ban = layout.ban_name(situation.cib, UNIT, view.service.server)
    return BackupPlan(described, databases, stopped, watched, ban, site=site)


class Backup:
    """Runs a backup plan. Its methods raise errors.Failed and KeyboardInterrupt.

    was_read: True if the program of run() has opened the description; None if that is unknown.
    damaged_databases: the files that SQLite rejects. The program saves them as they are.
    """

    def __init__(self, machine: Machine, planned: BackupPlan, say: Reporter) -> None:
        self.was_read: bool | None = None
        self.damaged_databases: list[str] = []
        self._description = planned.described
        self._machine = machine
        self._plan = planned
        self._say = say
        self._descriptors: list[int] = []
        self._children: list[subprocess.Popen[bytes]] = []
        self._ban_renewed_at: float | None = None
        self._services_have_stopped = False
        self._is_interrupted = False
        self._running_dump: DatabaseDump | None = None

    @property
    def paths(self) -> list[str]:
        """The arguments of the backup program. They are final after the dumps."""
        return self._description.paths

    def run(
        self,
        command: Sequence[str],
        observe: Observer = lambda pid: None,
        stdout: int | None = None,
    ) -> int:
        """Run the backup. Return the program's exit code, which is negative for a signal."""
        with self.running():
            self.dump_databases()
            if not self._description.is_stopped:
                self._omit_dumped_files()
            if self._plan.sqlite:
                self._dump_sqlite(self._plan.sqlite)
            if self._plan.stopped:
                self._stop_services()
            description.write(self._machine, self._description, self._plan.directory)
            program = os.path.basename(command[0])
            self._say(f"{self._plan.node}: run {program}")
            with self._noting_reader(), self._reporting(program):
                argv = [*command, *self.paths]
                with activity.hidden():  # the program has the terminal
                    return self._run_in_scope(argv, observe, umask=programs.UMASK, stdout=stdout)

    def _reporting(self, program: str) -> contextlib.AbstractContextManager[None]:
        """At a terminal, report the progress of tar, which shows none itself.

        The reports are whole lines, because the activity line would mix with tar's messages.
        """
        if program != "tar" or not activity.is_shown():
            return contextlib.nullcontext()

        def describe() -> str:
            counters = self._machine.files.text(f"/proc/{self._children[-1].pid}/io")
            read = re.search(r"(?m)^rchar: (\d+)", counters)
            return f"tar has read {space.format_size(int(read[1]))}" if read else ""

        return progress.reported(self._say, describe)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Hold the disks, and provide the directory. The next two methods need this context."""
        with self._deferring_signals(), self._holding_mounts(), self._cleanup_service():
            directory = self._machine.root + self._plan.directory
            self._machine.children.run(["rm", "-rf", directory], timeout=SERVING_TIMEOUT)
            self._machine.files.make_directory(self._plan.directory, 0o700)
            self._save_configuration()
            yield

    def dump_databases(self, *, only_needed_must_succeed: bool = False) -> None:
        """Write the dumps, and put their digests into the description.

        only_needed_must_succeed: if the mail does not need a database, only record its failure.
        """
        machine, site = self._machine, self._plan.site
        for database in self._plan.databases:
            self._say(f"{self._plan.node}: dump {database.name}")
            try:
                self._dump(database, *self._dump_failure(database))
            except dumping.DumpFailed as error:
                if not only_needed_must_succeed or needed_databases.is_needed(
                    machine, site, database.name
                ):
                    raise
                self._description.failed_dumps[database.name] = error.cause
                self._say(f"warning: the dump of {database.name} failed: {error.cause}")
                continue
            self._description.dumps[database.name] = self._digest(database)

    def _dump(self, database: DatabaseDump, outcome: str, remedy: str) -> bytes:
        """Call dumping.dump(), and show the size of the file meanwhile."""
        self._running_dump = database
        try:
            with activity.doing(f"dumping {database.name}"):
                return dumping.dump(self._machine, database, self.capture, outcome, remedy)
        finally:
            self._running_dump = None

    def _note_dump_size(self) -> None:
        if database := self._running_dump:
            with contextlib.suppress(OSError):  # the program has not created the file yet
                if size := os.path.getsize(self._machine.root + database.file):
                    activity.note(f"dumping {database.name}: {space.format_size(size)} written")

    def _digest(self, database: DatabaseDump) -> str:
        file = self._machine.root + database.file
        text = f"computing the checksum of the dump of {database.name}"

        def poll(count: int) -> None:
            self._check()
            total = os.path.getsize(file)
            activity.note(f"{text}: {space.format_size(count)} of {space.format_size(total)}")

        with activity.doing(text):
            return description.digest(file, poll)

    def _omit_dumped_files(self) -> None:
        """Take the files that the finished dumps replace out of the paths."""
        machine, described = self._machine, self._description
        tops = set(described.paths).intersection(described.points)
        databases = [
            database
            for database in self._plan.databases
            if omitting.origin(machine, database) in tops
        ]
        directories = omitting.data_directories(machine, databases, described.points)
        for name, omitted in self._find_omitted(directories).items():
            if omitting.replace_path(machine, described, omitted):
                described.omitted[name] = omitted
                self._say(f"{self._plan.node}: leave out the files of {name}, which its dump has")

    def _find_omitted(self, directories: Mapping[str, str]) -> dict[str, OmittedFiles]:
        """Return the files in these directories that each successful dump replaces."""
        found = {}
        for database in self._plan.databases:
            directory = directories.get(database.name)
            if directory and self._description.dumps.get(database.name):
                omitted = omitting.find(self._machine, database, directory, self.capture)
                if omitted.names:
                    found[database.name] = omitted
        return found

    def _dump_sqlite(self, database: DatabaseDump) -> None:
        self._say(f"{self._plan.node}: copy the SQLite databases")
        remedy = (
            "fix the cause, use --stop, or leave that file out with --no-dump PATH. For more "
            f"space, make {os.path.dirname(DIRECTORY)} a symlink to a larger local disk"
        )
        output = self._dump(database, "no backup was made", remedy)
        self.damaged_databases = os.fsdecode(output).split("\0")[:-1]
        if self._machine.files.exists(database.file):
            self._description.sqlite = self._digest(database)

    def capture(
        self, command: Sequence[str], environment: Mapping[str, str], stdin: bytes = b""
    ) -> ChildResult:
        """Run a program that reads the site's data, and return its output."""
        observer = self._observer(command)

        def observe(pid: int) -> None:
            observer(pid)
            self._note_dump_size()

        with (
            memory_file("stdin") as source,
            memory_file("stdout") as stdout,
            memory_file("stderr") as stderr,
        ):
            source.write(stdin)
            source.seek(0)
            files = {"stdin": source, "stdout": stdout, "stderr": stderr}
            code = self._run_in_scope(
                command, observe, env=environment, cwd="/", umask=0o077, **files
            )
            stdout.seek(0)
            stderr.seek(0)
            return ChildResult(code, stdout.read(), stderr.read())

    def _observer(self, command: Sequence[str]) -> Observer:
        """Return the observer for one call of capture()."""
        return lambda pid: None

    def _dump_failure(self, database: DatabaseDump) -> tuple[str, str]:
        """Return the outcome and the remedy for dumping.dump()."""
        return "no backup was made", f"fix the cause, or use --no-dump {database.name}"

    def _save_configuration(self) -> None:
        text = pacemaker.run_tool(self._machine, cib.QUERY, QUERY_TIMEOUT)
        self._save(description.CIB, text)

    def _save(self, path: str, text: bytes) -> None:
        """Write the file that has this path in the backup."""
        name = os.path.basename(path)
        self._machine.files.write_atomic(f"{self._plan.directory}/{name}", text, 0o600)

    def _restart_commands(self) -> list[list[str]]:
        """Return the commands with which the cleanup service starts the services again."""
        if not self._plan.ban:
            return []
        return [[CIBADMIN, "--delete", "--xml-text", f'<rsc_location id="{self._plan.ban}"/>']]

    @contextlib.contextmanager
    def _noting_reader(self) -> Iterator[None]:
        """Set was_read. The access time would not show it: restic and borg preserve that."""
        try:
            watcher = DirectoryWatcher(self._machine.root, IN_OPEN)
        except errors.Failed:  # a lack of inotify must not prevent a backup
            yield
            return
        with contextlib.closing(watcher):
            watcher.watch([description.FILE], lambda path: path == description.FILE)
            yield
            self.was_read = None if watcher.trouble else bool(watcher.read())

    @contextlib.contextmanager
    def _deferring_signals(self) -> Iterator[None]:
        """Only note a signal, so that it cannot interrupt the cleanup. The next poll acts on it."""

        def record(number: int, frame: FrameType | None) -> None:
            self._is_interrupted = True

        old_handlers = {
            number: signal.signal(number, record)
            for number in SIGNALS
            if signal.getsignal(number) != signal.SIG_IGN
        }  # respect nohup
        try:
            yield
        finally:
            for number, handler in old_handlers.items():
                signal.signal(number, handler)

    @contextlib.contextmanager
    def _holding_mounts(self) -> Iterator[None]:
        try:
            for point in self._description.points:
                try:
                    self._descriptors.append(os.open(self._machine.root + point, os.O_DIRECTORY))
                except OSError as error:
                    raise errors.Failed(f"cannot open {point}: {error.strerror}") from None
                if not mounts.is_mountpoint(self._machine, point):
                    raise errors.Failed(
                        f"{point} is not mounted, so no backup was made",
                        remedy="'mailha status' shows the active node",
                    )
            yield
        finally:
            while self._descriptors:
                os.close(self._descriptors.pop())

    @contextlib.contextmanager
    def _cleanup_service(self) -> Iterator[None]:
        """Run the cleanup service. Its unit name also acts as a lock against a second backup."""
        unit = self._plan.unit
        cleanup = (
            ["systemctl", "stop", f"{unit}-*.scope"],
            *self._restart_commands(),
            ["rm", "-rf", self._plan.directory],
        )
        if self._is_cleanup_service_running():
            raise errors.Failed(
                f"another backup is running on {self._plan.node}",
                remedy=f"wait for it, or abort it with 'systemctl stop {unit}'",
            )
        self._machine.children.run(
            [
                "systemd-run",
                "--quiet",
                "--collect",
                f"--unit={unit}",
                "--description=mailha backup",
                # At shutdown, this service must stop while Pacemaker is still running.
                "--property=After=pacemaker.service",
                *(f"--property=ExecStopPost=-{shlex.join(words)}" for words in cleanup),
                "tail",
                f"--pid={os.getpid()}",
                "--follow",
                "/dev/null",
            ],
            timeout=QUERY_TIMEOUT,
        )
        try:
            yield
        finally:
            # Exit code 5: the administrator has already stopped the service.
            self._machine.children.run(
                ["systemctl", "stop", unit], timeout=SERVING_TIMEOUT, accept=(0, 5)
            )
            for child in self._children:
                child.kill()  # a child might not have entered its scope yet

    def _is_cleanup_service_running(self) -> bool:
        return systemd.is_active(self._machine.children, self._plan.unit, timeout=QUERY_TIMEOUT)

    def _stop_services(self) -> None:
        """Ban the services from all nodes, and wait until they have stopped."""
        clock, stopped = self._machine.clock, self._plan.stopped
        self._say(f"{self._plan.node}: stop {', '.join(stopped)}")
        self._ban_renewed_at = clock.monotonic()
        # Use --modify, because a node that died during a backup may have left the constraint
        # behind.
        pacemaker.run_tool(
            self._machine,
            [
                CIBADMIN,
                "--modify",
                "--allow-create",
                "--scope",
                "constraints",
                "--xml-text",
                layout.ban(stopped, clock.wall() + BAN_DURATION, self._plan.ban),
            ],
            QUERY_TIMEOUT,
        )
        deadline = clock.monotonic() + SERVING_TIMEOUT
        while running := self._services_still_running(self._check_and_renew_ban()):
            if clock.monotonic() > deadline:
                raise errors.Failed(
                    f"'{running[0]}' did not stop within {SERVING_TIMEOUT:.0f} s, "
                    "so no backup was made",
                    remedy="'mailha why' shows the cause",
                )
            clock.sleep(POLL_INTERVAL / 4)
        self._services_have_stopped = True

    def _services_still_running(self, status: Status) -> list[str]:
        return [
            name
            for name in self._plan.stopped
            if status.places.get(name) or name in status.changing
        ]

    def _run_in_scope(self, argv: Sequence[str], observe: Observer, **options: Any) -> int:
        """Run a program in a scope, and keep checking the cluster while it runs.

        options: keyword arguments for Popen.
        """
        self._check()
        scope = f"{self._plan.unit}-{os.getpid()}-{len(self._children)}"
        child = subprocess.Popen(
            [*self._scope_command(scope), "--", *argv], pass_fds=self._descriptors, **options
        )
        self._children.append(child)
        pause = FIRST_PAUSE
        while child.returncode is None:
            waited = 0.0
            while waited < POLL_INTERVAL:
                waited += pause
                pause = min(pause * 1.02, LONGEST_PAUSE)
                try:
                    child.wait(pause)
                    break
                except subprocess.TimeoutExpired:
                    self._observe(child, scope, observe)
                if self._is_interrupted:
                    break  # an unmount may be waiting
            self._check()
        return child.returncode

    def _observe(self, child: subprocess.Popen[bytes], scope: str, observe: Observer) -> None:
        """Call the observer. If it gives up, end the program, because the backup may continue."""
        try:
            observe(child.pid)
        except errors.Failed as error:
            stop = ["systemctl", "stop", f"{scope}.scope"]
            self._machine.children.run(stop, timeout=SERVING_TIMEOUT, accept=range(256))
            raise dumping.ProgramEnded(error.reason, remedy=error.remedy) from None

    def _scope_command(self, scope: str) -> list[str]:
        """Return the command that puts the next child into a scope of its own."""
        command = [
            "systemd-run",
            "--scope",
            "--quiet",
            "--collect",
            "--description=mailha backup",
            f"--unit={scope}",
            f"--property=TimeoutStopSec={KILL_AFTER}",
        ]
        # Newer releases of systemd would expand "$NAME" in the arguments.
        usage = self._machine.children.run(["systemd-run", "--help"], timeout=QUERY_TIMEOUT).stdout
        if b"--expand-environment" in usage:
            command.append("--expand-environment=no")
        return command

    def _check(self) -> None:
        """Raise if the backup must be aborted."""
        self._check_and_renew_ban()

    def _require_not_ended(self) -> None:
        if self._is_interrupted:
            raise KeyboardInterrupt("The backup is incomplete.")
        if not self._is_cleanup_service_running():
            unit = self._plan.unit
            raise errors.Failed(f"the backup was aborted, because {unit}.service was stopped")

    def _check_and_renew_ban(self) -> Status:
        """Raise if the backup must be aborted. Otherwise renew the ban and return the status."""
        status, node = pacemaker.status(self._machine, QUERY_TIMEOUT), self._plan.node
        for name in self._plan.watched:
            if node not in status.places.get(name, ()) or name in status.changing:
                raise errors.Failed(
                    f"the backup was aborted, because Pacemaker is stopping '{name}' on {node}",
                    remedy="run it again on the active node",
                )
        self._require_not_ended()
        now = self._machine.clock.monotonic()
        if self._ban_renewed_at is None:
            return status
        has_expired = now - self._ban_renewed_at >= BAN_DURATION
        if has_expired or (self._services_have_stopped and self._services_still_running(status)):
            raise errors.Failed(
                "the backup was aborted, because the services did not stay stopped",
                remedy="'mailha why' shows the cause",
            )
        if now - self._ban_renewed_at >= BAN_RENEWAL_INTERVAL:
            pacemaker.run_tool(
                self._machine,
                [
                    CIBADMIN,
                    "--modify",
                    "--xml-text",
                    layout.ban_end(self._machine.clock.wall() + BAN_DURATION, self._plan.ban),
                ],
                QUERY_TIMEOUT,
            )
            self._ban_renewed_at = now
        return status
