# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:cyrus-storage: Cyrus starts only on storage that is fit for it.

It stands in the group between Filesystem and the mail service. start examines and tries every path,
and only then leaves a marker in /run. monitor asks whether what start found fit is still fit, for
this node and for the running Cyrus. All parameters can be changed while the mail runs: every action
reads them again.
"""

from __future__ import annotations

import os
from typing import Iterable, Iterator, Sequence

from mailha.agent.declaration import Action, Agent, Call, Parameter
from mailha.agent.state_file import Mark
from mailha.agent.values import Boolean, Choice, Devices, Path, Paths
from mailha.common import errors
from mailha.node.disks import REPAIR
from mailha.node.files import pack, unpack
from mailha.node.machine import Machine
from mailha.node.paths import DiskSilent
from mailha.products.cyrus import config_reader, files, master, storage_check, storage_rules
from mailha.products.cyrus.imapd import Hidden, Imapd
from mailha.products.cyrus.profile import CONFIGURATION, PARTITIONS
from mailha.products.cyrus.storage_check import Survey, Verdict
from mailha.products.cyrus.storage_rules import (BLOCK, LASTING, PRODUCTS, SPLIT, STRICT,
                                                 Requirements, StoragePath)
from mailha.services import data, disk_hang

PARAMETERS = (
    Parameter("policy", Choice(STRICT, SPLIT), default=STRICT, reloadable=True,
              short="what may be on NFS: nothing, or all but the metadata",
              long="""\
strict: all that lasts must be on block devices, as BlueMind's English documents demand of
/var/spool/cyrus and /var/lib/cyrus. split: only Cyrus's metadata (metapartition-*) must be, as the
French ones say; messages, archive and configdirectory may be on NFS. A partition counts as free of
metadata only if metapartition_files in imapd.conf names all of them and the partition has a
metapartition of its own; else it must be on a block device, too. Cyrus itself advises against NFS
for any of it."""),
    Parameter("imapd_conf", Path(), default=CONFIGURATION, reloadable=True,
              short="Cyrus's configuration file",
              long="""\
The imapd.conf from which the paths are taken: configdirectory, every partition, metapartition,
archive and search partition, every *_db_path, sievedir, and the directories for locks, proc and
temporary files. The same path as in the option -C of Cyrus's master."""),
    Parameter("partitions_file", Path(), default=PARTITIONS, reloadable=True,
              short="BlueMind's file with more partitions",
              long="""\
A file with further partitions in the form of imapd.conf, which BlueMind writes. It is read if it is
there and not included by imapd_conf."""),
    Parameter("profile", Choice(*PRODUCTS), default="cyrus", reloadable=True,
              short="the product that Cyrus is part of",
              long="""\
cyrus: nothing but what imapd.conf names. bluemind3, bluemind4: also what BlueMind's documents name
where imapd.conf names nothing in it: /var/spool/cyrus and /var/lib/cyrus (strict), or
/var/spool/cyrus/meta (split); the archive may be on NFS whatever the policy. bluemind4: also
/var/spool/bm-elasticsearch and /var/lib/postgresql, which the table of services wants on block
devices. bluemind3 knows that Cyrus 2.4 has fewer metapartition_files."""),
    Parameter("paths", Paths(), reloadable=True,
              short="further paths that must be on block devices",
              long="""\
Absolute paths, separated by blanks or commas, that must be on block devices besides those that
imapd.conf names."""),
    Parameter("device", Devices(), reloadable=True,
              short="what must be mounted there",
              long="""\
The right disk, so that the disk of another server is refused: a path in /dev or UUID=... for all
paths of imapd.conf that must be on a block device. For more than one disk, PATH=DEVICE for what
lies at or below PATH; the longest PATH counts, and one that holds for no path is refused. LABEL=,
PARTUUID= and PARTLABEL= do as well. Of a path on NFS, SERVER:/EXPORT. Separated by blanks or
commas. Not set: any fit device that is not the disk of the operating system; so name it where the
mail's disk is mounted below another one of this node, whose directory would do as well."""),
    Parameter("require_mount", Boolean(), default="true", reloadable=True,
              short="require that something is mounted there",
              long="""\
Whether all that lasts must be on something that is mounted for it. Without a mount a path is a
directory on the disk of the operating system, and after a failover the mail is not there. Say
false only where the data really is on that disk; what does not exist is refused then, as nothing
else would show that it is missing."""),
)

