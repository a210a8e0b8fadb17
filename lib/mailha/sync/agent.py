# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:config-sync: the configuration follows the active node.

The work is done by the sender, a systemd service that sends changed files to the other nodes (the
peers). This agent controls that service.

start increments the generation (a counter that lets the peers refuse an earlier sender) and starts
the sender. It does not contact any peer, because the mail service must not wait for the other node,
which may have just failed.

stop validates nothing. It succeeds once the sender's lock is free; the lock is released when the
process exits. An unsent change does not make the stop fail: a failed stop would fence the node, and
the change would still be unsent.

monitor reports the result of the sender's last comparison. A problem with a peer is at worst
"degraded", because the mail service must never fail over just because the other node is down.
"""

from __future__ import annotations

import os
import signal
from dataclasses import replace
from typing import Any, Iterable, Iterator, Mapping

from mailha.agent import next_start
from mailha.agent.declaration import Action, Agent, Call, Parameter
from mailha.agent.values import Boolean, Choice, Path, Paths, Words
from mailha.cluster import boot, pacemaker, renames
from mailha.cluster.cib import MAX_SIZE, Cib, CibUnreadable, find, parse, read
from mailha.cluster.constraints import needed_by
from mailha.cluster.manual_calls import join_cluster
from mailha.common import errors
from mailha.node import cgroups, mounts, paths
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.services import contents, updating
from mailha.sync import (accounts, control, deferral, freshness, hooks, selection, sent_mark,
                         settings, standby)
from mailha.sync.cluster import NONE, delete_attributes, settings_of
from mailha.sync.generation import SyncState, increment_in_cluster, increment_in_file
from mailha.sync.profiles import PROFILES, SITE
from mailha.sync.settings import RUN_DIRECTORY, STATE_DIRECTORY, SyncPlaces, SyncSettings

PARAMETERS = (
    Parameter("profile", Choice(*PROFILES, SITE, NONE), required=True,
              reloadable=True,
              short="the product whose configuration is replicated",
              long="".join(f"{name}: {profile.summary}.\n" for name, profile in PROFILES.items())
              + f"{SITE}: /etc, /usr/local, the accounts, and the paths listed in {contents.FILE}; "
              "'mailha setup' writes that file.\n"
              + f"{NONE}: only the paths in include."),
    Parameter("include", Paths(slash=True), reloadable=True,
              short="additional files and directories",
              long="""\
Absolute paths, separated by spaces or commas. A directory, or a path that ends with a slash, is
replicated recursively, except for the files that are never replicated. A file that is listed here
is replicated even if it would otherwise be withheld or never replicated. The only exceptions are
mailha's own state and keys, which cannot be included."""),
    Parameter("exclude", Words(unique=False), reloadable=True,
              short="patterns of paths that are not replicated",
              long="""\
Shell patterns (*, ?, [...]) that match whole paths, separated by spaces or commas, such as
/etc/apache2/sites-enabled/* or *.local. A pattern that matches a directory excludes everything
below it. The standby keeps its own files at these paths."""),
    Parameter("peers", Words(), reloadable=True,
              short="the nodes that receive the configuration",
              long="""\
The names of the nodes to send to. The default is all other nodes in the cluster. The monitor
reports any node that has not been paired with 'mailha sync pair NODE'."""),
    Parameter("generation_dir", Path(), unique_group="generation",
              short="directory on the shared disk for the generation counter",
              long="""\
A directory on the mail disk, such as /var/spool/cyrus. A file in it counts the starts of this
resource. This number, the generation, prevents a formerly active node from overwriting the
configuration of the active node. By default the generation is a cluster property. Set this
parameter if there is a mail disk, because only the active node can write to it."""),
    Parameter("apply_sysctl", Boolean(), default="false", reloadable=True,
              short="load changed kernel settings on the standby",
              long="""\
If true, the standby applies changes to /etc/sysctl.conf or /etc/sysctl.d immediately
(sysctl --system). Otherwise they take effect at its next boot."""),
)

