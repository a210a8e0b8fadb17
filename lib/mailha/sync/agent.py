# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:config-sync: configuration follows the active node.

The start takes the next generation for this node and lets its sender begin. A peer is not asked for
anything: mail must not wait for the other node, which may be the one that has just died. The stop
validates nothing; its proof is the sender's lock, which ends with the process. That a change was
not sent is no failure of it: a failed stop would have the node switched off, and the change would
still not be sent. The monitor reads what the sender's last comparison has found. Nothing that is
wrong with a peer is worse than "degraded": mail must never move because the other node is down.
"""

from __future__ import annotations

import os
import signal
from dataclasses import replace
from typing import Any, Iterable, Iterator, Mapping

from mailha.agent.declaration import Action, Agent, Call, Parameter
from mailha.agent.values import Boolean, Choice, Path, Paths, Words
from mailha.cluster.cib import Cib, read
from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.services import contents
from mailha.sync import accounts, control, hooks, selection, settings
from mailha.sync.cluster import NONE, settings_of, withdraw
from mailha.sync.generation import SyncState, raise_in_cluster, raise_in_file
from mailha.sync.profiles import PROFILES, SITE
from mailha.sync.selection import Selection
from mailha.sync.settings import STATE_DIRECTORY, Places, SyncSettings

PARAMETERS = (
    Parameter("profile", Choice(*PROFILES, SITE, NONE), required=True,
              reloadable=True,
              short="the product whose configuration is replicated",
              long="".join(f"{name}: {each.summary}.\n" for name, each in PROFILES.items())
              + f"{SITE}: /etc, /usr/local, the accounts, and what {contents.FILE} lists; "
              "'mailha setup' writes that file.\n"
              + f"{NONE}: nothing but what include names."),
    Parameter("include", Paths(slash=True), reloadable=True,
              short="further files and directories",
              long="""\
Absolute paths, separated by blanks or commas. A directory, or a path that ends with a slash, is
replicated with all below it, except for what never is. A file that is named here is replicated
even though it would be withheld or is one that never is; only the state and keys of mailha itself
stay."""),
    Parameter("exclude", Words(unique=False), reloadable=True,
              short="patterns of paths that are not replicated",
              long="""\
