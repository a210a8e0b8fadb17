# SPDX-License-Identifier: GPL-2.0-or-later
"""Check whether a path meets its storage rule. The agent and 'mailha storage' both use this.

The checks run in this order, and the first one that fails is reported:

1. The kernel's mount table gives the mount of the path. Symbolic links are followed only on local
   file systems.
2. The rule must allow the type of that mount.
3. The mount must be separate from the system disk, intact and writable.
4. Its devices are followed down to the disks. They must match the configured device, if any.
5. Mounts below the path must pass the same checks if they can hold persistent data.

A path is accessed only after its mount has been accepted. A path on NFS is therefore refused
without delay, even if the NFS server is dead.
"""

from __future__ import annotations

import copy
import os
from typing import Callable, Iterable, Sequence

from mailha.common import errors
from mailha.node import disks, mounts, paths
from mailha.node.disks import Chain
from mailha.node.machine import Machine
from mailha.node.mounts import Mount
from mailha.products.cyrus import imapd
from mailha.products.cyrus.storage_rules import LASTING, Requirements, StoragePath, StorageRule

SYSTEM_MOUNT_POINTS = ("/", "/var", "/var/lib", "/var/spool")
"""A file system mounted at one of these paths counts as a system disk, with all its subvolumes. If
the mail disk is not mounted, its mount point is just a directory on a system disk.
"""

LINK_TIMEOUT = 5.0
"""Timeout for following symbolic links on a slow disk, in seconds."""

WRITABLE = "it must be writable"
"""The rule that a read-only mount breaks."""

_SOFT_NFS_OPTIONS = ("soft", "softerr")
"""With these, the client gives up a write that the server has not answered in time."""

_LOCAL_LOCK_OPTIONS = ("nolock", "local_lock=all", "local_lock=posix", "local_lock=flock")

_EXISTS, _MISSING, _UNKNOWN = b"+", b"-", b"?"


class Verdict:
    """The result of checking one path.

    target: the requested path and its rule.
    real: the path with symbolic links resolved, as far as they were followed.
    mount_point, type, source: the mount that the path is on.
    chain: the names of the devices under the mount, down to the disks.
    fit: True if the rule is met. If not, reason and remedy describe the problem and what to do.
    mild: True if the path is unfit, but a running mail server can keep working. This is the case if
        the only problem is a mount of the wrong type below the path, or a device other than the
        configured one, or a soft NFS mount, an automounter, a missing path, or an outage.
    is_outage: True if its multipath map has no path.
    damage: the errors that the file system has recorded, "" for none.
    warnings: settings that are allowed but not recommended.
    exists: True if the path exists; None until :func:`check_existence` has found out.
    error: why the path could not be checked; None if it was checked.
    """

    def __init__(self, target: StoragePath, error: errors.MailhaError | None = None) -> None:
        self.target = target
        self.real = target.path
        self.mount_point = ""
        self.type = ""
        self.source = ""
        self.chain: list[str] = []
        self.fit = error is None
        self.reason = ""
        self.remedy = ""
        self.mild = self.is_outage = False
        self.damage = ""
        self.warnings: list[str] = []
        self.exists: bool | None = None
        self.error = error

    @property
    def path(self) -> str:
        """The path as it was requested."""
        return self.target.path