MAX_CIB_TIMEOUT = 20.0
STEP_TIME_SHARE = 0.4
"""The fraction of the remaining time that one step of the start action may use.

The steps are querying the cluster, writing to the shared disk, and running the pending hooks (see
mailha.sync.hooks). Without this limit, a hook that hangs, such as postmap, would make the whole
start time out.
"""

SHORT_CIB_TIMEOUT = 2.0
"""Timeout for a cluster query whose result is optional, in seconds."""

MIN_TIME_LEFT = 3.0
"""start and stop give up waiting for the sender when fewer seconds than this are left."""

SIGKILL_DELAY = 8.0
"""Seconds from SIGTERM to SIGKILL. The sender normally exits within sending.FLUSH_TIMEOUT."""

MAX_REPLY_TIMEOUT = 30.0
"""How long a monitor waits for the sender, in seconds; capped at 70% of the remaining time."""

POLL_INTERVAL = 0.05


def contradictions(values: Mapping[str, Any]) -> Iterable[str]:
    """Yield a message for each conflict between the parameters."""
    if values["profile"] == NONE and not values["include"]:
        yield ("nothing to replicate: profile is 'none' and include is not set; set profile "
               "to a product, or list paths in include")


def start(call: Call, machine: Machine) -> None:
    """Start the sender on this node, unless it is already running.

    Raises errors.NotInstalled if the unit is missing, errors.WrongParameter for a path that no node
    can replicate, or errors.Failed if the generation cannot be incremented or the sender fails to
    start.
    """
    _require_unit(call, machine)
    places = SyncPlaces(call.resource)
    if control.sender_pid(machine, call.resource):
        # systemd may have just restarted the sender after a crash, so wait until it responds.
        _wait_for_sender(call, machine)
        call.log.info("the sender is already running")
        return
    if call.is_manual and not call.parameters["generation_dir"]:
        _require_active_node(call, machine)
    _stop_orphans(call, machine)
    new_settings = settings_of(call, _read_cib(call, machine), generation=0)
    selection.select(machine, new_settings)         # only to validate the parameters
    _defer_if_outdated(call, machine, new_settings)
    new_settings.generation = next_generation(call, machine, new_settings.node)
    # The sender's unit can write only to directories that exist when it starts. Create this one
    # for every profile, because a later reload may switch to profile=site, which needs it.
    machine.files.make_directory(accounts.DIRECTORY, 0o700)
    _merge_accounts(call, machine, new_settings)
    _run_pending_hooks(call, machine, new_settings)
    _link_disk(call, machine)
    new_settings.write(machine)
    machine.files.remove(places.ended)
    machine.systemd.reset_failed(places.unit, timeout=call.time_left() / 4)
    machine.systemd.start(places.unit, timeout=call.time_left() / 4)
    try:
        _wait_for_sender(call, machine)
    except errors.MailhaError:
        # The unit does not start without this file, so systemd cannot revive the sender later.
        machine.files.remove(places.settings)
        raise
    call.log.info(f"sending with generation {new_settings.generation} to "
                  f"{', '.join(new_settings.peers) or 'all paired nodes'}")


def _defer_if_outdated(call: Call, machine: Machine, new_settings: SyncSettings) -> None:
    """Decide whether this node has missed changes, while the last generation is still known."""
    if call.in_cluster and new_settings.profile != SITE:
        freshness.assess_before_start(machine, call.node, call.log.warning,
                                      call.time_left() * STEP_TIME_SHARE)


def _link_disk(call: Call, machine: Machine) -> None:
    try:
        sent_mark.link_disk(machine, SyncPlaces(call.resource),
                            call.parameters["generation_dir"] or "")
    except errors.Failed as error:
        call.log.warning(f"cannot mark the mail disk: {error.reason}")


