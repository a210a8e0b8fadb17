# SPDX-License-Identifier: GPL-2.0-or-later
"""The ocf:mailha:cyrus-storage agent, which lets Cyrus start only on suitable storage.

It belongs in the group between Filesystem and the mail service. A path that meets its storage rule
(see storage_rules.py) is called "fit". The start action checks every path and writes to every disk.
Only then does it create the marker, a file in /run which shows that the resource is running. The
monitor action checks that these paths are still fit, as seen both by this node and by the running
Cyrus. All parameters can be changed while Cyrus is running, because every action reads them again.
The start, the monitor and the validation all learn from _assess() why a start would be refused.
"""

from __future__ import annotations

import os
from typing import Iterable, Iterator, NamedTuple, Sequence

from mailha.agent import next_start
from mailha.agent.declaration import Action, Agent, Call, Parameter, reload_agent
from mailha.agent.state_file import StateFile
from mailha.agent.values import Boolean, Choice, Devices, Path, Paths
from mailha.cluster import renames
from mailha.cluster.manual_calls import join_cluster
from mailha.common import errors
from mailha.node.disks import REPAIR_REMEDY
from mailha.node.files import pack, unpack
from mailha.node.machine import Machine
from mailha.node.paths import DiskTimedOut
from mailha.products.cyrus import config_reader, files, master, storage_check, storage_rules
from mailha.products.cyrus.imapd import ConfigurationForbidden, ConfigurationUnusable, Imapd
from mailha.products.cyrus.profile import CONFIGURATION, PARTITIONS
from mailha.products.cyrus.storage_check import Survey, Verdict
from mailha.products.cyrus.storage_rules import (BLOCK, LASTING, PRODUCTS, SPLIT, STRICT,
                                                 Requirements, StoragePath)
from mailha.services import data, disk_hang
from mailha.services.storage_gate import StorageGate

PARAMETERS = (
    Parameter("policy", Choice(STRICT, SPLIT), default=STRICT, reloadable=True,
              short="what may be on NFS: nothing, or all but the metadata",
              long="""\
strict: all persistent data must be on block devices, as BlueMind's English documentation requires
for /var/spool/cyrus and /var/lib/cyrus. split: only Cyrus's metadata (metapartition-*) must be on
block devices, as the French documentation allows; messages, the archive and configdirectory may be
on NFS. A partition counts as free of metadata only if it has a metapartition and
metapartition_files in imapd.conf lists all kinds of metadata. Otherwise it must also be on a block
device. The Cyrus project advises against NFS for all of these paths."""),
    Parameter("imapd_conf", Path(), default=CONFIGURATION, reloadable=True,
              short="Cyrus's configuration file",
              long="""\
The imapd.conf from which the paths are read: configdirectory, every partition, metapartition,
archive and search partition, every *_db_path, sievedir, and the directories for locks, proc and
temporary files. Use the same path as in the -C option of Cyrus's master."""),
    Parameter("partitions_file", Path(), default=PARTITIONS, reloadable=True,
              short="BlueMind's file of additional partitions",
              long="""\
A file in imapd.conf format in which BlueMind defines additional partitions. It is read if it exists
and imapd_conf does not include it."""),
    Parameter("profile", Choice(*PRODUCTS), default="cyrus", reloadable=True,
              short="the product that Cyrus is part of",
              long="""\
cyrus: only the paths in imapd.conf are checked. bluemind3, bluemind4: the directories from
BlueMind's documentation are also checked, unless imapd.conf names paths inside them:
/var/spool/cyrus and /var/lib/cyrus (strict), or /var/spool/cyrus/meta (split). The archive may be
on NFS under any policy. bluemind4 also checks /var/spool/bm-elasticsearch and /var/lib/postgresql,
for which BlueMind's table of services requires block devices. bluemind3 uses the shorter list of
metapartition_files values that Cyrus 2.4 supports."""),
    Parameter("paths", Paths(), reloadable=True,
              short="additional paths that must be on block devices",
              long="""\
Absolute paths that must be on block devices, in addition to those in imapd.conf. Separate them with
spaces or commas."""),
    Parameter("device", Devices(), reloadable=True,
              short="the device that must be mounted",
              long="""\
The expected disk. This prevents another server's disk from being used by mistake. A path in /dev or
UUID=... applies to all paths in imapd.conf that must be on a block device. LABEL=, PARTUUID= and
PARTLABEL= also work. For a path on NFS, use SERVER:/EXPORT. With several disks, PATH=DEVICE applies
to everything at or below PATH. The longest matching PATH wins, and a PATH that matches nothing is
rejected. Separate the entries with spaces or commas. If this parameter is not set, any suitable
device except the system disk is accepted. Set it if the mail disk is mounted below another data
disk, because the empty mount point on that disk would otherwise be accepted."""),
    Parameter("require_mount", Boolean(), default="true", reloadable=True,
              short="require a separately mounted disk",
              long="""\
If true, all persistent data must be on a separately mounted disk. If the disk is not mounted, the
path is just a directory on the system disk, and the mail will be missing after a failover. Set this
to false only if the data really is on the system disk. A path that does not exist is then rejected,
because nothing else would reveal that the data is missing."""),
)