DIRECTORY = "/run/mailha/cyrus-storage"

_OWN, _ANY = "mounted", "anywhere"

SHARE_OF_TRIAL = 0.5
"""Of what is left of the timeout, for the trial of one disk. It takes 3 ms, but a disk that is busy
with a backup may be slow for long, and serves all the same; there must be time to say that one is
dead."""

SHARE_OF_READING = 0.2
"""Of what is left of the timeout, for each file or directory that may lie on a slow disk."""

RELOAD = "reload-agent"

TRIAL_LEVEL = 10
"""The check level from which on a probe file is written."""

REFUSED = "the next start will be refused"


class Marker(Mark):
    """What start leaves behind in /run: "the storage was fit on this node, in this boot".

    It also keeps which paths were examined under which rule, for a monitor that finds the
    configuration unreadable: a file that somebody is just editing does not take down a service that
    serves. Raises errors.Failed for a name that no resource has.
    """

    def __init__(self, machine: Machine, resource: str) -> None:
        super().__init__(machine, DIRECTORY, resource)
        self._examined: set[tuple[str, str, bool]] | None = None

    def leave(self, targets: Iterable[StoragePath]) -> None:
        """Leave the marker, or renew it. Raises errors.Failed."""
        lines = []
        for target in targets:
            where = _OWN if target.rule.own_mount else _ANY
            # The path last, as it alone can have blanks in it.
            lines.append(f"{target.rule.name} {where} {','.join(target.names)} {target.path}")
        self.write(pack(lines))
        self._examined = None

    def targets(self) -> list[StoragePath]:
        """Return what the last start examined; nothing if the marker is damaged.

        Raises errors.Failed if it cannot be read.
        """
        found = []
        try:
            lines = unpack(self.read())
        except ValueError:
            return []
        for line in lines:
            parts = line.split(" ", 3)
            if len(parts) == 4 and parts[3].startswith("/"):
                rule = storage_rules.BY_NAME.get(parts[0], BLOCK)
                if parts[1] == _ANY:
                    rule = storage_rules.anywhere(rule)
                found.append(StoragePath(parts[3], rule, tuple(parts[2].split(","))))
        return found

    def has(self, target: StoragePath) -> bool:
        """Tell whether the last start examined this path under this rule. Raises as targets()."""
        if self._examined is None:
            self._examined = set(map(_key, self.targets()))
        return _key(target) in self._examined


def _key(target: StoragePath) -> tuple[str, str, bool]:
    """Return what makes two targets the same, whichever options name them."""
    return target.path, target.rule.name, target.rule.own_mount


# start and validate-all

