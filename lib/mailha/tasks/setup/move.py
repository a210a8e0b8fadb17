# SPDX-License-Identifier: GPL-2.0-or-later
"""Migrate the site into the cluster, as one transaction.

The data of the single server (the "original node") are copied to the mail disk. Then comes the
rehearsal: with clients locked out, each node runs the site from the copy, and the results are
compared. The commit finally makes the copy the valid data.

The migration runs as mailha-move.service on the original node, so a lost connection does not end
it. Until the commit, the original data are authoritative: however the unit ends, even by a power
cut, systemd runs the rollback, which starts the single server again. After the commit, systemd
keeps restarting the unit until the cluster is running the site.
"""

from __future__ import annotations

import contextlib
import shlex
import time
from typing import Iterator

from mailha.common import errors
from mailha.console import journal
from mailha.node.machine import Machine
from mailha.pair.node import CommandFailed, Node, NodeUnreachable
from mailha.pair.paths import DIRECTORY
from mailha.pair.waiting import wait_until
from mailha.products import programs
from mailha.services import contents
from mailha.services.contents import PARTS
from mailha.site.model.model import Pair
from mailha.steps import (
    cluster,
    config_sync,
    configuration,
    drbd,
    local_mail,
    queue_mounts,
    runner,
    units,
    watch_timer,
)
from mailha.steps.interruptions import Uninterrupted
from mailha.steps.runner import Reporter
from mailha.steps.state import BEGUN, COMMITTED, MOVED, PLAN, STOPPED
from mailha.steps.step import Step
from mailha.tasks.setup.migration_plan import MigrationPlan
from mailha.tasks.setup.steps import (
    accepted_mail,
    baseline,
    continuity,
    data,
    incoming,
    kept,
    ports,
    program_settings,
    rehearsal,
    routed,
    transfer,
)

UNIT = "mailha-move.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
LOG = f"{DIRECTORY}/move.log"

CAUSE = f"{DIRECTORY}/cause"
"""The file that records why the last migration failed."""

UNIT_TEXT = f"""\
# Made by 'mailha setup', and removed when the move has ended.
[Unit]
Description=Move of the mail site into the cluster
Documentation=man:mailha(8)
ConditionPathExists={PLAN}
Wants=network-online.target
After=network-online.target pacemaker.service
StartLimitIntervalSec=0

[Service]
ExecStart=/usr/sbin/mailha setup --move{{options}}
# However it has ended: before the commit this starts the single server again.
ExecStopPost=/usr/sbin/mailha setup --put-back{{options}}
Restart=on-failure
RestartSec=15
TimeoutStopSec={2 * units.STOP_TIMEOUT:.0f}
StandardOutput=append:{LOG}
StandardError=append:{LOG}

[Install]
WantedBy=multi-user.target
"""

CANCEL = """unit=$1 plan=$2 committed=$3
[ -e "$plan" ] || exit 0
[ -e "$committed" ] || systemctl stop "$unit"
[ ! -e "$plan" ] || systemctl start --no-block "$unit"
"""
"""Stops the unit. After a last-moment commit it must restart, even if the connection drops."""

STANDBY_TIMEOUT = 120.0
"""How long the rollback waits for an unresponsive standby, in seconds."""

POLL_INTERVAL = 0.5


def steps(pair: Pair, plan: MigrationPlan) -> list[Step]:
    """Return the steps of the migration."""
    copy = transfer.CopyState()
    results = baseline.RehearsalResults(queues=rehearsal.queues(pair.site))
    return [
        *_steps_while_serving(pair, plan, copy, results),
        *_steps_until_commit(pair, plan, copy, results),
        *_steps_after_commit(pair, plan),
        continuity.VerifyUnits(pair, results.running),
    ]


def _steps_while_serving(
    pair: Pair, plan: MigrationPlan, copy: transfer.CopyState, results: baseline.RehearsalResults
) -> Iterator[Step]:
    yield transfer.FirstCopy(pair, copy)
    if pair.site.mirror:
        yield drbd.WaitForMirror(pair.active, pair)
    if pair.site.address_command:
        yield routed.TryAddressCommand(pair, pair.site.address_command)
    yield baseline.Baseline(pair, results, plan.own, plan.network)
    for node in pair.nodes:
        yield incoming.PrepareLockout(node, pair, results)
    yield ports.CompareFirewalls(pair, may_close=plan.close_ports)
    # The first copy of the configuration is slow, so it runs while clients are still served.
    yield configuration.CopyConfiguration(pair.standby, pair)
    if programs.POSTFIX in programs.rows_for_site(pair.site.contents):
        yield queue_mounts.CopyQueueMounts(pair)
    yield program_settings.Configure(pair.active, pair)