DIRECTORY = "/run/mailha/cyrus-storage"

_SEPARATE_MOUNT, _ANY_MOUNT = "mounted", "anywhere"

PROBE_TIME_FRACTION = 0.5
"""The fraction of the remaining timeout allowed for the write probe of one disk. A probe takes
3 ms, but a healthy disk can be slow for a long time during a backup. The rest of the time is needed
to report a dead disk.
"""

READ_TIME_FRACTION = 0.2
"""The fraction of the remaining timeout for each file or directory that may be on a slow disk."""

PROBE_LEVEL = 10
"""The lowest check level at which the monitor writes to the disks."""


class Marker(StateFile):
    """The file that start creates in /run. It records that the storage was found fit since boot.

    It also lists the checked paths and their rules. The monitor uses that list if the configuration
    is unreadable, so that editing imapd.conf does not stop a running service.

    Raises errors.Failed for an invalid resource name.
    """

    def __init__(self, machine: Machine, resource: str) -> None:
        super().__init__(machine, DIRECTORY, resource)
        self._checked: set[tuple[str, str, bool]] | None = None

    def save(self, targets: Iterable[StoragePath]) -> None:
        """Create or update the marker. Raises errors.Failed."""
        lines = []
        for target in targets:
            where = _SEPARATE_MOUNT if target.rule.own_mount else _ANY_MOUNT
            # The path comes last, because only the path can contain blanks.
            lines.append(f"{target.rule.name} {where} {','.join(target.names)} {target.path}")
        self.write(pack(lines))
        self._checked = None

    def targets(self) -> list[StoragePath]:
        """Return the paths that the last start checked; [] if the marker is damaged.

        Raises errors.Failed if it cannot be read.
        """
        targets = []
        try:
            lines = unpack(self.read())
        except ValueError:
            return []
        for line in lines:
            parts = line.split(" ", 3)
            if len(parts) == 4 and parts[3].startswith("/"):
                rule = storage_rules.BY_NAME.get(parts[0], BLOCK)
                if parts[1] == _ANY_MOUNT:
                    rule = storage_rules.anywhere(rule)
                targets.append(StoragePath(parts[3], rule, tuple(parts[2].split(","))))
        return targets

    def has(self, target: StoragePath) -> bool:
        """Return True if the last start checked this path with this rule.

        Raises the same errors as targets().
        """
        if self._checked is None:
            self._checked = set(map(_key, self.targets()))
        return _key(target) in self._checked


def _key(target: StoragePath) -> tuple[str, str, bool]:
    """Return the identity of a target, regardless of the options that name it."""
    return target.path, target.rule.name, target.rule.own_mount