def _require_active_node(call: Call, machine: Machine) -> None:
    """Raise errors.Failed if a start by hand could let the standby overwrite the active node.

    With generation_dir, the mounted disk shows which node is active.
    """
    configuration = _read_cib(call, machine)
    if configuration is None:
        if _is_in_stored_configuration(call, machine):
            raise errors.Failed(
                "Pacemaker is not running here, so this node may be the standby, and would "
                "overwrite the active node's files", remedy="start the cluster on this node")
        return
    needed = needed_by(configuration, [call.resource]) - {call.resource}
    status = pacemaker.status(machine, min(MAX_CIB_TIMEOUT, call.time_left() / 4))
    if absent := sorted(name for name in needed if not status.is_active_on(name, call.node)):
        raise errors.Failed(
            f"'{absent[0]}' is not active on {call.node}, so this node may be the standby, and "
            "would overwrite the active node's files",
            remedy="let the cluster start the mail service, and run the command on its node")


def _is_in_stored_configuration(call: Call, machine: Machine) -> bool:
    try:
        stored = parse(machine.files.read(boot.STORED_CIB, 8 * MAX_SIZE))
    except (OSError, CibUnreadable):
        return False
    return find(stored, call.resource) is not None


def reload(call: Call, machine: Machine) -> None:
    """Pass changed parameters to the sender.

    Raises errors.Failed if no sender is running, or if the sender rejects the parameters. In that
    case it keeps its old settings. It also keeps them if no start would accept the parameters; the
    monitor reports that.
    """
    old_settings = settings.read(machine, call.resource)
    new_settings = settings_of(call, _read_cib(call, machine),
                               generation=old_settings.generation)
    try:
        selection.select(machine, new_settings)
    except errors.WrongParameter as error:
        call.log.warning(f"the sender keeps its old parameters: {error}")
        return
    _merge_accounts(call, machine, new_settings)
    _apply_settings(call, machine, old_settings, new_settings)
    call.log.info("the changed parameters are in effect")


def stop(call: Call, machine: Machine) -> None:
    """Stop the sender, also under a former name. Raises errors.Failed if it survives SIGKILL."""
    _stop_sender(call, machine, call.resource)
    _stop_orphans(call, machine)
    next_start.forget(call, machine)


def _stop_orphans(call: Call, machine: Machine) -> None:
    """Stop the senders of renamed or deleted resources. They would go on sending as the standby."""
    names = renames.other_names(call, machine, RUN_DIRECTORY)
    started = [name for name in names if machine.files.modified(SyncPlaces(name).settings)]
    for name in renames.orphans(call, machine, started):
        call.log.info(f"stopping the sender of '{name}', which the cluster no longer has")
        _stop_sender(call, machine, name)


def _stop_sender(call: Call, machine: Machine, resource: str) -> None:
    """Stop a sender and verify that it has exited.

    The signal goes directly to the process, because `systemctl stop` could deadlock: while
    Pacemaker is stopping, systemd delays the stop job until Pacemaker has exited, and Pacemaker
    waits for this agent. Removing the settings file prevents systemd from restarting the sender.
    """
    try:
        machine.files.remove(SyncPlaces(resource).settings)
    except errors.MailhaError as error:
        call.log.warning(f"{error}; until this is fixed, the sender's unit can be started by hand")
    kill_at = machine.clock.monotonic() + min(SIGKILL_DELAY, call.time_left() / 2)
    last_signal = None
    while True:
        sender = machine.processes.read(_sender_pid(machine, resource))
        if sender is None:
            break
        if call.time_left() < MIN_TIME_LEFT:
            raise errors.Failed(f"the sender (process {sender.pid}) has survived SIGKILL",
                                remedy=f"see where it hangs: cat /proc/{sender.pid}/stack")
        signal_number = signal.SIGTERM if machine.clock.monotonic() < kill_at else signal.SIGKILL
        if (sender.pid, signal_number) != last_signal:
            last_signal = sender.pid, signal_number
            machine.processes.signal(sender, signal_number)
        machine.clock.sleep(POLL_INTERVAL)
    if call.in_cluster:
        delete_attributes(machine, resource)


