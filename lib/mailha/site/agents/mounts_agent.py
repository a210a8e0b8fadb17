# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:site-mounts: all directories of the site as one resource.

The monitor decides by the mount table alone, so it never waits for a disk that may hang.
"""

from __future__ import annotations

import os
import shlex
import signal
from itertools import chain
from typing import Iterator, Mapping, Sequence

from mailha.agent import next_start
from mailha.agent.declaration import Action, Agent, Call, Parameter, reload_agent
from mailha.agent.values import Seconds
from mailha.cluster import renames
from mailha.cluster.manual_calls import join_cluster
from mailha.common import errors
from mailha.node import mounts, parents
from mailha.node.commands import ChildFailed
from mailha.node.files import pack, resource_path, unpack
from mailha.node.machine import Machine
from mailha.node.mounts import MountTable, is_at_or_below
from mailha.services import contents, updating
from mailha.services.data import NotMounted
from mailha.site.agents import barriers
from mailha.sync import freshness

DIRECTORY = "/run/mailha/site-mounts"
"""Holds each resource's record: a file that lists the directories that its start action mounted."""

MBOX_DIRECTORIES = ("/var/mail", "/var/spool/mail")
"""Stale locks are removed from these directories at each start.

After a power cut, such a lock would block a mailbox for minutes.
"""

REMOUNT = ("mount", "--options-source=mtab", "-o", "remount,bind", "-o")
"""Adds options to a bind mount. /etc/fstab is ignored: it describes the mount underneath."""

RETRY_INTERVAL = 0.2

CATCH_UP_SHARE = 0.7
"""The fraction of its remaining time that the start may spend on the configuration."""


def _prepare(call: Call, machine: Machine) -> None:
    """Take over the record of a renamed resource. A node has only one site."""
    join_cluster(call, machine)
    try:
        for name in renames.orphans(call, machine, renames.other_names(call, machine, DIRECTORY)):
            _record(machine, call.resource, {**_recorded_mounts(machine, name),
                                             **_recorded_mounts(machine, call.resource)})
            machine.files.remove(resource_path(DIRECTORY, name))
    except errors.Failed as error:
        call.log.warning(f"cannot take over the record of a renamed resource: {error}")


def start(call: Call, machine: Machine) -> None:
    """Mount each directory that is not mounted yet. Raises errors.MailhaError."""
    for finding in findings(call, machine):
        raise finding
    site = contents.read(machine)
    table = mounts.mounts(machine)
    # Write the record first, so that a stop finds every mount left by a failed start.
    _record(machine, call.resource, {**_recorded_mounts(machine, call.resource), **site.mounts})
    for directory, source in site.mounts.items():
        if not _is_mounted(table, directory, source):
            _mount(call, machine, directory, source, site.machine)
        if options := site.mount_options.get(directory):
            machine.children.run([*REMOUNT, options, directory], timeout=call.time_left())
    if call.in_cluster and freshness.age(machine, call.node) > freshness.MAX_AGE:
        _catch_up(call, machine)


def _catch_up(call: Call, machine: Machine) -> None:
    """Get the newest configuration before any service starts. A failure never stops the mail."""
    try:
        result = machine.children.run(["mailha", "sync", "catch-up", call.node],
                                      timeout=call.time_left() * CATCH_UP_SHARE)
    except ChildFailed as error:
        call.log.warning(f"the configuration may be out of date: {error.reason}")
        return
    for line in os.fsdecode(result.stdout).splitlines():
        call.log.warning(line)