def start(call: Call, machine: Machine) -> None:
    """Leave the marker if every path is fit.

    Raises errors.NotAllowedHere if one is not, or if the configuration is of no use; errors.Failed
    if that cannot be found out or the marker cannot be left.
    """
    marker = Marker(machine, call.resource)
    requirements = Requirements(call.parameters)
    imapd, verdicts = _require_fit(call, machine, requirements)
    messages = _try_disks(call, machine, verdicts, errors.NotAllowedHere)
    messages += requirements.warnings(imapd)
    for each in verdicts:
        messages += each.warnings
    process = master.find(machine, requirements.configuration, call.left() * SHARE_OF_READING)
    if process is not None:
        messages.insert(0, f"Cyrus (process {process.pid}) was started before {call.resource}: put "
                           "that before Cyrus in the group")
    for warning in dict.fromkeys(messages):
        call.log.warning(warning)
    marker.leave(each.target for each in verdicts)
    call.log.info(f"{len(verdicts)} paths of {requirements.configuration} are fit (policy "
                  f"{requirements.policy})")


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield what a start on this node would be refused for. Nothing is tried and nothing written.

    A configuration that only root may read is no finding for another user.
    """
    requirements = Requirements(call.parameters)
    try:
        imapd, _ = _require_fit(call, machine, requirements)
    except Hidden as error:
        if os.geteuid() == 0:
            yield error
    except errors.NotAllowedHere as error:
        yield error
    else:
        for warning in requirements.warnings(imapd):
            call.log.warning(warning)


def _require_fit(call: Call, machine: Machine, requirements: Requirements
                 ) -> tuple[Imapd, list[Verdict]]:
    """Return the configuration and the verdict about each path, all of them fit.

    Raises errors.NotAllowedHere for a path that is not, for a parameter that does not fit the
    configuration, and for a list of mailboxes that is gone.
    """
    for _ in range(2):
        # A table of mounts that changes while it is read lacks some of them (before Linux 5.8), and
        # a refusal lasts until somebody has cleaned it up, or for failure-timeout.
        survey = Survey(machine, timeout=call.left() * SHARE_OF_READING)
        imapd = config_reader.read_imapd(machine, requirements.configuration,
                                         call.left() * SHARE_OF_READING, requirements.partitions,
                                         survey.own_table)
        targets = requirements.targets(imapd)
        requirements.refuse_unknown_paths(targets)
        verdicts = _examine(survey, requirements, targets)
        if all(each.fit for each in verdicts):
            break
    storage_check.look_for(machine, verdicts, call.left() * SHARE_OF_READING)
    _raise_errors(verdicts)
    reason, remedy = storage_check.unfit(verdicts)
    if reason:
        raise errors.NotAllowedHere(reason, remedy=remedy)
    files.require_list_of_mailboxes(machine, imapd, call.left() * SHARE_OF_READING)
    return imapd, verdicts


def _examine(survey: Survey, requirements: Requirements, targets: Sequence[StoragePath]
             ) -> list[Verdict]:
    """Return the verdict about each path. Raises errors.Failed if one cannot be found out."""
    verdicts = storage_check.examine_all(survey, requirements, targets)
    _raise_errors(verdicts)
    return verdicts


def _raise_errors(verdicts: Iterable[Verdict]) -> None:
    """Raise the first error that kept a verdict from being found out."""
    for each in verdicts:
        if each.error is not None:
            raise each.error


# monitor

def monitor(call: Call, machine: Machine) -> None:
    """Return if the storage is still fit. Raises as _require_still_fit().

    A disk that does not answer is "degraded" for as long as storage may take to come back.
    """
    begin = machine.clock.monotonic()
    try:
        _require_still_fit(call, machine)
    except DiskSilent as error:
        if not call.is_recurring:
            raise
        raise disk_hang.no_answer(call, machine, error.reason,
                                  machine.clock.monotonic() - begin) from None


def _require_still_fit(call: Call, machine: Machine) -> None:
    """Return if start has left its marker in this boot and every path is still fit.

    The marker first: without it nothing else is looked at. Then the verdict of start again, by the
    configuration of this moment. Only a path that start has examined can fail: an administrator may
    add a partition before its disk is mounted. A configuration that cannot be read is no fault of
    the storage, so what the marker remembers of it counts then. Then the same paths in the mount
    namespace of Cyrus's master, if that has one of its own. At depth 10 the trial of the disks,
    too.

    Raises errors.NotRunning without the marker, errors.Failed for a path that was fit at the start
    and has become unfit, and errors.Degraded where the mail goes on and an administrator is wanted.
    """
    marker = Marker(machine, call.resource)
    if not marker.is_set():
        raise errors.NotRunning("it has not been started since this node booted, or was stopped")
    requirements = Requirements(call.parameters)
    for _ in range(2):
        # A table of mounts that changes while it is read lacks some of them (before Linux 5.8).
        survey = Survey(machine, timeout=call.left() * SHARE_OF_READING)
        verdicts = _examine(survey, requirements, _targets_now(call, survey, requirements, marker))
        if all(each.fit for each in verdicts):
            break
    if call.action == RELOAD:
        try:
            requirements.refuse_unknown_paths(each.target for each in verdicts)
        except errors.NotAllowedHere as error:
            call.log.warning(f"{REFUSED}: {error}")
    _remember_added(call, marker, verdicts)
    # What the configuration or a parameter demands since the start, the mail does without.
    old = [each for each in verdicts if marker.has(each.target)]
    reason, remedy = storage_check.unfit(each for each in old if not each.mild)
    if reason:
        raise errors.Failed(reason, remedy=remedy)
    _require_fit_for_cyrus(call, survey, requirements, old)
    silence = disk_hang.silence(call, machine)
    if call.check_level >= TRIAL_LEVEL or silence.is_known():
        for warning in _try_disks(call, machine, old, errors.Failed):
            call.log.warning(warning)
        silence.end()
        full = data.full_disk(call, machine, _mail_mount_points(old),
                              call.left() * SHARE_OF_READING)
        if full is not None:
            _report(call, full.reason, full.remedy)
    reason, remedy = storage_check.unfit(verdicts)
    damaged = next((each.damage for each in verdicts if each.damage), "")
    if reason:
        _report(call, f"{REFUSED}: {reason}", remedy)
    elif damaged:
        _report(call, damaged, REPAIR)


def _targets_now(call: Call, survey: Survey, requirements: Requirements, marker: Marker
                 ) -> list[StoragePath]:
    """Return the paths by the configuration of this moment, else those that start examined."""
    try:
        return requirements.targets(config_reader.read_imapd(
            survey.machine, requirements.configuration, call.left() * SHARE_OF_READING,
            requirements.partitions, survey.own_table))
    except errors.MailhaError as error:
        call.log.warning(f"{error}; going on with the paths that were examined at the start")
        return marker.targets()


def _remember_added(call: Call, marker: Marker, verdicts: Sequence[Verdict]) -> None:
    """Add fit paths that are new in the configuration to those that start has examined."""
    if any(each.fit and not marker.has(each.target) for each in verdicts) and marker.is_set():
        try:
            marker.leave([each.target for each in verdicts
                          if each.fit or marker.has(each.target)])
        except errors.MailhaError as error:
            call.log.warning(str(error))


def _require_fit_for_cyrus(call: Call, survey: Survey, requirements: Requirements,
                           verdicts: Sequence[Verdict]) -> None:
    """Examine the paths as the running Cyrus sees them. Raises errors.Failed."""
    machine = survey.machine
    process = master.find(machine, requirements.configuration, call.left() * SHARE_OF_READING)
    if process is None or not master.sees_other_mounts(machine, process):
        return
    # Links are not followed in the mounts of another process, so it counts where they lead for us.
    # Directories of other services may be hidden from Cyrus by its unit, as they should.
    targets = [StoragePath(each.real, each.target.rule, each.target.names)
               for each in verdicts if each.target.of_cyrus]
    unfit: list[Verdict] = []
    try:
        # Twice, for the same reason as with our own table of mounts.
        for _ in range(2):
            theirs = survey.seen_by(str(process.pid))
            unfit = [each for each in _examine(theirs, requirements, targets)
                     if not each.fit and not each.mild]
            if not unfit:
                return
    except errors.MailhaError:
        if not machine.processes.is_same(process):
            return      # it has ended meanwhile, which is no business of the storage
        raise
    if not machine.processes.is_same(process):
        return
    path = unfit[0].real
    disk = survey.own_table.find(path)
    if theirs.is_of_system(theirs.table.find(path)) and not survey.is_of_system(disk):
        raise errors.Failed(
            f"Cyrus (process {process.pid}) was started before its disk: put Filesystem and "
            f"{call.resource} before Cyrus in the group",
            remedy=f"then restart Cyrus, which does not see what is mounted at {disk.mount_point}")
    reason, remedy = storage_check.unfit(unfit)
    raise errors.Failed(f"Cyrus (process {process.pid}) sees other mounts than this node: "
                        f"{reason}", remedy=remedy)


def _mail_mount_points(verdicts: Sequence[Verdict]) -> list[str]:
    """Return the mount points of the paths in which Cyrus stores persistent data."""
    return list(dict.fromkeys(verdict.mount_point for verdict in verdicts
                              if verdict.target.rule.name in LASTING and verdict.target.of_cyrus))


def _report(call: Call, reason: str, remedy: str) -> None:
    """Raise errors.Degraded in a recurring monitor; elsewhere that would be a failure."""
    finding = errors.Degraded(reason, remedy=remedy)
    if call.is_recurring:
        raise finding
    call.log.warning(str(finding))


def _try_disks(call: Call, machine: Machine, verdicts: Iterable[Verdict],
               failure: type[errors.MailhaError]) -> list[str]:
    """Write a file to each disk once, and return warnings: a full disk is no failure.

    Only what must be on a block device is tried. Raises failure if a disk does not take it,
    paths.DiskSilent if it does not answer in time, and errors.Failed if this machine lacks memory
    or the like.
    """
    disks: dict[tuple[str, str], Verdict] = {}
    for each in verdicts:
        if each.target.rule.name == BLOCK.name:
            disks.setdefault((each.mount_point, each.source), each)
    warnings = []
    for each in disks.values():
        try:
            warnings.append(data.probe_write(machine, each.real, mount_point=each.mount_point,
                                             timeout=call.left() * SHARE_OF_TRIAL))
        except data.DiskFailed as error:
            raise failure(error.reason, remedy=error.remedy) from None
    return list(filter(None, warnings))


# The other actions, and the declaration

def _stop(call: Call, machine: Machine) -> None:
    """Take the marker away and touch nothing else. Never fails."""
    disk_hang.silence(call, machine).end()
    warning = Marker(machine, call.resource).clear()
    if warning:
        call.log.warning(warning)


def _reload_agent(call: Call, machine: Machine) -> None:
    """Fail as the next monitor would if what runs is not fit under the changed parameters."""
    monitor(call, machine)
    call.log.info("the changed parameters are in force")


AGENT = Agent(
    "cyrus-storage",
    short="Lets Cyrus start only on storage that is fit for it",
    long="""
