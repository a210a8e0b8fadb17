# SPDX-License-Identifier: GPL-2.0-or-later
"""Does this path keep its rule? The one answer for agents and for people.

The order of the evidence: the kernel's table of mounts says on which mount the path lies, with each
symbolic link followed only on file systems that need no server; the type of that mount must be one
that the rule allows; it must be a mount of its own, whole and writable; its devices are followed
down to the disks, and must be those that are named for it, if any are; and what is mounted below
the path must be as good where it can hold files that may not be lost. The first thing that is wrong
is the reason.

Nothing is touched before the mount on which it lies has been accepted, so a dead server is refused
as quickly as a living one.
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

SYSTEM = ("/", "/var", "/var/lib", "/var/spool")
"""What is mounted at one of these is the disk of the operating system and of this node, as is each
subvolume of it. A directory there is what is left where the mail's own disk is not mounted."""

TIMEOUT = 5.0
"""Seconds for following symbolic links on a disk that answers slowly."""

WRITABLE = "it must be writable"
"""The rule, of whatever is read-only."""

_TAGS = {"UUID": "/dev/disk/by-uuid", "LABEL": "/dev/disk/by-label",
         "PARTUUID": "/dev/disk/by-partuuid", "PARTLABEL": "/dev/disk/by-partlabel"}

_BAD_NFS = {
    "soft": "a write fails when the server is slow, and mail is lost",
    "softerr": "a write fails when the server is slow, and mail is lost",
    "nolock": "the other node does not see its locks",
    "local_lock=all": "the other node does not see its locks",
    "local_lock=posix": "the other node does not see its locks",
    "local_lock=flock": "the other node does not see its locks",
    "async": "the server says that it has written what it has not",
}

_THERE, _NOT_THERE, _UNKNOWN = b"+", b"-", b"?"