def _mount(call: Call, machine: Machine, directory: str, source: str,
           node_local_paths: Sequence[str]) -> None:
    """Mount one directory. The node-local paths below it remain visible."""
    def run(*argv: str) -> None:
        machine.children.run(argv, timeout=call.time_left())

    if os.path.islink(machine.root + directory):
        raise errors.NotAllowedHere(f"{directory} is a symbolic link on this node",
                                    remedy="replace it with an empty directory")
    if not os.path.isdir(machine.root + directory):
        with parents.copied(machine.root + source, machine.root + directory):
            run("mkdir", "-p", directory)
    for path in node_local_paths:
        if mounts.is_below(path, directory) and machine.files.exists(path):
            place = source + path[len(directory):]
            if mounts.is_mountpoint(machine, place):
                continue
            if any(os.path.realpath(machine.root + top + path[len(directory):])
                   != os.path.realpath(machine.root + top) + path[len(directory):]
                   for top in (source, directory)):
                # The owner of the link could choose what root creates, covers or reveals.
                call.log.warning(f"{path} is not mounted, because it leads through a symbolic link")
            else:
                create = ("mkdir", "-p") if os.path.isdir(machine.root + path) else ("touch",)
                with parents.copied(machine.root + path, machine.root + place):
                    run(*create, place)
                # With --make-rslave, later mounts appear here too, and unmounting here does not
                # unmount the original.
                run("mount", "--rbind", "--make-rslave", path, place)
    if directory in MBOX_DIRECTORIES:
        # The directory is not mounted yet, so no process holds a lock in it: every lock is stale.
        # The size limit spares a mailbox named *.lock, because no message fits into 32 bytes.
        try:
            run("find", source, "-maxdepth", "1", "-type", "f", "-name", "*.lock", "-size", "-32c",
                "-delete")
        except ChildFailed as error:
            call.log.warning(f"stale locks may be left in {directory}: {error.reason}")
    try:
        barriers.add(machine, directory, call.time_left())
    except ChildFailed as error:
        call.log.warning(f"{directory} is writable if it gets unmounted: {error.reason}")
    run("mount", "--rbind", source, directory)


def stop(call: Call, machine: Machine) -> None:
    """Unmount all directories, and kill the processes that keep one busy.

    A lazy unmount is never used, because it would succeed while a process still writes to the disk.
    Raises errors.MailhaError.
    """
    sources = _possible_mounts(call, machine)
    kill_at = machine.clock.monotonic() + min(call.parameters["kill_after"], call.time_left() / 3)
    while points := _to_unmount(mounts.mounts(machine), sources):
        try:
            machine.children.run(["umount", "--no-canonicalize", *points],
                                 timeout=max(1.0, call.time_left()))
        except ChildFailed as error:
            busy = _to_unmount(mounts.mounts(machine), sources)
            if not busy:
                break       # umount also fails for a mount that an earlier one took with it
            if call.time_left() < 2 * RETRY_INTERVAL:
                raise errors.Failed(f"cannot unmount {busy[0]}: {error.reason}",
                                    remedy=f"see what uses it: fuser -vm {shlex.quote(busy[0])}"
                                    ) from None
            is_late = machine.clock.monotonic() >= kill_at
            _signal_users(call, machine, busy, signal.SIGKILL if is_late else signal.SIGTERM)
            machine.clock.sleep(RETRY_INTERVAL)
    try:
        barriers.remove(machine, sources, max(1.0, call.time_left()))
    except errors.MailhaError as error:
        call.log.warning(str(error))
    try:
        if machine.files.exists(resource_path(DIRECTORY, call.resource)):
            machine.files.remove(resource_path(DIRECTORY, call.resource))
    except errors.MailhaError as error:
        call.log.warning(str(error))
    next_start.forget(call, machine)