def _sender_pid(machine: Machine, resource: str) -> int:
    """Return the pid of a sender, or 0. Its unit also shows a sender whose lock file has gone."""
    places = SyncPlaces(resource)
    if machine.files.exists(places.sender_lock) or not machine.systemd.running():
        return control.sender_pid(machine, resource)
    return min(machine.cgroups.processes(cgroups.default_path(places.unit)), default=0)


def monitor(call: Call, machine: Machine) -> None:
    """Return normally if the nodes are in sync.

    Raises errors.Degraded if they are not, errors.NotRunning if the resource is stopped, or
    errors.Failed if the sender has died.
    """
    if call.is_probe:
        if not control.sender_pid(machine, call.resource):
            raise errors.NotRunning("no sender is running for this resource on this node")
        return
    journal = f"see journalctl -u '{SyncPlaces(call.resource).unit}'"
    try:
        code, reason = control.query_monitor(machine, call.resource,
                                             min(MAX_REPLY_TIMEOUT, call.time_left() * 0.7))
    except control.SenderUnresponsive as error:
        raise errors.Degraded(error.reason,
                              remedy=f"systemd restarts it if it hangs; {journal}") from None
    except control.NoSender:
        unit = _unit(call, machine)
        if unit is not None and unit.active in ("active", "activating"):
            raise errors.Degraded("the sender has exited, and systemd is restarting it",
                                  remedy=journal) from None
        if not machine.files.exists(SyncPlaces(call.resource).settings):
            raise errors.NotRunning("the sender is stopped") from None
        raise errors.Failed("the sender is dead", remedy=journal) from None
    if call.in_cluster:
        _update_peers_and_addresses(call, machine)
        _link_disk(call, machine)
        # The sender also makes a record, when a returned peer has newer files.
        deferral.begin_if_outdated(machine, call.resource, call.log.warning)
        standby.start_watch(machine, call.log.warning)
    updating.validate_between_updates(call, machine)
    if code != errors.SUCCESS:
        raise errors.Degraded(reason)


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the errors that would prevent a start on this node."""
    try:
        _require_unit(call, machine)
    except (errors.NotInstalled, errors.WrongParameter) as error:
        yield error
    except errors.MailhaError as error:
        call.log.debug(f"cannot query systemd: {error}")
    selection.select(machine, settings_of(call, None, generation=0))


def next_generation(call: Call, machine: Machine, node: str) -> int:
    """Increment the generation, store it on disk, and return it.

    The result is higher than any generation that this node has seen, even if the disk was restored
    from a backup. Raises errors.Failed.
    """
    minimum = SyncState(machine, SyncPlaces(call.resource)).generation + 1
    directory = call.parameters["generation_dir"]
    timeout = call.time_left() * STEP_TIME_SHARE
    if directory:
        _require_mount(machine, directory, timeout)
        return increment_in_file(machine, directory, call.resource, node, minimum, timeout)
    if call.in_cluster:
        return increment_in_cluster(machine, call.resource, minimum, timeout)
    return minimum          # outside a cluster, no other node can be active


def _require_mount(machine: Machine, directory: str, timeout: float) -> None:
    """Raise errors.Failed if the directory for the generation is on the system disk.

    A counter on the system disk would count only the starts on this node.
    """
    mount_point = paths.locate(machine, directory, timeout).mount.mount_point
    # /var may be a separate file system, but it is as local as the root file system.
    if mount_point in ("/", mounts.mount_of(machine, STATE_DIRECTORY).mount_point):
        raise errors.Failed(f"generation_dir={directory} is on the system disk",
                            remedy="start the Filesystem resource first, or mount the mail disk")


def _require_unit(call: Call, machine: Machine) -> None:
    """Raise errors.NotInstalled if this node cannot run the sender.

    Raises errors.WrongParameter if the resource name is not valid in a unit name.
    """
    if not SyncPlaces(call.resource).has_unit():
        raise errors.WrongParameter(
            f"the resource name '{call.resource}' is not valid in a systemd unit name, which "
            "allows only A-Z a-z 0-9 : _ . - and at most 255 characters",
            remedy="rename the resource")
    unit = _unit(call, machine)
    if unit is None:
        raise errors.NotInstalled("systemd is not running, but the sender needs it",
                                  remedy="boot this node with systemd")
    if unit.load == "masked":
        raise errors.NotInstalled(f"the unit {unit.name} is masked",
                                  remedy=f"systemctl unmask '{unit.name}'")
    if unit.load != "loaded":
        raise errors.NotInstalled(f"systemd has no unit {unit.name} ({unit.load})",
                                  remedy="reinstall the package, or run systemctl daemon-reload")


def _read_cib(call: Call, machine: Machine) -> Cib | None:
    """Return the CIB, or None outside a cluster. Raises errors.Failed."""
    if not call.in_cluster:
        return None
    return read(machine, min(MAX_CIB_TIMEOUT, call.time_left() * STEP_TIME_SHARE))


def _update_peers_and_addresses(call: Call, machine: Machine) -> None:
    """Pass the cluster's current nodes and floating addresses to the sender."""
    try:
        old_settings = settings.read(machine, call.resource)
        current = settings_of(call, read(machine, SHORT_CIB_TIMEOUT),
                              generation=old_settings.generation)
        new_settings = replace(old_settings, peers=current.peers, floating=current.floating)
        if new_settings != old_settings:
            _apply_settings(call, machine, old_settings, new_settings)
            call.log.info(f"now sending to {', '.join(new_settings.peers)}")
    except errors.MailhaError as error:
        call.log.debug(f"cannot update the list of peers; the next monitor will retry: {error}")


