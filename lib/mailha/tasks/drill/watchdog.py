# SPDX-License-Identifier: GPL-2.0-or-later
"""The watchdog drill: sbd is suspended on the active node, so the watchdog resets that node.

Corosync keeps running until the reset, so a watchdog that fails to fire does no harm: the node is
never lost, and the other node does not take over.

So that only the watchdog can fence the node, the earlier fencing levels are deregistered from this
node's fencer; the CIB is not changed. On each node a transient systemd unit undoes the change when
it ends, even if the drill is killed: it registers the levels again, or resumes sbd.
"""

from __future__ import annotations

import contextlib
import shlex
from typing import Iterator

from mailha.check import sbd
from mailha.check.watchdog import is_diskless, relies_on_sbd, sbd_devices
from mailha.cluster import pacemaker, watchdog
from mailha.cluster.cib import Cib
from mailha.cluster.devices import FENCER, configured_devices, levels
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair import access
from mailha.pair.node import CommandFailed, Node, local
from mailha.steps import units

UNIT = "mailha-drill.service"

RESET_TIMEOUT = 120
"""The node must be lost within this many seconds. Vendors use watchdog timeouts of up to 60 s."""

QUERY_TIMEOUT = 5.0


def is_only_fencing(cib: Cib, node: str) -> bool:
    """Return True if a node has a watchdog and no fencing device, not even an sbd device."""
    return relies_on_sbd(cib, node) and not sbd_devices(cib) and not _other_devices(cib, node)


def earlier_levels(cib: Cib, node: str) -> dict[int, list[str]]:
    """Return the devices in the levels before the watchdog, by index. Raises errors.Failed."""
    if not relies_on_sbd(cib, node):
        raise errors.Failed(
            f"{node} is not fenced by a watchdog", remedy="run the drill without --watchdog"
        )
    watchdog_devices = {watchdog.LEVEL} if is_diskless(cib) else set(sbd_devices(cib))
    member = next(member for member in cib.members() if member.name == node)
    if not _other_devices(cib, node) and not levels(cib, member):
        return {}
    by_index: dict[int, list[str]] = {}
    for level in cib.section("fencing-topology"):
        if level.get("target") == node:
            by_index.setdefault(int(level.get("index", "0")), []).extend(
                level.get("devices", "").split(",")
            )
    watchdog_index = min(
        (index for index, names in by_index.items() if watchdog_devices.issuperset(names)),
        default=None,
    )
    if watchdog_index is None:
        raise errors.Failed(
            f"the fencing topology has no level for {node} with only the watchdog",
            remedy="add that level after the other devices",
        )
    return {index: names for index, names in by_index.items() if index < watchdog_index}


def _other_devices(cib: Cib, node: str) -> frozenset[str]:
    member = next(member for member in cib.members() if member.name == node)
    return configured_devices(cib, member).difference(sbd_devices(cib))


@contextlib.contextmanager
def resetting(machine: Machine, cib: Cib, node: str) -> Iterator[None]:
    """Let the watchdog reset a node. Within the `with` block, only the watchdog can fence it.

    Raises errors.Failed if a step fails or the node is not reset.
    """
    here, skipped_levels = local(machine), earlier_levels(cib, node)
    try:
        with access.other_node(machine, node) as peer:
            if skipped_levels:
                _deregister_levels(here, node, skipped_levels)
            _suspend_sbd(peer)
        _wait_for_loss(machine, node)
        yield
    finally:
        if skipped_levels:
            here.attempt(["systemctl", "stop", UNIT])  # fails if the unit has already ended


def _deregister_levels(here: Node, target: str, skipped_levels: dict[int, list[str]]) -> None:
    """Remove fencing levels from this node's fencer until UNIT ends."""
    deregister, register = [], []
    for index, names in skipped_levels.items():
        devices = [f"--device={name}" for name in names]
        deregister.append([FENCER, "--deregister-level", target, "--index", str(index)])
        register.append([FENCER, "--register-level", target, "--index", str(index), *devices])
    # Deregister first: registering a level that still exists would add its devices twice.
    _run_later(here, RESET_TIMEOUT + 60, deregister + register)
    for command in deregister:
        here.run(command)


def _suspend_sbd(node: Node) -> None:
    """Keep sbd from feeding the watchdog until UNIT ends."""
    if not units.is_active(node, sbd.UNIT):
        raise CommandFailed(f"on {node.name}: sbd is not running")
    _run_later(node, RESET_TIMEOUT, [["systemctl", "kill", "--signal=SIGCONT", sbd.UNIT]])
    node.run(["systemctl", "kill", "--signal=SIGSTOP", sbd.UNIT])


def _run_later(node: Node, seconds: int, commands: list[list[str]]) -> None:
    """Start UNIT, which runs the commands after some seconds, or when it is stopped."""
    options = ["--quiet", "--collect", f"--unit={UNIT}"]
    for command in commands:
        options.append(f"--property=ExecStopPost=-{shlex.join(command)}")
    node.run(["systemd-run", *options, "sleep", str(seconds)])


def _wait_for_loss(machine: Machine, node: str) -> None:
    # When sbd is resumed, it may reset the node itself. That would prove nothing about the
    # watchdog, so stop waiting shortly before then.
    deadline = machine.clock.monotonic() + RESET_TIMEOUT - 2 * QUERY_TIMEOUT
    while machine.clock.monotonic() < deadline:
        with contextlib.suppress(errors.Failed):
            if node not in pacemaker.status(machine, QUERY_TIMEOUT).online:
                return
        machine.clock.sleep(1.0)
    raise errors.Failed(
        f"the watchdog has not reset {node}, so it does not protect the mail service. sbd is now "
        "resuming on that node, and may reboot it",
        remedy=f"test SBD_WATCHDOG_DEV on {node} while it is the standby; disable the watchdog "
        "until it works",
    )