class Survey:
    """The data that the checks of several paths share: mount tables, links and devices.

    own_table: this process's mounts.
    table: the mounts that are checked. It differs from own_table only after seen_by().
    timeout: the timeout for following the links on one disk, in seconds.

    Raises mounts.MountTableDamaged.
    """

    def __init__(self, machine: Machine, timeout: float = LINK_TIMEOUT) -> None:
        self.machine = machine
        self.own_table = self.table = mounts.mounts(machine)
        self._timeout = timeout
        self._real: dict[str, str | errors.MailhaError] = {}
        self._chains: dict[tuple[str, str, str], Chain] = {}

    def seen_by(self, process: str) -> Survey:
        """Return a survey of the mount namespace of a process, given by its pid.

        Symbolic links and the backing files of loop devices are still resolved in our namespace.

        Raises mounts.MountTableDamaged.
        """
        survey = copy.copy(self)
        survey.table = mounts.mounts(self.machine, process)
        return survey

    def is_system_disk(self, mount: Mount) -> bool:
        """Return True if a mount is on a system disk."""
        return mount.device in {self.table.find(path).device for path in SYSTEM_MOUNT_POINTS}

    def follow(self, requested: Iterable[str]) -> None:
        """Resolve the symbolic links of several paths, with one child process for each disk.

        A dead disk then does not hide the results of the other disks, and is waited for only once.
        """
        by_disk: dict[str, list[str]] = {}
        for path in requested:
            if path not in self._real:
                mount = self.own_table.find(path)
                # A file system in memory cannot hang, so it needs no separate child.
                in_memory = mounts.kind_of(mount.fstype) is mounts.MEMORY
                by_disk.setdefault("/" if in_memory else mount.mount_point, []).append(path)
        root = self.own_table.find("/").identifier
        for disk_paths in by_disk.values():
            self._real.update(paths.resolve_each(
                self.machine, disk_paths, table=self.own_table, timeout=self._timeout,
                # The root file system is accepted whatever its type: this program runs from it.
                accept=lambda mount: mount.identifier == root or mounts.is_local(mount)))

    def real(self, path: str) -> str:
        """Return a path with symbolic links resolved. Raises the same errors as paths.resolve()."""
        self.follow([path])
        result = self._real[path]
        if isinstance(result, errors.MailhaError):
            raise result
        return result

    def chain(self, mount: Mount, rule: StorageRule) -> Chain:
        """Return the devices under a mount. Raises the same errors as disks.follow()."""
        key = (mount.device, mount.source, rule.name)
        if key not in self._chains:
            self._chains[key] = disks.follow(self.machine, self.own_table, mount, rule.kinds)
        return self._chains[key]


def check_paths(survey: Survey, requirements: Requirements, targets: Sequence[StoragePath]
                ) -> list[Verdict]:
    """Return a verdict for each path, in order. A path that cannot be checked has an error."""
    survey.follow(target.path for target in targets)
    nested = _nested_paths(targets)
    verdicts = []
    for target in targets:
        # In a partition, any name can be a mailbox, so all mounts below it matter. In
        # configdirectory, only a fixed set of names holds persistent data.
        used = imapd.is_state if target.names == (imapd.DIRECTORY,) else _any_name
        try:
            verdicts.append(check_path(survey, target, device=requirements.device(target),
                                       apart=nested[target.path], used=used))
        except errors.MailhaError as error:
            verdicts.append(Verdict(target, error))
    return verdicts


def _nested_paths(targets: Sequence[StoragePath]) -> dict[str, list[str]]:
    """Map each path to the other paths that are below it.

    This walks up from each path instead of comparing all pairs. BlueMind has two paths for each of
    thousands of domains, so comparing all pairs would exceed the monitor timeout.
    """
    nested: dict[str, list[str]] = {target.path: [] for target in targets}
    for target in targets:
        parent = target.path
        while parent not in ("", "/"):
            parent = parent.rpartition("/")[0] or "/"
            if parent in nested:
                nested[parent].append(target.path)
    return nested


def _any_name(name: str) -> bool:
    """Return True. Used for a directory in which any name can be a mailbox."""
    return True


def check_path(survey: Survey, target: StoragePath, *, device: str = "", apart: Sequence[str] = (),
               used: Callable[[str], bool] = _any_name) -> Verdict:
    """Check one path against its rule.

    Any problem with the path is reported in the verdict.

    device: the required device: "/dev/...", "UUID=..." or, for NFS, "server:/export"; "" for any.
    apart: paths below this one that have their own rule, so their mounts are ignored here.
    used: a function that returns True if a name directly below the path can hold persistent data.

    Raises errors.Failed (such as MountTableDamaged or DiskTimedOut) only if the check cannot be
    made, or if the path is not absolute or contains "..".
    """
    return _PathCheck(survey, target, device, apart, used).verdict