def _apply_settings(call: Call, machine: Machine, old_settings: SyncSettings,
                    new_settings: SyncSettings) -> None:
    """Make the sender load new settings. Raises the same errors as reload()."""
    new_settings.write(machine)
    try:
        control.query(machine, call.resource, {"do": "reload"}, call.time_left() / 2)
    except errors.MailhaError:
        old_settings.write(machine)
        raise


def _merge_accounts(call: Call, machine: Machine, new_settings: SyncSettings) -> None:
    """With profile=site, merge the users and passwords last received from the other node.

    Until they are merged, the sender refuses to export this node's accounts, because its export
    would overwrite them. See mailha.sync.accounts.
    """
    if new_settings.profile != SITE:
        return
    try:
        for warning in accounts.merge(machine, contents.read(machine)):
            call.log.warning(warning)
    except errors.MailhaError as error:
        call.log.warning(str(error))


def _run_pending_hooks(call: Call, machine: Machine, new_settings: SyncSettings) -> None:
    """Run the commands, such as postmap, still pending for changes received as the standby."""
    try:
        failures = hooks.run_on_sender(machine, new_settings, call.time_left() * STEP_TIME_SHARE)
        for name, reason in failures.items():
            call.log.warning(f"{name}: {reason}")
    except errors.MailhaError as error:
        call.log.warning(str(error))


def _wait_for_sender(call: Call, machine: Machine) -> None:
    """Wait until the sender responds, so that the first monitor finds it.

    Raises errors.Failed with the sender's error if it exits.
    """
    while True:
        try:
            control.query(machine, call.resource, {"do": "status"}, call.time_left() / 3)
            return
        except errors.MailhaError:
            unit = _unit(call, machine)
        active = unit.active if unit else ""
        if (active in ("failed", "inactive") and unit and not unit.job) \
                or call.time_left() < MIN_TIME_LEFT:
            try:
                # systemd records only the exit code, so the sender writes its error to a file.
                reason = os.fsdecode(machine.files.read(SyncPlaces(call.resource).ended))
            except (OSError, errors.MailhaError):
                reason = f"its unit is {active}"
            raise errors.Failed(f"the sender failed to start: {reason}",
                                remedy=f"see journalctl -u '{SyncPlaces(call.resource).unit}'")
        machine.clock.sleep(POLL_INTERVAL)


