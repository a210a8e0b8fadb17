# SPDX-License-Identifier: GPL-2.0-or-later
"""Start the site of a restored machine, and find the services that do not stay up."""

from __future__ import annotations

import itertools
import re
from typing import Collection, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import Node, NodeUnreachable, local
from mailha.pair.waiting import wait_until
from mailha.products.dumps import kind_of
from mailha.products.postfix.agent import INSTANCE, PLAIN
from mailha.services.contents import JOBS, MTA, SERVICES, Contents
from mailha.site.addresses import lost_addresses
from mailha.site.docker import engine
from mailha.site.inventory.units import ports_of
from mailha.steps import units
from mailha.tasks.restore.extracted import ExtractedBackup

LISTEN_TIMEOUT = 120.0

STEADY_TIME = 3.0
ROUNDS = 4
"""A service is dead unless it runs for these seconds without a restart, in one of these rounds."""

_STATE = "ActiveState ControlGroup InvocationID ConditionResult ConditionTimestamp".split()


def _start_order(site: Contents) -> dict[str, list[str]]:
    """Return the units that start together. The MTA follows what it needs; the jobs are last."""
    stages: dict[str, list[str]] = {"databases": list(site.both), SERVICES: [], MTA: [], JOBS: []}
    for unit in site.units:
        if unit.part == JOBS:
            stages[JOBS].append(unit.name)
        elif unit.part == MTA or unit.name.startswith("postfix"):
            stages[MTA].append(unit.name)
            if unit.name == INSTANCE:
                stages[MTA].append(PLAIN)
        elif kind_of(unit.name.removesuffix(".service")):
            stages["databases"].append(unit.name)
        else:
            stages[SERVICES].append(unit.name)
    return stages


def _stages(backup: ExtractedBackup, without: Collection[str]) -> list[list[str]]:
    stages = _start_order(backup.site)
    stages[JOBS] += backup.facts.new_units
    wanted = []
    for part, stage in stages.items():
        remaining = [name for name in stage if name not in without]
        if remaining and part not in without:
            wanted.append(remaining)
    return wanted


def names(backup: ExtractedBackup, without: Collection[str] = ()) -> list[str]:
    """Return the units that the site starts.

    without: MTA, JOBS or units, to leave them out. The units that setup has not seen count as jobs.
    """
    return list(itertools.chain(*_stages(backup, without)))


def start(
    node: Node,
    backup: ExtractedBackup,
    without: Collection[str] = (),
    patience: float = units.STOP_TIMEOUT,
) -> list[str]:
    """Start the units of names(), and return those that failed. patience: for each stage."""
    failed = []
    for stage in _stages(backup, without):
        units.reset_failed(node, stage)
        try:
            failed += units.start(node, stage, patience)
        except NodeUnreachable:  # a unit that hangs must not hold up the others
            states = units.properties(node, stage, "ActiveState")
            failed += [name for name in states if states[name]["ActiveState"] == "activating"]
    states = units.properties(node, failed, *_STATE)
    return [name for name in failed if not _is_skipped(states.get(name, {}))]


def _daemons(backup: ExtractedBackup, without: Collection[str]) -> dict[str, Sequence[str]]:
    """Return the sockets of each unit that must be active. postfix.service stands for postfix@-."""
    sockets = {unit.name: unit.listens for unit in backup.site.units if unit.daemon or unit.listens}
    sockets.update(backup.facts.daemons)
    wanted = set(names(backup, without))
    daemons = {}
    for name, listens in sockets.items():
        plain_name = re.sub(r"@.*\.", ".", name)
        if name in wanted or plain_name in wanted:
            daemons[name] = listens
    return daemons


def wait_for_ports(
    machine: Machine, backup: ExtractedBackup, without: Collection[str] = ()
) -> dict[int, str]:
    """Wait for the mail ports of the units that run. Return each closed one, with its unit."""
    node = local(machine)
    unreachable = lost_addresses.unreachable(machine)
    expected = {}
    for name, sockets in _daemons(backup, without).items():
        public = [socket for socket in sockets if not socket.startswith(("127.", "[::1]"))]
        if name not in backup.ignored:
            expected.update(dict.fromkeys(ports_of(public) & engine.MAIL_PORTS, name))

    def closed() -> dict[int, str]:
        listeners = machine.sockets.listeners()
        listening = {listener.port for listener in listeners if listener.address not in unreachable}
        return {port: expected[port] for port in sorted(expected.keys() - listening)}

    wait_until(LISTEN_TIMEOUT, lambda: not units.running(node, set(closed().values())))
    return closed()


def require_ports(machine: Machine, backup: ExtractedBackup, without: Collection[str] = ()) -> None:
    """Raise errors.Failed unless the mail ports open."""
    closed_ports = wait_for_ports(machine, backup, without)
    if not closed_ports:
        return
    port = min(closed_ports)
    remedy = f"fix what 'journalctl -u {closed_ports[port]}' shows on {local(machine).name}"
    if lost_addresses.unreachable(machine):
        remedy = f"fix 'nft -f {lost_addresses.NAT_FILE}', or {remedy}"
    raise errors.Failed(f"nothing listens on port {port}", remedy=remedy)


def require_running(
    machine: Machine, backup: ExtractedBackup, without: Collection[str] = ()
) -> list[str]:
    """Raise errors.Failed for a dead unit. Return a warning for each one that --ignore names."""
    dead = _dead(machine, backup, without)
    fatal = [name for name in dead if name not in backup.ignored]
    if fatal:
        verb = "are" if len(fatal) > 1 else "is"
        raise errors.Failed(
            f"{errors.join_names(fatal)} {verb} not running",
            remedy=f"fix what 'journalctl -u {fatal[0]}' shows on {local(machine).name}, or do "
            f"without that unit with --ignore {fatal[0]}",
        )
    return [f"warning: {name} is not running; see its journal" for name in dead]


def _dead(machine: Machine, backup: ExtractedBackup, without: Collection[str]) -> list[str]:
    node = local(machine)
    daemons = [name for name in _daemons(backup, without) if name.endswith(".service")]

    def is_up(name: str, before: dict[str, str], now: dict[str, str]) -> bool:
        if now["InvocationID"] != before["InvocationID"]:
            return False
        is_turned_off = _is_skipped(now) and name not in backup.facts.daemons
        if name not in daemons or is_turned_off:
            return now["ActiveState"] not in ("failed", "activating")
        # systemd calls an init script active whose daemon has died.
        return now["ActiveState"] == "active" and machine.cgroups.populated(now["ControlGroup"])

    dead = sorted({*names(backup, without), *daemons})
    for _ in range(ROUNDS):
        if not dead:
            break
        states_before = units.properties(node, dead, *_STATE)
        machine.clock.sleep(STEADY_TIME)
        states = units.properties(node, dead, *_STATE)
        dead = [name for name in states if not is_up(name, states_before[name], states[name])]
    return dead


def _is_skipped(state: dict[str, str]) -> bool:
    """Return True for a unit that its own condition turns off."""
    return state.get("ConditionResult") == "no" and bool(state.get("ConditionTimestamp"))