def check_existence(machine: Machine, verdicts: Iterable[Verdict], timeout: float) -> None:
    """Record in each fit verdict whether its path exists, and handle missing paths.

    On a system disk, a missing path is refused, because the mail disk may not be mounted. On a
    separate mount it is a warning: Cyrus may not have created it yet, or the disk may be the wrong
    one.

    Only local paths are checked, in one child process for each disk. If a disk does not answer, the
    error is recorded in the verdicts for its paths.

    timeout: the timeout for each disk, in seconds.
    """
    by_disk: dict[str, list[Verdict]] = {}
    for verdict in verdicts:
        kind = mounts.kind_of(verdict.type)
        if verdict.fit and verdict.real == verdict.mount_point:
            verdict.exists = True
        elif verdict.fit and (kind.local or kind is mounts.OVERLAY):
            by_disk.setdefault(verdict.mount_point, []).append(verdict)
    for on_disk in by_disk.values():
        lookups = [machine.root + _required_path(verdict) for verdict in on_disk]

        def check_all(lookups: Sequence[str] = lookups) -> bytes:
            return b"".join(map(_existence, lookups))

        try:
            answers = paths.access_in_child(machine, on_disk[0].real, check_all, timeout)
        except errors.MailhaError as error:
            for verdict in on_disk:
                verdict.fit, verdict.error = False, error
            continue
        for number, verdict in enumerate(on_disk):
            answer = answers[number:number + 1]
            verdict.exists = None if answer == _UNKNOWN else answer == _EXISTS
            if verdict.exists is False and verdict.target.rule.name in LASTING:
                _handle_missing_path(verdict)


def _required_path(verdict: Verdict) -> str:
    """Return the path that must exist. For a database, which Cyrus creates, that is its parent."""
    if all(name.endswith("_db_path") for name in verdict.target.names):
        return verdict.real.rpartition("/")[0] or "/"
    return verdict.real


def _handle_missing_path(verdict: Verdict) -> None:
    """Warn about a missing path if it is on a separate mount. Otherwise refuse it."""
    if verdict.target.rule.own_mount:
        verdict.warnings.append(
            f"'{verdict.path}' does not exist on {verdict.source}, mounted at "
            f"'{verdict.mount_point}': it would start empty; is that the right disk?")
        return
    verdict.fit = False
    verdict.mild = True
    verdict.reason = (f"'{verdict.path}' does not exist on {verdict.type} '{verdict.source}', "
                      f"mounted at '{verdict.mount_point}': with require_mount=false it must "
                      "exist, because nothing else shows that the mail is there")
    verdict.remedy = "mount the mail disk, or, for a new server, create the directory"


def describe_unfit(verdicts: Iterable[Verdict]) -> tuple[str, str]:
    """Return the reason and the remedy for the first unfit path; both "" if all are fit.

    The other unfit paths are only listed, because crm_mon shows just the beginning of a reason.
    """
    failed = [verdict for verdict in verdicts if not verdict.fit]
    if not failed:
        return "", ""
    reason = failed[0].reason
    others = [verdict.path for verdict in failed[1:]]
    if others:
        reason += f"; also unfit: {', '.join(others[:3])}"
        reason += f" and {len(others) - 3} more" if len(others) > 3 else ""
    return reason, failed[0].remedy