def _unit(call: Call, machine: Machine) -> Unit | None:
    """Return the state of the sender's unit, or None if systemd is not running."""
    if not machine.systemd.running():
        return None
    name = SyncPlaces(call.resource).unit
    return machine.systemd.units([name], timeout=call.time_left() / 4)[name]


AGENT = Agent(
    "config-sync",
    short="Replicates the active node's configuration to the standby",
    long="""
After a failover the mail server needs its configuration on the other node, so every change must
arrive there before the active node fails. This resource replicates each change using rsync over
SSH, in one direction only: from the node where it runs to the other nodes. Colocate it with the
mail service's group and order it after that group. It then runs on the active node, and its
failures do not affect the mail service.

It replicates the paths in the product's profile, the paths in the 'include' parameter, and the
files in /etc that the product's configuration refers to: included files, certificates, keys and
passwords. It never replicates node-specific files: host name, network, disks, cluster, boot loader,
accounts, SSH host keys, and the list of services that start at boot. A file that contains this
node's fully qualified name or one of its fixed addresses is withheld, unless it is listed in
'include'. The standby never deletes or replaces a file that it would itself withhold; maintain such
files by hand. 'mailha sync diff' shows which files differ and why they are not sent.

The 'site' profile replicates all of /etc and /usr/local except the node-specific files, and never
withholds a file because of its content. It also merges users, passwords and /etc/hosts entries into
the standby's own files. start completes a pending merge, and with every profile runs the pending
commands for received files, such as postmap. A stop undoes none of these changes to /etc.

The nodes must be paired once. If root can log in to the other node, run 'mailha sync pair NODE'.
Otherwise run 'mailha sync pair --offer' on each node, and pass the printed line to '--accept' on
the other node. Each node gets a key that the other node accepts only for mailha. The key controls
the other node's configuration, so protect /etc/mailha/sync/key as you would root's password.

No daemon runs on the standby. rsync copies the files into a staging directory. A file is installed
only if it is exactly the file that the active node announced; it is written to disk and replaces
the old file atomically. The old file is kept and can be recovered with 'mailha sync restore'.

Each start increments a counter, the generation, which prevents a formerly active node from
overwriting files when it comes back. The changes that it had not sent stay on that node, and the
monitor reports them. If both nodes have changed a file, the active node wins, and a copy is kept.
The generation is stored in a file on the shared disk (generation_dir) or in a cluster property.

A node that may have missed changes defers the mail that its MTA would reject, until it is up to
date. A mark in generation_dir tells a node that it has missed nothing. If the other node is lost
for good, 'mailha sync push --force' ends the deferral.

start succeeds without a peer, because the mail service must not wait. The sender compares the
content of all files at startup and every 30 seconds, and monitor reports the result. Any problem
with a peer (a file that differs, an unacknowledged change, a refused connection) is reported as
"degraded" (190). Only a dead sender is a failure. stop waits up to 5 seconds for changes to be
acknowledged, and does not wait if no peer is reachable. 'crm_mon -A' shows the state of each peer,
the age of the oldest unacknowledged change, and the number of differences and conflicts.

Replication pauses automatically while a package manager is running, and while the product's package
versions differ between the nodes.

Set the meta-attribute critical=false (Pacemaker 2.1 and later), so that this resource never causes
a failover. With Pacemaker 2.0, leave it out of the group and colocate it with the group using a
finite score, as shown in the examples.
""",
    parameters=PARAMETERS,
    actions=(
        Action("start", start, timeout=60),
        Action("stop", stop, timeout=40),
        Action("monitor", monitor, timeout=60, interval=30),
        Action("reload-agent", reload, timeout=40),
    ),
    check=contradictions,
    findings=findings,
    before=join_cluster,
)