def monitor(call: Call, machine: Machine) -> None:
    """Check that all directories that the start action mounted are still mounted."""
    table = mounts.mounts(machine)
    is_started = machine.files.exists(resource_path(DIRECTORY, call.resource))
    sources = _recorded_mounts(machine, call.resource) if is_started \
        else _possible_mounts(call, machine)
    missing = [directory for directory, source in sources.items()
               if not _is_mounted(table, directory, source)]
    needs_stop = not table.barriers.isdisjoint(sources)
    if len(missing) == len(sources) and (sources or not is_started) and not needs_stop:
        raise errors.NotRunning("none of the site's directories is mounted")
    if missing:
        raise errors.Failed(f"{errors.join_names(missing)} is not mounted from the mail disk",
                            remedy="Pacemaker will mount it again")
    updating.validate_between_updates(call, machine)


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the errors that would prevent a start on this node."""
    try:
        sources = contents.read(machine).mounts
        table = mounts.mounts(machine)
    except errors.MailhaError as error:
        yield error
        return
    for source in sources.values():
        if not _is_on_separate_disk(table, source):
            yield NotMounted(f"{source} is on the node's local disk, not on the mail disk",
                             remedy="start the Filesystem resource of the mail disk first")
            return


def _record(machine: Machine, resource: str, sources: Mapping[str, str]) -> None:
    machine.files.make_directory(DIRECTORY)
    machine.files.write_atomic(resource_path(DIRECTORY, resource),
                               pack(chain.from_iterable(sources.items())))


def _recorded_mounts(machine: Machine, resource: str) -> dict[str, str]:
    """Map each directory that the start action has mounted since the boot to its source."""
    try:
        paths = unpack(machine.files.read(resource_path(DIRECTORY, resource)))
    except (OSError, ValueError):
        return {}
    return dict(zip(paths[::2], paths[1::2]))


def _possible_mounts(call: Call, machine: Machine) -> dict[str, str]:
    """Return the source of each directory that may be mounted."""
    try:
        listed = contents.read(machine).mounts
    except errors.MailhaError:
        listed = {}
    return {**listed, **_recorded_mounts(machine, call.resource)}


def _is_on_separate_disk(table: MountTable, source: str) -> bool:
    """Return True if a source is on a different disk from the operating system."""
    return table.find(source).mount_point not in ("/", "/var", "/var/lib", "/srv")


def _is_mounted(table: MountTable, directory: str, source: str) -> bool:
    """Return True if the source is mounted at the directory."""
    disk = table.find(source)
    root = os.path.normpath(f"{disk.root}/{source[len(disk.mount_point):]}").replace("//", "/")
    return any((mount.device, mount.root) == (disk.device, root) for mount in table.at(directory))


def _to_unmount(table: MountTable, sources: Mapping[str, str]) -> list[str]:
    """Return the mount points of these directories and all below them, the deepest first."""
    tops = [directory for directory, source in sources.items()
            if directory in table.on_barriers or _is_mounted(table, directory, source)]
    nested_points = [mount.mount_point for top in (*tops, *sources.values())
                     for mount in table.below(top)]
    return sorted({*tops, *nested_points}, reverse=True)


def _signal_users(call: Call, machine: Machine, points: Sequence[str], number: int) -> None:
    """Signal the processes with an open file, working directory or executable below a mount."""
    for process in machine.processes.all():
        proc = f"{machine.root}/proc/{process.pid}"
        try:
            links = [f"{proc}/cwd", f"{proc}/exe", *(
                f"{proc}/{kind}/{name}" for kind in ("fd", "map_files")
                for name in os.listdir(f"{proc}/{kind}"))]
            path = next((path for link in links for path in [os.readlink(link)]
                         if any(is_at_or_below(path, point) for point in points)), "")
        except OSError:
            continue        # the process has ended, or it is a kernel thread
        if path and process.pid not in (1, os.getpid()):
            call.log.warning(f"process {process.pid} ({process.executable}) is using {path}; "
                             f"sending {signal.Signals(number).name}")
            machine.processes.signal(process, number)


AGENT = Agent(
    "site-mounts",
    short="Mounts the directories of a mail site from the mail disk",
    long=f"""\
Mounts every directory that moves with the mail from the mail disk to its usual place, as a bind
mount. Put it in the group after the disk's Filesystem resource. 'mailha setup' does that,
and writes the list of directories to {contents.FILE} on both nodes. The list is not a
parameter, so adding a directory does not restart anything.

start mounts the directories that are not mounted yet. Network mounts and other paths that belong to
the machine stay visible below a directory that moves. Stale mbox lock files in /var/mail are
removed. A directory gets the options, such as nosuid, that the list has for it.

Below each mount lies an empty and full tmpfs, {mounts.BARRIER}, which a sleep process keeps busy.
If anything unmounts the directory, deliveries are deferred, and do not go to the node's own disk.

If config-sync has not just updated this node, start then gets the changes that the former active
node has not sent. It waits at most 20 seconds for that node, and succeeds without it. These
changes, most of them in /etc, stay after a stop; 'mailha sync restore' recovers a replaced file.

monitor reads the mount table, and fails if a directory is no longer mounted.

stop unmounts all directories. A process that keeps one busy, such as a shell in /home, gets SIGTERM
and, after kill_after, SIGKILL. The mail disk is never unmounted lazily.""",
    parameters=(
        Parameter("kill_after", Seconds(), default="5s", reloadable=True,
                  short="time between SIGTERM and SIGKILL",
                  long="""\
How long stop waits for a process that keeps a directory busy before it sends SIGKILL. At most a
third of the stop timeout is used."""),
    ),
    actions=(Action("start", start, timeout=60), Action("stop", stop, timeout=60),
             Action("monitor", monitor, timeout=40, interval=30),
             Action("reload-agent", reload_agent, timeout=20)),
    findings=findings,
    before=_prepare,
)