class _PathCheck:
    """The check of one path. It fills in the verdict step by step until a step fails."""

    def __init__(self, survey: Survey, target: StoragePath, device: str,
                 apart: Sequence[str], used: Callable[[str], bool]) -> None:
        self._survey = survey
        self._rule = rule = target.rule
        self.verdict = Verdict(target)
        try:
            real = self._real()
        except paths.PathUnresolvable as loop:
            self.verdict.fit = False
            self.verdict.reason = f"{loop.reason}, so it leads nowhere; {rule.words}"
            self.verdict.remedy = loop.remedy
            return
        mount = survey.table.find(real)
        self.verdict.real = real
        self.verdict.mount_point = mount.mount_point
        self.verdict.type = mount.fstype
        self.verdict.source = mount.source
        if self._is_allowed(mount) and self._is_separate(mount) and self._is_writable(mount) \
                and self._devices_are_allowed(mount) and self._is_expected(mount, device) \
                and self._keeps_writes(mount) and self._is_allowed(self._when_idle(mount)):
            if rule.name in LASTING:
                self._check_submounts(self.verdict.path, real, apart, used)
            self._add_warnings(mount)

    def _real(self) -> str:
        """Return the path without symbolic links, as far as they may be followed."""
        try:
            return self._survey.real(self.verdict.path)
        except paths.MountRejected as refused:
            rest = "/".join(part for part in refused.rest.split("/") if part not in ("", ".", ".."))
            return f"{refused.path}/{rest}".rstrip("/")

    def _refuse(self, mount: Mount, problem: str, remedy: str, *, inside: bool = False,
                broken: str = "") -> bool:
        """Mark the verdict as unfit, and return False.

        inside: True if the mount is below the path.
        broken: the rule that is broken, unless it is the rule about the kind of file system.
        """
        verdict = self.verdict
        subject = f"'{verdict.path}'" if verdict.real == verdict.path else \
            f"'{verdict.path}' (resolves to '{verdict.real}')"
        relation = "contains" if inside else "is on"
        verdict.fit = False
        verdict.reason = (f"{subject} {relation} {mount.fstype} '{mount.source}', mounted at "
                          f"'{mount.mount_point}': {problem}; {broken or self._rule.words}")
        verdict.remedy = remedy
        return False

    def _is_allowed(self, mount: Mount, inside: bool = False) -> bool:
        """Check the type of the file system."""
        kind = mounts.kind_of(mount.fstype)
        if kind in self._rule.kinds:
            return True
        remedy = "move the data to a disk, and mount that disk there"
        if kind is mounts.AUTOMOUNT:
            self.verdict.mild = True
            remedy = "remove it from the automounter, and let the cluster mount the disk"
        return self._refuse(mount, f"it is {kind.words}", remedy, inside=inside)

    def _when_idle(self, mount: Mount) -> Mount:
        """Return the automounter that has made a mount, or else the mount itself.

        The standby sees only the automounter, and so does this node after a quiet period.
        """
        for parent in reversed(self._survey.table.chain(mount.mount_point)[:-1]):
            if mounts.kind_of(parent.fstype) is mounts.AUTOMOUNT:
                return parent
            # The kernel mounts a server's nested exports itself, and they expire with the first.
            if mounts.is_local(mount) or parent.fstype != mount.fstype:
                break
        return mount

    def _is_separate(self, mount: Mount, inside: bool = False) -> bool:
        """Check that the mount is not a system disk, which would mean an unmounted mail disk."""
        if not self._rule.own_mount or not self._survey.is_system_disk(mount):
            return True
        return self._refuse(
            mount, "that is this node's system disk, so the mail disk is not mounted",
            "mount it; in a cluster, use an ocf:heartbeat:Filesystem resource earlier in the group",
            inside=inside, broken="it must be on a separate mount")

    def _is_writable(self, mount: Mount, inside: bool = False) -> bool:
        """Check that the mount is writable and that its directory still exists."""
        if mount.deleted:
            return self._refuse(mount, "the directory that is mounted there has been removed",
                                "unmount it and mount the disk again", inside=inside,
                                broken=WRITABLE)
        if mount.read_only:
            return self._refuse(
                mount, "it is read-only",
                "find the cause in the kernel log, check the file system, and mount it again",
                inside=inside, broken=WRITABLE)
        for option in mount.super_options.split(","):
            if option in ("emergency_ro", "shutdown"):
                return self._refuse(mount, f"the file system has stopped after errors ({option})",
                                    "see the kernel log, unmount it, and check it with fsck",
                                    inside=inside, broken=WRITABLE)
        return True

    def _keeps_writes(self, mount: Mount, inside: bool = False) -> bool:
        """Check that an NFS mount waits for a slow server."""
        if mounts.kind_of(mount.fstype) is not mounts.NFS:
            return True
        for option in mount.super_options.split(","):
            if option in _SOFT_NFS_OPTIONS:
                self.verdict.mild = True
                return self._refuse(mount, f"with '{option}', a slow server loses mail",
                                    "mount it with the option 'hard'", inside=inside,
                                    broken="it must be a hard mount")
        return True

    def _devices_are_allowed(self, mount: Mount, inside: bool = False) -> bool:
        """Check the devices under the mount, down to the disks."""
        chain = self._survey.chain(mount, self._rule)
        if not inside:
            self.verdict.chain = list(chain.names)
        self.verdict.warnings.extend(chain.warnings)
        if chain.damage:
            self.verdict.damage = chain.damage
            self.verdict.warnings.append(f"{chain.damage}; {disks.REPAIR_REMEDY}")
        for fault in chain.faults:
            self.verdict.mild = self.verdict.is_outage = fault.is_outage
            return self._refuse(mount, fault.reason, fault.remedy, inside=inside)
        return True

    def _is_expected(self, mount: Mount, device: str) -> bool:
        """Check that the configured device is mounted, and not the disk of another group."""
        if not device or device == mount.source and not device.startswith("/"):
            return True
        link = disks.udev_link(device)
        number = ""
        if link.startswith("/"):
            number = disks.device_number(self._survey.machine, link)
        if number and number in self._survey.chain(mount, self._rule).numbers:
            return True
        self.verdict.mild = True
        detail = f"which is {number}" if number else "which this node does not have"
        return self._refuse(mount, f"the expected device is {device}"
                            + (f" ({detail})" if link.startswith("/") else ""),
                            "mount the right device, or correct the parameter that names it",
                            broken="it must be on the configured device")

    def _check_submounts(self, path: str, real: str, apart: Sequence[str],
                         used: Callable[[str], bool]) -> None:
        """Check the mounts below the path that may hold mail."""
        excluded_paths = [mounts.normalize_path(other) for other in apart]
        excluded_paths += [real + other[len(path):]
                           for other in excluded_paths if other.startswith(path + "/")]
        submounts = []
        for mount in map(self._when_idle, self._survey.table.below(real)):
            point = mount.mount_point
            names = point[len(real):].strip("/").split("/")
            if not any(mounts.is_at_or_below(point, other) for other in excluded_paths) \
                    and used(names[0]) and _can_hold_mail(mount, names):
                # A mount that is read-only on purpose ("mount -o ro") only gets a warning. After a
                # disk error, "ro" appears in the options of the file system, not of the mount.
                if "ro" in mount.options.split(","):
                    self.verdict.warnings.append(
                        f"'{point}' is mounted read-only: no mail can be stored there")
                else:
                    submounts.append(mount)
        # Report broken mounts first, because they are already causing mail to fail.
        for mount in submounts:
            if not (self._is_writable(mount, True) and self._devices_are_allowed(mount, True)):
                return
        for mount in submounts:
            if not (self._is_allowed(mount, True) and self._is_separate(mount, True)):
                self.verdict.mild = True
                return
            if not self._keeps_writes(mount, True):
                return

    def _add_warnings(self, mount: Mount) -> None:
        """Add warnings about settings that are allowed but not recommended."""
        warnings = self.verdict.warnings
        if mounts.kind_of(mount.fstype) is mounts.NFS:
            warnings.append(f"'{self.verdict.path}' is on NFS ('{mount.source}'): the rule allows "
                            "it, but Cyrus advises against it")
            options = mount.super_options.split(",")
            for option in _LOCAL_LOCK_OPTIONS:
                if option in options:
                    warnings.append(f"'{mount.mount_point}' is mounted with '{option}': the other "
                                    "node does not see its locks")
        table = self._survey.table
        warnings.extend(
            f"the path '{self.verdict.real}' passes through {parent.fstype} '{parent.source}' at "
            f"'{parent.mount_point}', and every access waits for that mount"
            for parent in table.along(mount.mount_point)[:-1]
            if parent.mount_point != "/" and not mounts.is_local(parent))
        # Remove duplicates.
        self.verdict.warnings = list(dict.fromkeys(warnings))


def _existence(path: str) -> bytes:
    """Return _EXISTS, _MISSING or _UNKNOWN for a path."""
    try:
        os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return _MISSING
    except OSError:
        return _UNKNOWN
    return _EXISTS


def _can_hold_mail(mount: Mount, names: Sequence[str]) -> bool:
    """Return True if a mail server may store files on a mount below its directory.

    Hidden directories do not count, because file systems show their snapshots there (.zfs,
    .snapshots).

    names: the path components from that directory to the mount.
    """
    return not any(name.startswith(".") for name in names) \
        and mounts.kind_of(mount.fstype) not in (mounts.KERNEL, mounts.IMAGE)