# Would a start be refused?

class Assessment(NamedTuple):
    """The state of the storage.

    imapd: None if the configuration is unusable. There are no verdicts then.
    refusal: why a start would fail now; None if it would succeed.
    """

    survey: Survey
    imapd: Imapd | None
    verdicts: list[Verdict]
    refusal: errors.MailhaError | None


def _assess(call: Call, machine: Machine, requirements: Requirements) -> Assessment:
    """Apply every test of a start that writes nothing.

    Raises errors.Failed if a path cannot be checked.
    """
    assessment = _assess_once(call, machine, requirements)
    if assessment.refusal is None or not assessment.refusal.is_lasting:
        return assessment
    # Before Linux 5.8, mounts can be missing if the mount table changes while it is read. So check
    # again before refusing: a refusal bans the node until a cleanup or failure-timeout.
    return _assess_once(call, machine, requirements)


def _assess_once(call: Call, machine: Machine, requirements: Requirements) -> Assessment:
    survey = Survey(machine, timeout=call.time_left() * READ_TIME_FRACTION)
    try:
        imapd = config_reader.read_imapd(
            machine, requirements.configuration, call.time_left() * READ_TIME_FRACTION,
            requirements.partitions, survey.own_table)
    except errors.MailhaError as error:
        return Assessment(survey, None, [], error)
    targets = requirements.targets(imapd)
    verdicts = _check_paths(survey, requirements, targets)
    storage_check.check_existence(machine, verdicts, call.time_left() * READ_TIME_FRACTION)
    _raise_errors(verdicts)
    try:
        requirements.refuse_unknown_paths(targets)
        reason, remedy = storage_check.describe_unfit(verdicts)
        if reason:
            raise errors.NotAllowedHere(reason, remedy=remedy)
        files.require_list_of_mailboxes(machine, imapd, call.time_left() * READ_TIME_FRACTION)
    except errors.NotAllowedHere as refusal:
        return Assessment(survey, imapd, verdicts, refusal)
    return Assessment(survey, imapd, verdicts, None)


# start and validate-all