Cyrus loses mail on a network file system. In a directory on which nothing is mounted it is an empty
mail server. It starts in both cases. This resource prevents that: put it into the group after the
Filesystem resources and before Cyrus (or BlueMind).

start checks every path in Cyrus's configuration, with @include and BlueMind's
/etc/cyrus-partitions, and those of the parameters. Each must be mounted, writable and without
errors, on ext4, xfs, btrfs and others on local disks, LVM, md, multipath, Fibre Channel, iSCSI or
DRBD, or on GFS2 or OCFS2. It refuses NFS and the like, FUSE, overlays, automounters, read-only file
systems, loop devices with a file on a server, and any other disk than that in the parameter device.
Locks, temporary files and caches may be in memory.

An unfit path is refused with "not installed" (5) and the reason, so that the other node may try.
The node is banned until a cleanup, or until failure-timeout is over. A dead server cannot delay the
answer.

monitor gives the same verdicts (depth 0), also for the mounts that the running Cyrus sees. It fails
if a path that was fit at the start is not any more. A new path that would refuse the next start is
"degraded", and so are errors that ext4 has recorded. Depth 10 writes a probe file to each disk; a
full disk is "degraded". So is one that does not answer, until it fails after two minutes; iSCSI and
multipath may have longer. Without a start in this boot monitor says "not running", whatever is
mounted. start also refuses a server with mail whose list of mailboxes is missing, because Cyrus
would create an empty one. stop touches nothing and always succeeds.

'mailha storage' shows the same verdicts as a table, also before there is a cluster.
""",
    parameters=PARAMETERS,
    actions=(
        Action("start", start, timeout=60),
        Action("stop", _stop, timeout=20),
        Action("monitor", monitor, timeout=30, interval=30, depth=0),
        Action("monitor", monitor, timeout=60, interval=120, depth=10),
        Action("reload-agent", _reload_agent, timeout=30),
    ),
    findings=findings,
)