def _steps_until_commit(
    pair: Pair, plan: MigrationPlan, copy: transfer.CopyState, results: baseline.RehearsalResults
) -> Iterator[Step]:
    yield transfer.StopSingleServer(pair.active, pair)
    if plan.keeps_addresses:
        yield kept.ReleaseAddresses(pair.active, pair)
    yield transfer.LastCopy(pair, copy, results.queues)
    yield transfer.DistributeContents(pair.active, pair)
    yield configuration.CopyConfiguration(pair.standby, pair)
    yield units.StartOnBoth(pair.standby, pair)
    for node in pair.nodes:
        yield rehearsal.Rehearse(node, pair, results, copy)
    yield accepted_mail.SaveAcceptedMail(pair)
    yield transfer.DiscardRehearsal(pair, copy)
    yield transfer.Commit(pair, plan.mark)


def _steps_after_commit(pair: Pair, plan: MigrationPlan) -> Iterator[Step]:
    listed = pair.site.contents
    # Until the site has started, no step needs the standby. Its failure cannot keep the mail down.
    yield transfer.SetAside(pair)
    yield cluster.LoadSite(pair)
    yield cluster.WaitForSite(pair)
    if plan.keeps_addresses:
        yield kept.RemoveKeepUnit(pair.active)
    if pair.site.address_command:
        yield routed.WaitForAddress(pair, pair.site.address_command)
    yield program_settings.KeepReplaced(pair.active)
    for node in pair.nodes:
        yield local_mail.RelayLocalMail(node, pair, programs.rows_for_site(listed))
    products = set(listed.guarded.values()) - {listed.resource(part) for part in PARTS}
    yield cluster.GuardProducts(pair.standby, sorted(products))
    yield config_sync.PushConfiguration(pair)
    yield from watch_timer.timer_steps(pair)


# Called by `mailha setup`, on either node


def begin(original: Node, plan: MigrationPlan, *, debug: bool) -> None:
    """Start the unit on the original node. Raises errors.Failed."""
    with Uninterrupted():
        original.remove(LOG, CAUSE, BEGUN, STOPPED, COMMITTED)
        original.write(UNIT_FILE, UNIT_TEXT.format(options=" --debug" if debug else ""))
        units.reload(original)
        original.run(["systemctl", "enable", "--quiet", UNIT])
        original.run(["sync"])
        # Write the plan last: a later run that finds the plan assumes that the unit exists.
        original.write(PLAN, plan.to_json(), 0o600)
        original.run(["systemctl", "start", UNIT])


def is_in_progress(node: Node) -> bool:
    """Return True if the site of a node is being migrated. Raises errors.Failed."""
    return node.exists(PLAN)


def follow(original: Node, show: Reporter) -> None:
    """Show the output of the unit until it ends.

    Raises errors.Failed if the migration has failed or is not finished yet.
    """
    log = _Log(original, show)
    try:
        _resume(original)
        state = log.follow()
    except NodeUnreachable as error:
        raise NodeUnreachable(
            error.reason,
            remedy=f"{original.name} finishes the migration or rolls it back automatically; "
            "'mailha setup' shows the result",
        ) from None
    if state == "ended" and original.exists(COMMITTED):
        return
    cause = (original.read(CAUSE) or "").strip() or "the migration was interrupted"
    if state == "ended":
        raise errors.Failed(f"{cause}. The single server is running on {original.name} as before")
    raise errors.Failed(
        cause, remedy=f"{original.name} keeps trying; 'mailha setup' shows the progress"
    )


def _resume(original: Node) -> None:
    """Start the unit, unless the migration has ended."""
    try:
        if original.exists(PLAN):
            original.run(["systemctl", "start", "--no-block", UNIT])
    except CommandFailed:
        if original.exists(PLAN):  # otherwise the unit has just removed itself
            raise


def cancel(original: Node) -> str:
    """Roll back an uncommitted migration, and describe the result. Raises errors.Failed."""
    original.script(CANCEL, UNIT, PLAN, COMMITTED, timeout=3 * units.STOP_TIMEOUT)
    if original.exists(PLAN):
        return f"The migration continues on {original.name}; 'mailha setup' shows the progress."
    if original.exists(COMMITTED):
        return "The site is in the cluster."
    return f"The single server is running on {original.name} as before."