class Verdict:
    """What was found out about a path.

    target: the path as it was asked for, and its rule. real: the path without symbolic links, as
    far as they were followed. mount_point, type, source: of the mount on which it lies. chain:
    names of what is under it, down to the disks. fit: whether the rule is kept; if not, reason says
    what was found, where and which rule it breaks, and remedy what to do. mild: whether mail that
    runs there goes on all the same: only something below the path is of the wrong kind, or the
    device is not the one that is named. damage: what the file system has noted of its own errors,
    "" for none. warnings: what is allowed and unwise. exists: whether anything is there, None as
    long as :func:`look_for` has not found it out. error: why there is no verdict, None if there is.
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
        self.mild = False
        self.damage = ""
        self.warnings: list[str] = []
        self.exists: bool | None = None
        self.error = error

    @property
    def path(self) -> str:
        """The path as it was asked for."""
        return self.target.path


class Survey:
    """What several examinations of one moment share: tables of mounts, links, devices.

    own_table: our mounts. table: those that are examined. timeout: seconds for following the links
    on one disk. Raises mounts.MountTableDamaged.
    """

    def __init__(self, machine: Machine, timeout: float = TIMEOUT) -> None:
        self.machine = machine
        self.own_table = self.table = mounts.mounts(machine)
        self._timeout = timeout
        self._real: dict[str, str | errors.MailhaError] = {}
        self._chains: dict[tuple[str, str, str], Chain] = {}

    def seen_by(self, process: str) -> Survey:
        """Return the same for the mount namespace of a process, by its number.

        Symbolic links are followed in ours all the same, and the files of loop devices are looked
        for there. Raises mounts.MountTableDamaged.
        """
        other = copy.copy(self)
        other.table = mounts.mounts(self.machine, process)
        return other

    def is_of_system(self, mount: Mount) -> bool:
        """Tell whether a mount is of the disk of the operating system."""
        return mount.device in {self.table.find(path).device for path in SYSTEM}

    def follow(self, together: Iterable[str]) -> None:
        """Follow the symbolic links of several paths, with one child for each disk.

        A dead disk must not hide what the others would answer, and is waited for only once.
        """
        by_disk: dict[str, list[str]] = {}
        for path in together:
            if path not in self._real:
                mount = self.own_table.find(path)
                # What is in memory answers as long as this machine does.
                in_memory = mounts.kind_of(mount.fstype) is mounts.MEMORY
                by_disk.setdefault("/" if in_memory else mount.mount_point, []).append(path)
        root = self.own_table.find("/").identifier
        for each in by_disk.values():
            self._real.update(paths.resolve_each(
                self.machine, each, table=self.own_table, timeout=self._timeout,
                # This program came from the root of the machine, whatever its type.
                accept=lambda mount: mount.identifier == root or mounts.is_local(mount)))

    def real(self, path: str) -> str:
        """Return a path without symbolic links. Raises as :func:`paths.resolve`."""
        self.follow([path])
        found = self._real[path]
        if isinstance(found, errors.MailhaError):
            raise found
        return found

    def chain(self, mount: Mount, rule: StorageRule) -> Chain:
        """Return the devices under a mount. Raises as disks.follow()."""
        key = (mount.device, mount.source, rule.name)
        if key not in self._chains:
            self._chains[key] = disks.follow(self.machine, self.own_table, mount, rule.kinds)
        return self._chains[key]


def examine_all(survey: Survey, requirements: Requirements, targets: Sequence[StoragePath]
                ) -> list[Verdict]:
    """Return the verdict about each path, in their order, or one with the error why there is none.
    """
    survey.follow(target.path for target in targets)
    inside = _inside(targets)
    found = []
    for target in targets:
        # A partition has a directory for each mailbox, of any name; configdirectory has its own.
        used = imapd.is_state if target.names == (imapd.DIRECTORY,) else _anything
        try:
            found.append(examine(survey, target, device=requirements.device(target),
                                 apart=inside[target.path], used=used))
        except errors.MailhaError as error:
            found.append(Verdict(target, error))
    return found


def _inside(targets: Sequence[StoragePath]) -> dict[str, list[str]]:
    """Return for each path the others that are below it.

    Upwards from each: BlueMind has two for each of thousands of domains, and to compare all of them
    with each other would take longer than the time that a monitor has.
    """
    found: dict[str, list[str]] = {target.path: [] for target in targets}
    for target in targets:
        above = target.path
        while above not in ("", "/"):
            above = above.rpartition("/")[0] or "/"
            if above in found:
                found[above].append(target.path)
    return found


def _anything(name: str) -> bool:
    """Return True: of a directory in which every name may be that of a mailbox."""
    return True


def examine(survey: Survey, target: StoragePath, *, device: str = "", apart: Sequence[str] = (),
            used: Callable[[str], bool] = _anything) -> Verdict:
    """Return the verdict whether a path is fit under its rule.

    device: what must be mounted there, "/dev/..." or "UUID=..." or, for NFS, "server:/export"; ""
    for anything. apart: paths below this one that are examined by a rule of their own, so that what
    is mounted there is not held against this one. used: tells of a name directly below the path
    whether anything that must last is kept there.

    Whatever is wrong with the path is in the verdict. Raises errors.Failed (MountTableDamaged,
    DiskSilent...) only if it cannot be found out, and for a path that is not absolute or has "..".
    """
    return _Examination(survey, target, device, apart, used).verdict


def look_for(machine: Machine, verdicts: Iterable[Verdict], timeout: float) -> None:
    """Write into each fit verdict whether its path exists, and judge what is missing.

    On the disk of the operating system only what is there can be the mail's: a path that is not is
    the same as a directory on which nothing is mounted. On a mount of its own Cyrus may have to
    make it yet, or it is the wrong disk: that is a warning.

    Only what is local is looked at, in one child for each disk. timeout: seconds for one. Where a
    disk does not answer, the verdicts about its paths get the error.
    """
    by_disk: dict[str, list[Verdict]] = {}
    for verdict in verdicts:
        kind = mounts.kind_of(verdict.type)
        if verdict.fit and verdict.real == verdict.mount_point:
            verdict.exists = True
        elif verdict.fit and (kind.local or kind is mounts.OVERLAY):
            by_disk.setdefault(verdict.mount_point, []).append(verdict)
    for together in by_disk.values():
        wanted = [machine.root + _looked_for(verdict) for verdict in together]

        def look(wanted: Sequence[str] = wanted) -> bytes:
            return b"".join(map(_existence, wanted))

        try:
            answers = paths.touch(machine, together[0].real, look, timeout)
        except errors.MailhaError as error:
            for verdict in together:
                verdict.fit, verdict.error = False, error
            continue
        for number, verdict in enumerate(together):
            answer = answers[number:number + 1]
            verdict.exists = None if answer == _UNKNOWN else answer == _THERE
            if verdict.exists is False and verdict.target.rule.name in LASTING:
                _judge_missing(verdict)


def _looked_for(verdict: Verdict) -> str:
    """Return what has to be there: of a database, which Cyrus makes when it needs it, the place."""
    if all(name.endswith("_db_path") for name in verdict.target.names):
        return verdict.real.rpartition("/")[0] or "/"
    return verdict.real


def _judge_missing(verdict: Verdict) -> None:
    """Warn of a path that does not exist, or refuse it where nothing else shows the right disk."""
    if verdict.target.rule.own_mount:
        verdict.warnings.append(
            f"'{verdict.path}' does not exist on {verdict.source}, mounted at "
            f"'{verdict.mount_point}': it would begin empty; is that the right disk?")
        return
    verdict.fit = False
    verdict.reason = (f"'{verdict.path}' does not exist on {verdict.type} '{verdict.source}', "
                      f"mounted at '{verdict.mount_point}': without require_mount nothing else "
                      "tells whether the mail is there; it must exist")
    verdict.remedy = "mount the mail's disk, or, for a new server, make the directory"


def unfit(verdicts: Iterable[Verdict]) -> tuple[str, str]:
    """Return reason and remedy of the first path that is unfit; "" if all are fit.

    The others are named only: crm_mon shows the beginning of a reason.
    """
    wrong = [each for each in verdicts if not each.fit]
    if not wrong:
        return "", ""
    reason = wrong[0].reason
    others = [each.path for each in wrong[1:]]
    if others:
        reason += f"; unfit as well: {', '.join(others[:3])}"
        reason += f" and {len(others) - 3} more" if len(others) > 3 else ""
    return reason, wrong[0].remedy


class _Examination:
    """One examination; the verdict is filled step by step until something is wrong."""

    def __init__(self, survey: Survey, target: StoragePath, device: str,
                 apart: Sequence[str], used: Callable[[str], bool]) -> None:
        self._survey = survey
        self._rule = rule = target.rule
        self.verdict = Verdict(target)
        try:
            real = self._real()
        except paths.Endless as circle:
            self.verdict.fit = False
            self.verdict.reason = f"{circle.reason}, so it leads nowhere; {rule.words}"
            self.verdict.remedy = circle.remedy
            return
        mount = survey.table.find(real)
        self.verdict.real = real
        self.verdict.mount_point = mount.mount_point
        self.verdict.type = mount.fstype
        self.verdict.source = mount.source
        if self._is_allowed(mount) and self._is_its_own(mount) and self._is_whole(mount) \
                and self._devices_are_allowed(mount) and self._is_expected(mount, device):
            if rule.name in LASTING:
                self._look_below(self.verdict.path, real, apart, used)
            self._advise(mount)

    def _real(self) -> str:
        """Return the path without symbolic links, as far as they may be followed."""
        try:
            return self._survey.real(self.verdict.path)
        except paths.NotAccepted as refused:
            rest = "/".join(part for part in refused.rest.split("/") if part not in ("", ".", ".."))
            return f"{refused.path}/{rest}".rstrip("/")

    def _refuse(self, mount: Mount, what: str, remedy: str, *, inside: bool = False,
                broken: str = "") -> bool:
        """Make the verdict a refusal, and return False.

        inside: of something mounted below the path. broken: the rule, if it is not about the kind
        of file system.
        """
        verdict = self.verdict
        at = f"'{verdict.path}'" if verdict.real == verdict.path else \
            f"'{verdict.path}' (in truth '{verdict.real}')"
        lies = "has below it" if inside else "is on"
        verdict.fit = False
        verdict.reason = (f"{at} {lies} {mount.fstype} '{mount.source}', mounted at "
                          f"'{mount.mount_point}': {what}; {broken or self._rule.words}")
        verdict.remedy = remedy
        return False

    def _is_allowed(self, mount: Mount, inside: bool = False) -> bool:
        """Look at the type."""
        kind = mounts.kind_of(mount.fstype)
        if kind in self._rule.kinds:
            return True
        remedy = "move it to a disk and mount that there"
        if kind is mounts.AUTOMOUNT:
            remedy = "take it out of the automounter and let the cluster mount the disk"
        return self._refuse(mount, f"it is {kind.words}", remedy, inside=inside)

    def _is_its_own(self, mount: Mount, inside: bool = False) -> bool:
        """See that it is not what is left where the mail's disk is not mounted."""
        if not self._rule.own_mount or not self._survey.is_of_system(mount):
            return True
        return self._refuse(mount, "that is the disk of this node's operating system, so the "
                            "mail's own is not mounted",
                            "mount it; in a cluster, let ocf:heartbeat:Filesystem do so earlier in "
                            "the group", inside=inside,
                            broken="it must be on a mount of its own")

    def _is_whole(self, mount: Mount, inside: bool = False) -> bool:
        """See that it can be written to and is still there."""
        if mount.deleted:
            return self._refuse(mount, "the directory that is mounted there has been removed",
                                "unmount it and mount the disk again", inside=inside,
                                broken=WRITABLE)
        if mount.read_only:
            return self._refuse(mount, "it is read-only", "find out why in the kernel's log, check "
                                "the file system, and mount it again", inside=inside,
                                broken=WRITABLE)
        for option in mount.super_options.split(","):
            if option in ("emergency_ro", "shutdown"):
                return self._refuse(mount, f"the file system has given up ({option})",
                                    "see the kernel's log, unmount it, and check it with fsck",
                                    inside=inside, broken=WRITABLE)
        return True

    def _devices_are_allowed(self, mount: Mount, inside: bool = False) -> bool:
        """Follow the devices down to the disks."""
        found = self._survey.chain(mount, self._rule)
        if not inside:
            self.verdict.chain = list(found.names)
        self.verdict.warnings.extend(found.warnings)
        if found.damage:
            self.verdict.damage = found.damage
            self.verdict.warnings.append(f"{found.damage}; {disks.REPAIR}")
        for fault in found.faults:
            return self._refuse(mount, fault.reason, fault.remedy, inside=inside)
        return True

    def _is_expected(self, mount: Mount, device: str) -> bool:
        """See that it is the very device that should be there, and not the other group's."""
        if not device or device == mount.source and not device.startswith("/"):
            return True
        tag, _, value = device.partition("=")
        wanted = f"{_TAGS[tag]}/{_escaped(value)}" if tag in _TAGS and value else device
        number = ""
        if wanted.startswith("/"):
            number = disks.number_of(self._survey.machine, wanted)
        if number and number in self._survey.chain(mount, self._rule).numbers:
            return True
        self.verdict.mild = True
        known = f"which is {number}" if number else "which this node does not have"
        return self._refuse(mount, f"not what should be there: {device}"
                            + (f" ({known})" if wanted.startswith("/") else ""),
                            "mount the right one, or correct the parameter that names it",
                            broken="it must be on the device that is named for it")

    def _look_below(self, path: str, real: str, apart: Sequence[str],
                    used: Callable[[str], bool]) -> None:
        """Look at what is mounted below the path, where some of the mail may lie."""
        others = [mounts.lexical(other) for other in apart]
        others += [real + other[len(path):] for other in others if other.startswith(path + "/")]
        found = []
        for mount in self._survey.table.below(real):
            point = mount.mount_point
            names = point[len(real):].strip("/").split("/")
            if not any(mounts.is_at_or_below(point, other) for other in others) \
                    and used(names[0]) and _can_hold_mail(mount, names):
                # An error of the disk makes the file system read-only, "mount -o ro" the mount too.
                if "ro" in mount.options.split(","):
                    self.verdict.warnings.append(
                        f"'{point}' is mounted read-only: no mail can be stored there")
                else:
                    found.append(mount)
        # What is broken first: with it mail fails now.
        for mount in found:
            if not (self._is_whole(mount, True) and self._devices_are_allowed(mount, True)):
                return
        for mount in found:
            if not (self._is_allowed(mount, True) and self._is_its_own(mount, True)):
                self.verdict.mild = True
                return

    def _advise(self, mount: Mount) -> None:
        """Warn of what is allowed and unwise."""
        warnings = self.verdict.warnings
        if mounts.kind_of(mount.fstype) is mounts.NFS:
            warnings.append(f"'{self.verdict.path}' is on NFS ('{mount.source}'): the rule allows "
                            "it, Cyrus advises against it")
            options = mount.super_options.split(",")
            warnings.extend(f"'{mount.mount_point}' is mounted with '{option}': {why}"
                            for option, why in _BAD_NFS.items() if option in options)
        table = self._survey.table
        warnings.extend(
            f"the way to '{self.verdict.real}' leads over {each.fstype} '{each.source}' at "
            f"'{each.mount_point}', and every access waits for it"
            for each in table.passed(mount.mount_point)[:-1]
            if each.mount_point != "/" and not mounts.is_local(each))
        if any(each.fstype == "autofs" for each in table.at(mount.mount_point)):
            warnings.append(f"'{mount.mount_point}' is watched by an automounter, which may take "
                            "the disk away while the cluster counts on it")
        # An administrator needs each of them once, whatever number of paths there are.
        self.verdict.warnings = list(dict.fromkeys(warnings))


def _existence(path: str) -> bytes:
    """Return _THERE, _NOT_THERE or _UNKNOWN for a path."""
    try:
        os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return _NOT_THERE
    except OSError:
        return _UNKNOWN
    return _THERE


def _can_hold_mail(mount: Mount, names: Sequence[str]) -> bool:
    """Tell whether mail software may keep files on a mount below its directory.

    names: the parts of the path from that directory to the mount. Not so in hidden directories, in
    which file systems show their snapshots (.zfs, .snapshots).
    """
    return not any(name.startswith(".") for name in names) \
        and mounts.kind_of(mount.fstype) not in (mounts.KERNEL, mounts.IMAGE)


def _escaped(label: str) -> str:
    """Write a label as udev writes it into a name (encode_devnode_name)."""
    return "".join(each if each.isalnum() or each in "#+-.:=@_" or ord(each) > 127
                   else f"\\x{ord(each):02x}" for each in label)