def start(call: Call, machine: Machine) -> None:
    """Create the marker if every path is fit.

    Raises errors.NotAllowedHere if a path is unfit or the configuration is invalid.
    Raises errors.Failed if the check cannot be made or the marker cannot be written.
    """
    marker = Marker(machine, call.resource)
    requirements = Requirements(call.parameters)
    imapd, verdicts = _require_fit(call, machine, requirements)
    messages = _probe_disks(call, machine, verdicts, errors.NotAllowedHere)
    messages += requirements.warnings(imapd)
    for verdict in verdicts:
        messages += verdict.warnings
    process = master.find(machine, requirements.configuration,
                          call.time_left() * READ_TIME_FRACTION)
    if process is not None:
        messages.insert(0, f"Cyrus (process {process.pid}) was started before {call.resource}: put "
                           f"{call.resource} before Cyrus in the group")
    for warning in dict.fromkeys(messages):
        call.log.warning(warning)
    renames.remove_orphans(call, machine, DIRECTORY)
    marker.save(verdict.target for verdict in verdicts)
    call.log.info(f"{len(verdicts)} paths in {requirements.configuration} are fit (policy "
                  f"{requirements.policy})")


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the reasons why a start would be refused on this node. Nothing is written.

    If another user runs this, a configuration that only root can read is not reported.
    """
    requirements = Requirements(call.parameters)
    try:
        imapd, _ = _require_fit(call, machine, requirements)
    except ConfigurationForbidden as error:
        if os.geteuid() == 0:
            yield error
    except errors.NotAllowedHere as error:
        yield error
    else:
        for warning in requirements.warnings(imapd):
            call.log.warning(warning)


def _require_fit(call: Call, machine: Machine, requirements: Requirements
                 ) -> tuple[Imapd, list[Verdict]]:
    """Return the configuration and the verdict for each path, if all paths are fit.

    Raises errors.NotAllowedHere for an unfit path, for a parameter that does not match the
    configuration, and for a missing list of mailboxes.
    """
    _, imapd, verdicts, refusal = _assess(call, machine, requirements)
    if refusal is not None:
        raise refusal
    assert imapd is not None
    return imapd, verdicts


def _check_paths(survey: Survey, requirements: Requirements, targets: Sequence[StoragePath]
                 ) -> list[Verdict]:
    """Return the verdict for each path. Raises errors.Failed if a path cannot be checked."""
    verdicts = storage_check.check_paths(survey, requirements, targets)
    _raise_errors(verdicts)
    return verdicts


def _raise_errors(verdicts: Iterable[Verdict]) -> None:
    """Raise the error of the first path that could not be checked."""
    for verdict in verdicts:
        if verdict.error is not None:
            raise verdict.error


# monitor

def monitor(call: Call, machine: Machine) -> None:
    """Check that the storage is still fit. Raises the same errors as _require_still_fit().

    An unresponsive disk is reported as "degraded" for as long as it could still recover.
    """
    renames.inherit_state_file(call, machine, DIRECTORY)
    begin = machine.clock.monotonic()
    try:
        _require_still_fit(call, machine)
    except DiskTimedOut as error:
        if not call.is_recurring:
            raise
        raise disk_hang.timeout_error(call, machine, error.reason,
                                      machine.clock.monotonic() - begin) from None


def _require_still_fit(call: Call, machine: Machine) -> None:
    """Check that start has created its marker since boot, and that every path is still fit.

    Without the marker, nothing else is checked. With it, the start checks are repeated with the
    current configuration, or with the paths in the marker if the configuration is unreadable.

    Only a path that start has checked can fail the monitor, because an administrator may add a
    partition before its disk is mounted. If Cyrus's master has a private mount namespace, the paths
    are also checked there. The depth 10 monitor also writes to the disks.

    Raises errors.NotRunning if the marker is missing.
    Raises errors.Failed for a path that has become unfit since the start.
    Raises errors.Degraded for a problem that does not stop the mail service.
    """
    marker = Marker(machine, call.resource)
    if not marker.is_set():
        raise errors.NotRunning("it has not been started since this node booted, or was stopped")
    requirements = Requirements(call.parameters)
    survey, imapd, verdicts, refusal = _assess(call, machine, requirements)
    if imapd is None:
        call.log.warning(f"{refusal}; using the paths that were checked at the start")
        survey, verdicts = _check_marked_paths(call, machine, requirements, marker)
    _add_new_paths_to_marker(call, marker, verdicts)
    # The running Cyrus does not depend on requirements that were added after the start, so those
    # must not fail the monitor.
    checked_at_start = [verdict for verdict in verdicts if marker.has(verdict.target)]
    reason, remedy = storage_check.describe_unfit(
        verdict for verdict in checked_at_start if not verdict.mild)
    if reason:
        raise errors.Failed(reason, remedy=remedy)
    _require_fit_for_cyrus(call, survey, requirements, checked_at_start)
    hang_timer = disk_hang.unresponsive_timer(call, machine)
    # Only a write shows whether a multipath map without a path queues the requests or fails them.
    is_outage = call.is_recurring and any(verdict.is_outage for verdict in checked_at_start)
    if call.check_level >= PROBE_LEVEL or hang_timer.is_running() or is_outage:
        for warning in _probe_disks(call, machine, checked_at_start, errors.Failed):
            call.log.warning(warning)
        hang_timer.reset()
        full_disk_finding = data.find_full_or_warn(call, machine,
                                                   _mail_mount_points(checked_at_start),
                                                   call.time_left() * READ_TIME_FRACTION)
        if full_disk_finding is not None:
            _report_degraded(call, full_disk_finding.reason, full_disk_finding.remedy)
    reason, remedy = storage_check.describe_unfit(verdicts)
    filesystem_errors = next((verdict.damage for verdict in verdicts if verdict.damage), "")
    if reason and any(verdict.is_outage for verdict in verdicts):
        _report_degraded(call, reason, remedy)      # the other node may still reach the disk
    elif refusal is not None and refusal.is_lasting:
        _report_degraded(call, f"{next_start.REFUSED}: {refusal.reason}", refusal.remedy)
    elif filesystem_errors:
        _report_degraded(call, filesystem_errors, REPAIR_REMEDY)


def _check_marked_paths(call: Call, machine: Machine, requirements: Requirements, marker: Marker
                        ) -> tuple[Survey, list[Verdict]]:
    """Check the paths in the marker, twice if one seems unfit: see _assess()."""
    for _ in range(2):
        survey = Survey(machine, timeout=call.time_left() * READ_TIME_FRACTION)
        verdicts = _check_paths(survey, requirements, marker.targets())
        if all(verdict.fit for verdict in verdicts):
            break
    return survey, verdicts


def _add_new_paths_to_marker(call: Call, marker: Marker, verdicts: Sequence[Verdict]) -> None:
    """Add to the marker any paths that are new in the configuration and are fit."""
    if any(verdict.fit and not marker.has(verdict.target)
           for verdict in verdicts) and marker.is_set():
        try:
            marker.save([verdict.target for verdict in verdicts
                         if verdict.fit or marker.has(verdict.target)])
        except errors.MailhaError as error:
            call.log.warning(str(error))


def _require_fit_for_cyrus(call: Call, survey: Survey, requirements: Requirements,
                           verdicts: Sequence[Verdict]) -> None:
    """Check the paths in the mount namespace of the running Cyrus. Raises errors.Failed."""
    machine = survey.machine
    process = master.find(machine, requirements.configuration,
                          call.time_left() * READ_TIME_FRACTION)
    if process is None or not master.sees_other_mounts(machine, process):
        return
    # Links cannot be followed in another namespace, so the paths are used as resolved in ours. Only
    # Cyrus's paths are checked, because its unit may hide the directories of other services.
    targets = [StoragePath(verdict.real, verdict.target.rule, verdict.target.names)
               for verdict in verdicts if verdict.target.of_cyrus]
    unfit: list[Verdict] = []
    try:
        # Check twice, because this mount table can also change while it is read.
        for _ in range(2):
            cyrus_view = survey.seen_by(str(process.pid))
            unfit = [verdict for verdict in _check_paths(cyrus_view, requirements, targets)
                     if not verdict.fit and not verdict.mild]
            if not unfit:
                return
    except errors.MailhaError:
        if not machine.processes.is_same(process):
            return      # Cyrus has exited in the meantime, which is not a storage failure
        raise
    if not machine.processes.is_same(process):
        return
    path = unfit[0].real
    disk = survey.own_table.find(path)
    if cyrus_view.is_system_disk(cyrus_view.table.find(path)) and not survey.is_system_disk(disk):
        raise errors.Failed(
            f"Cyrus (process {process.pid}) was started before its disk: put Filesystem and "
            f"{call.resource} before Cyrus in the group",
            remedy=f"then restart Cyrus, which does not see what is mounted at {disk.mount_point}")
    reason, remedy = storage_check.describe_unfit(unfit)
    raise errors.Failed(f"Cyrus (process {process.pid}) sees different mounts than this node: "
                        f"{reason}", remedy=remedy)


def _mail_mount_points(verdicts: Sequence[Verdict]) -> list[str]:
    """Return the mount points of the paths in which Cyrus stores persistent data."""
    return list(dict.fromkeys(verdict.mount_point for verdict in verdicts
                              if verdict.target.rule.name in LASTING and verdict.target.of_cyrus))


def _report_degraded(call: Call, reason: str, remedy: str) -> None:
    """Raise errors.Degraded in a recurring monitor. In other actions, only log a warning."""
    finding = errors.Degraded(reason, remedy=remedy)
    if call.is_recurring:
        raise finding
    call.log.warning(str(finding))


def _probe_disks(call: Call, machine: Machine, verdicts: Iterable[Verdict],
                 error_class: type[errors.MailhaError]) -> list[str]:
    """Write to each disk once. Return warnings for full disks, which are not a failure.

    Only paths that must be on a block device are probed.

    Raises `error_class` if a write fails.
    Raises paths.DiskTimedOut on timeout.
    Raises errors.Failed if this machine is out of memory or other resources.
    """
    disks: dict[tuple[str, str], Verdict] = {}
    for verdict in verdicts:
        if verdict.target.rule.name == BLOCK.name:
            disks.setdefault((verdict.mount_point, verdict.source), verdict)
    warnings = []
    for verdict in disks.values():
        try:
            warnings.append(data.probe_write(machine, verdict.real, mount_point=verdict.mount_point,
                                             timeout=call.time_left() * PROBE_TIME_FRACTION))
        except data.DiskFailed as error:
            raise error_class(error.reason, remedy=error.remedy) from None
    return list(filter(None, warnings))


# The other actions, and the declaration

def _stop(call: Call, machine: Machine) -> None:
    """Remove the marker and change nothing else. Never fails."""
    disk_hang.unresponsive_timer(call, machine).reset()
    warning = Marker(machine, call.resource).clear()
    if warning:
        call.log.warning(warning)


_GATE = StorageGate(start, _stop, monitor, ConfigurationUnusable)

AGENT = Agent(
    "cyrus-storage",
    short="Allows Cyrus to start only on suitable storage",
    long="""