class _Log:
    """The output of the unit."""

    def __init__(self, original: Node, show: Reporter) -> None:
        self._original = original
        self._show = show
        self._lines_shown = 0

    def follow(self) -> str:
        """Show new lines until the unit has ended or is waiting to restart. Return its state."""
        has_run = False
        while True:
            state = self._state()  # before the log is read, so that no last line is missed
            lines = (self._original.read(LOG) or "").rstrip().splitlines()
            for line in lines[self._lines_shown :]:
                self._show(line)
            self._lines_shown = len(lines)
            if state == "ended" or has_run and state.startswith(("auto-restart", "failed")):
                return state
            has_run = has_run or not state.startswith(("auto-restart", "dead"))
            time.sleep(POLL_INTERVAL)

    def _state(self) -> str:
        """Return the unit's SubState, or "ended" if it will not run again."""
        state = self._original.run(["systemctl", "show", "--property=SubState", "--value", UNIT])
        is_idle = state in ("dead", "failed") or state.startswith("auto-restart")
        return "ended" if is_idle and not self._original.exists(PLAN) else state


# The unit, on the original node


def run(machine: Machine, say: Reporter) -> bool:
    """Migrate the site, or finish a committed migration. Return True on success."""
    plan = MigrationPlan.read(machine)
    pair = plan.pair(machine)
    try:
        if not machine.files.exists(COMMITTED):
            if machine.files.exists(BEGUN):
                raise errors.Failed(f"{pair.active.name} restarted during the migration")
            pair.active.write(BEGUN, "")
            # End any rehearsal that is left on the standby, which an earlier rollback might not
            # have reached.
            rehearsal.end(pair.standby, pair.site)
            _search_copy(pair, say)
        runner.run(steps(pair, plan), say)
    except errors.MailhaError as error:
        journal.log(str(error), "ERROR")
        pair.active.write(CAUSE, f"{error}\n", 0o600)
        if isinstance(error, rehearsal.LockoutBreached):
            _protect_copy(pair)
        return False
    _remove_unit(pair.active)
    return True


def _protect_copy(pair: Pair) -> None:
    """Protect the copy, because it holds a message that a client delivered during the rehearsal.

    The copy gets a different setup id, so that the next run asks before it erases the disk.
    """
    for node in pair.nodes:
        if node.exists(contents.REHEARSAL):
            for volume in pair.site.volumes:
                node.write(f"{volume.place}/{MOVED}", "rehearsal\n")
            accepted_mail.forget(pair.active)


def _search_copy(pair: Pair, say: Reporter) -> None:
    """Save what an unfinished rehearsal has accepted, if there was one. Raises errors.Failed."""
    if pair.active.exists(accepted_mail.RECORD):
        try:
            runner.run([accepted_mail.SaveAcceptedMail(pair)], say)
        finally:
            data.unmount(pair.site, pair.active)


def roll_back(machine: Machine, say: Reporter) -> None:
    """Roll back: start the single server again, unless the migration is committed.

    This needs neither the cluster nor the standby. Raises errors.Failed.
    """
    if not machine.files.exists(PLAN) or machine.files.exists(COMMITTED):
        return
    site, active, standby = pair = MigrationPlan.read(machine).pair(machine)
    say(f"{active.name}: go back to the single server")
    rehearsal.end(active, site)
    if machine.files.exists(STOPPED):
        # Stop the services that are still running, because they may have read the configuration
        # that is now being restored.
        units.stop(active, site.contents.guarded)
        program_settings.restore(active)
        kept.restore(active, lambda: rehearsal.end(standby, site), say)
        units.remove_guards(active, site.contents.guarded)
        for name in units.start(active, active.run(["cat", STOPPED]).split()):
            say(f"  warning: {name} failed to start; see 'journalctl -u {shlex.quote(name)}'")
    active.remove(contents.FILE, STOPPED)
    active.run(["sync"])
    if warning := routed.roll_back(pair):
        say(f"  warning: {warning}")
    data.unmount(site, active)

    def is_standby_stopped() -> bool:
        with contextlib.suppress(NodeUnreachable):
            rehearsal.end(standby, site)
            return True
        return False

    try:
        active.call(ports.remove)
        if wait_until(STANDBY_TIMEOUT, is_standby_stopped):
            _search_copy(pair, say)
            standby.call(ports.remove)
        else:
            say(
                f"  warning: {standby.name} is not responding; if it is still running the "
                "rehearsal, restart it"
            )
    finally:
        if machine.files.exists(accepted_mail.RECORD):
            say(
                f"  warning: it is unknown whether the rehearsal has accepted a message; keep "
                f"{site.volumes[0].device} until the next 'mailha setup' has searched it"
            )
        _remove_unit(active)


def _remove_unit(node: Node) -> None:
    """Remove the unit and its state files. The log stays."""
    node.remove(PLAN, BEGUN, STOPPED)
    node.run(["sync", DIRECTORY])
    node.run(["systemctl", "disable", "--quiet", "--no-reload", UNIT])
    node.remove(UNIT_FILE)
    # After "disable", systemd 257 reports every unit as outdated, so no guard would count.
    units.reload(node)