Patterns of the shell (*, ?, [...]) for whole paths, separated by blanks or commas, such as
/etc/apache2/sites-enabled/* or *.local. What matches a directory holds for all below it. The
standby node keeps what it has there."""),
    Parameter("peers", Words(), reloadable=True,
              short="the nodes that get the configuration",
              long="""\
The names of the nodes that are sent to. Not set: all other nodes of the cluster. A node that is not
paired ('mailha sync pair NODE') is reported."""),
    Parameter("generation_dir", Path(), unique_group="generation",
              short="where on the shared disk the starts are counted",
              long="""\
A directory on the disk that moves with the mail service, such as /var/spool/cyrus. A file in it
holds the number of the starts, which keeps a node that was active before from overwriting the
configuration of the one that is. Not set: the number is a property in the cluster's configuration.
Set it where there is such a disk: only the active node can write there."""),
    Parameter("apply_sysctl", Boolean(), default="false", reloadable=True,
              short="load changed kernel settings on the standby node",
              long="""\
Whether a change of /etc/sysctl.conf or /etc/sysctl.d is put into force on the standby node at
once (sysctl --system). Not set, it is from its next boot on."""),
)

LONGEST_QUESTION = 20.0
SHARE = 0.4
"""Of what is left of the budget, for an answer of the cluster's or of the shared disk, and for what
was still due here; a map that cannot be made must not fail a start."""

SHORT_QUESTION = 2.0
"""Seconds in which the cluster has to answer where nothing depends on it."""

LEAST = 3.0
"""Seconds that have to be left for the sender when all else is done."""

KILL_AFTER = 8.0
"""Seconds after which it is killed. It lets go by itself after 5 (FLUSH of the sender)."""

LONGEST_ANSWER = 30.0
"""Seconds for the sender's answer to a monitor, and 0.7 of what is left of the budget at most."""

PAUSE = 0.05


def contradictions(values: Mapping[str, Any]) -> Iterable[str]:
    """Yield what contradicts itself among the values."""
    if values["profile"] == NONE and not values["include"]:
        yield ("nothing is to be replicated: profile is 'none' and include is not set; set profile "
               "to the product, or include to paths")


def start(call: Call, machine: Machine) -> None:
    """Let this node send. Does nothing if it does.

    Raises errors.NotInstalled without the unit, errors.WrongParameter for what can be replicated
    nowhere, and errors.Failed if the number cannot be raised or the sender does not begin.
    """
    _require_unit(call, machine)
    places = Places(call.resource)
    if control.holder(machine, call.resource):
        # It may have begun a moment ago: by systemd, after it died.
        _wait(call, machine)
        call.log.info("it is already sending")
        return
    wanted = settings_of(call, _configuration(call, machine), generation=0)
    selected = selection.select(machine, wanted)
    wanted.generation = next_generation(call, machine, wanted.node)
    # For every profile, since a reload may change it: the unit can write only to what exists now.
    machine.files.make_directory(accounts.DIRECTORY, 0o700)
    _merge_accounts(call, machine, wanted)
    _run_what_is_due(call, machine, wanted, selected)
    wanted.write(machine)
    machine.files.remove(places.ended)
    machine.systemd.reset_failed(places.unit, timeout=call.left() / 4)
    machine.systemd.start(places.unit, timeout=call.left() / 4)
    try:
        _wait(call, machine)
    except errors.MailhaError:
        # What is not started must not be started by systemd later on.
        machine.files.remove(places.settings)
        raise
    call.log.info(f"sends as generation {wanted.generation} to "
                  f"{', '.join(wanted.peers) or 'every node that it is paired with'}")


def reload(call: Call, machine: Machine) -> None:
    """Hand changed parameters over to the sender.

    Raises errors.Failed if there is none or it does not take them; it goes on with what it had.
    """
    had = settings.read(machine, call.resource)
    wanted = settings_of(call, _configuration(call, machine), generation=had.generation)
    selection.select(machine, wanted)
    _merge_accounts(call, machine, wanted)
    _hand_over(call, machine, had, wanted)
    call.log.info("the changed parameters are in force")


def stop(call: Call, machine: Machine) -> None:
    """Stop the sender and prove it. Raises errors.Failed if it survives SIGKILL.

    It is signalled directly: while Pacemaker itself is being stopped, systemd would hold back an
    order until Pacemaker has ended, which waits for us. Without its settings no other one begins.
    """
    try:
        machine.files.remove(Places(call.resource).settings)
    except errors.MailhaError as error:
        call.log.warning(f"{error}; until that is cured its unit could be started by hand")
    kill_at = machine.clock.monotonic() + min(KILL_AFTER, call.left() / 2)
    sent = None
    while True:
        sender = machine.processes.read(control.holder(machine, call.resource))
        if sender is None:
            break
        if call.left() < LEAST:
            raise errors.Failed(f"the sender (process {sender.pid}) survives SIGKILL",
                                remedy=f"see what it hangs in: cat /proc/{sender.pid}/stack")
        number = signal.SIGTERM if machine.clock.monotonic() < kill_at else signal.SIGKILL
        if (sender.pid, number) != sent:
            sent = sender.pid, number
            machine.processes.signal(sender, number)
        machine.clock.sleep(PAUSE)
    if call.in_cluster:
        withdraw(machine, call.resource)


def monitor(call: Call, machine: Machine) -> None:
    """Return if everything is equal on both sides.

    Raises errors.Degraded with what is not, errors.NotRunning if it was stopped, and errors.Failed
    if the sender is dead.
    """
    if call.is_probe:
        if not control.holder(machine, call.resource):
            raise errors.NotRunning("no sender of this resource runs on this node")
        return
    journal = f"see journalctl -u '{Places(call.resource).unit}'"
    try:
        code, reason = control.verdict(machine, call.resource,
                                       min(LONGEST_ANSWER, call.left() * 0.7))
    except control.SilentSender as error:
        raise errors.Degraded(error.reason, remedy=f"systemd starts it again if it hangs; {journal}"
                              ) from None
    except control.NoSender:
        unit = _unit(call, machine)
        if unit is not None and unit.active in ("active", "activating"):
            raise errors.Degraded("the sender was gone, and systemd starts it again",
                                  remedy=journal) from None
        if not machine.files.exists(Places(call.resource).settings):
            raise errors.NotRunning("it is stopped") from None
        raise errors.Failed("the sender is dead", remedy=journal) from None
    if call.in_cluster:
        _follow_cluster(call, machine)
    if code != errors.SUCCESS:
        raise errors.Degraded(reason)


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield what a start on this node would be refused for."""
    try:
        _require_unit(call, machine)
    except (errors.NotInstalled, errors.WrongParameter) as error:
        yield error
    except errors.MailhaError as error:
        call.log.debug(f"systemd could not be asked: {error}")
    selection.select(machine, settings_of(call, None, generation=0))


def next_generation(call: Call, machine: Machine, node: str) -> int:
    """Raise the number of the starts, and return it; it survives a power cut then.

    It is higher than any that this node has seen, so that a disk restored from a backup goes on
    counting from there. Raises errors.Failed.
    """
    least = SyncState(machine, Places(call.resource)).generation + 1
    directory = call.parameters["generation_dir"]
    timeout = call.left() * SHARE
    if directory:
        _require_mount(machine, directory)
        return raise_in_file(machine, directory, call.resource, node, least, timeout)
    if call.in_cluster:
        return raise_in_cluster(machine, call.resource, least, timeout)
    return least            # by hand, outside of a cluster, nobody else can be active


def _require_mount(machine: Machine, directory: str) -> None:
    """Raise errors.Failed if nothing is mounted where the number is kept.

    Written to the disk of the operating system, it would count the starts of this node alone.
    """
    found = mounts.mount_of(machine, directory).mount_point
    # /var may have a file system of its own, which is as little on both nodes as the root is.
    if found in ("/", mounts.mount_of(machine, STATE_DIRECTORY).mount_point):
        raise errors.Failed(f"generation_dir={directory} is on no disk of its own",
                            remedy="put the Filesystem resource before this one, or mount it")


def _require_unit(call: Call, machine: Machine) -> None:
    """Raise errors.NotInstalled if the sender cannot be run here at all.

    Raises errors.WrongParameter for a name of the resource that can be a unit's nowhere.
    """
    if not Places(call.resource).has_unit():
        raise errors.WrongParameter(
            f"a resource called '{call.resource}' can have no sender: the name of systemd's unit, "
            "of which it is a part, takes letters without accents, digits and : _ . - and has 255 "
            "of them at most", remedy="give the resource another name")
    unit = _unit(call, machine)
    if unit is None:
        raise errors.NotInstalled("systemd, which runs the sender, does not run here",
                                  remedy="boot this node with systemd")
    if unit.load == "masked":
        raise errors.NotInstalled(f"the unit {unit.name} is masked",
                                  remedy=f"systemctl unmask '{unit.name}'")
    if unit.load != "loaded":
        raise errors.NotInstalled(f"systemd has no unit {unit.name} ({unit.load})",
                                  remedy="install the package again, or systemctl daemon-reload")


def _configuration(call: Call, machine: Machine) -> Cib | None:
    """Return the cluster's configuration, None outside of one. Raises errors.Failed."""
    if not call.in_cluster:
        return None
    return read(machine, min(LONGEST_QUESTION, call.left() * SHARE))


def _follow_cluster(call: Call, machine: Machine) -> None:
    """Let the sender know which nodes the cluster has by now, and which addresses it moves."""
    try:
        had = settings.read(machine, call.resource)
        now = settings_of(call, read(machine, SHORT_QUESTION), generation=had.generation)
        wanted = replace(had, peers=now.peers, floating=now.floating)
        if wanted != had:
            _hand_over(call, machine, had, wanted)
            call.log.info(f"sends to {', '.join(wanted.peers)} now")
    except errors.MailhaError as error:
        call.log.debug(f"the next monitor looks again which nodes there are: {error}")


def _hand_over(call: Call, machine: Machine, had: SyncSettings, wanted: SyncSettings) -> None:
    """Let the sender go on with other settings. Raises as reload() does."""
    wanted.write(machine)
    try:
        control.ask(machine, call.resource, {"do": "reload"}, call.left() / 2)
    except errors.MailhaError:
        had.write(machine)
        raise


def _merge_accounts(call: Call, machine: Machine, wanted: SyncSettings) -> None:
    """Merge the other node's last export. The sender exports nothing before that is done."""
    if wanted.profile != SITE:
        return
    try:
        for warning in accounts.merge(machine, contents.read(machine)):
            call.log.warning(warning)
    except errors.MailhaError as error:
        call.log.warning(str(error))


def _run_what_is_due(call: Call, machine: Machine, wanted: SyncSettings, selected: Selection
                     ) -> None:
    """Run what was still to be done for the last changes that this node was sent."""
    profile = selection.profile(wanted)
    try:
        failures = hooks.run_due(
            machine, call.resource, selected, list(profile.services) if profile else [],
            sysctl=wanted.apply_sysctl, timeout=call.left() * SHARE)
        for name, reason in failures.items():
            call.log.warning(f"{name}: {reason}")
    except errors.MailhaError as error:
        call.log.warning(str(error))


def _wait(call: Call, machine: Machine) -> None:
    """Wait until the sender answers: who asks next is the monitor, and it must not find nobody.

    Raises errors.Failed with what the sender has said if it ends.
    """
    while True:
        try:
            control.ask(machine, call.resource, {"do": "status"}, call.left() / 3)
            return
        except errors.MailhaError:
            unit = _unit(call, machine)
        active = unit.active if unit else ""
        if (active in ("failed", "inactive") and unit and not unit.job) or call.left() < LEAST:
            try:
                # systemd keeps exit codes only.
                reason = os.fsdecode(machine.files.read(Places(call.resource).ended))
            except (OSError, errors.MailhaError):
                reason = f"its unit is {active}"
            raise errors.Failed(f"the sender does not start: {reason}", remedy="see journalctl -u "
                                f"'{Places(call.resource).unit}'")
        machine.clock.sleep(PAUSE)


def _unit(call: Call, machine: Machine) -> Unit | None:
    """Return what systemd says of the unit, None where there is no systemd."""
    if not machine.systemd.running():
        return None
    name = Places(call.resource).unit
    return machine.systemd.units([name], timeout=call.left() / 4)[name]


AGENT = Agent(
    "config-sync",
    short="Keeps the standby node's configuration as the active one's",
    long="""
After a failover the mail server needs its configuration on the other node: what was changed on the
active node must be there before the node dies. This resource replicates it by rsync over SSH, at
every change, and in one direction only: from the node on which it runs to the others. Colocate it
with the group of the mail service and order it after the group. Then it runs where the mail runs,
and its troubles never become troubles of the mail.

It replicates what the profile of the product names, what the parameter include adds, and files in
/etc that the product's configuration names: included ones, certificates, keys, passwords. It never
replicates what makes a node itself: host name, network, disks, cluster, boot, accounts, keys of the
SSH server, which services start at boot. A file that holds this node's full name or one of its
fixed addresses is withheld, unless include names it. The standby never deletes or replaces a file
that it would withhold; maintain such files by hand. 'mailha sync diff' shows what differs and why
it is not sent.

The profile site replicates all of /etc and /usr/local except what belongs to a node, and withholds
no file because of its content. It also merges users, passwords and lines of /etc/hosts into the
standby's own files.

Pair the nodes once: 'mailha sync pair --offer' prints on each of them a line that '--accept' takes
on the other; where root may log in, 'mailha sync pair NODE' does it all. That gives each of them a
key which can do nothing on the other but this; as this decides over the configuration of the other,
/etc/mailha/sync/key is worth as much as root's password there.

There is no daemon on the standby node. rsync brings the files into a directory of mailha's own;
only what is exactly what the active node has announced is put into place from there, whole and on
the disk. What it replaces is kept, and 'mailha sync restore' brings it back.

A number that is raised at each start keeps a node that was active before from overwriting anything
when it comes back. What it had not sent is set aside there and reported. The number is a file on
the shared disk (generation_dir) or a property in the cluster's configuration.

start succeeds without a peer, because mail must not wait for it. The sender compares the whole
content of both sides at its start and every half minute, and monitor tells what it has found.
Anything that is wrong with a peer, a file that differs, a change that is not acknowledged, a
connection that is refused, is "degraded" (190) and never a failure; only a dead sender is one. stop
waits 5 seconds for what has not been acknowledged, and not at all if no peer can be reached.
'crm_mon -A' shows the state of each peer, the age of the oldest change that was not acknowledged,
and the number of differences and conflicts.

It pauses by itself while a package manager works, and as long as the packages of the product differ
between the nodes.

So that nothing of this ever moves the mail, give it the meta-attribute critical=false (Pacemaker
2.1 and later). For Pacemaker 2.0 leave it out of the group and colocate it with the group by a
finite score, as the examples show.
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
)