Cyrus loses mail on a network file system, and if its disk is not mounted, it runs as an empty mail
server. Cyrus itself starts in both cases. This resource prevents that: put it in the group after
the Filesystem resources and before Cyrus (or BlueMind).

The start action checks every path in Cyrus's configuration, including @include files and BlueMind's
/etc/cyrus-partitions, and the paths in the parameters. Each path must be mounted, writable and free
of errors. It accepts ext4, xfs, btrfs and similar file systems on local disks, LVM, md, multipath,
Fibre Channel, iSCSI or DRBD, and also GFS2 and OCFS2. It rejects NFS and other network file
systems, FUSE, overlays, automounters, read-only file systems, loop devices whose backing file is on
a server, and any disk other than the one in the 'device' parameter. Locks, temporary files and
caches may be in memory. The start is also refused if the server has mail but no list of mailboxes,
because Cyrus would create an empty list.

If a path is unfit, the start fails with "not installed" (5) and reports the reason, so that the
other node can try. This node is then banned until a cleanup, or until failure-timeout expires. A
dead NFS server cannot delay the result.

The monitor action repeats these checks (depth 0), including in the mount namespace of the running
Cyrus. It fails if a path has become unfit since the start. It reports "degraded" for anything else
that would refuse the next start, and for errors that ext4 has recorded. At depth 10, it writes a
temporary file to each disk. A full disk is reported as "degraded". An unresponsive disk is reported
as "degraded" for two minutes, and then makes the monitor fail; iSCSI and multipath may be given
more time. If the resource has not been started since the node booted, the monitor reports "not
running", regardless of what is mounted. The stop action changes no data and always succeeds.

'mailha storage' shows the same verdicts as a table, and works without a cluster.
""",
    parameters=PARAMETERS,
    actions=(
        Action("start", _GATE.start, timeout=60),
        Action("stop", _GATE.stop, timeout=20),
        Action("monitor", _GATE.monitor, timeout=30, interval=30, depth=0),
        Action("monitor", _GATE.monitor, timeout=60, interval=120, depth=10),
        Action("reload-agent", reload_agent, timeout=30),
    ),
    findings=findings,
    before=join_cluster,
)
