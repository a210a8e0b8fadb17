# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide whether fencing allows this node to start a service that only one node may run.

The start is allowed if Pacemaker powers off a lost node before it starts anything here. Otherwise
only the node that the administrator has named (manual_node) may start the service, so there is no
automatic failover.

:mod:`mailha.cluster.devices` finds which device fences which node. This module checks whether
fencing is enabled (``stonith-enabled``), and whether a setting lets a resource start without it
(``requires``, ``startup-fencing``).

A start is refused if another node may still be running, or could never be fenced. Any other problem
only causes a warning, which the monitor of the fencing-guard resource also reports. Refusing the
start for such a problem would be worse: nobody would notice until a failover fails, possibly in the
middle of the night.
"""

from __future__ import annotations

import os
import shlex
from typing import Callable, Mapping, NamedTuple

from mailha.cluster import devices, pacemaker, quorum
from mailha.cluster.cib import (Cib, boolean, find, name_in_force, property_command,
                                property_values, read)
from mailha.cluster.devices import has_watchdog, powers_off, ways_to_fence, why_not_fenced
from mailha.cluster.mail_pair import is_mail_pair
from mailha.common import errors
from mailha.node.files import pack, unpack
from mailha.node.machine import Machine

COROSYNC = "/etc/corosync/corosync.conf"

RECORD = "/run/mailha/fencing-verdict"
"""The file with the result of the last check. A start uses it if Pacemaker does not answer."""

PAUSE = 1.0
"""Pause between checks of whether a lost node has been fenced, in seconds."""

_ENABLED = "stonith-enabled"

_CREATE_COMMANDS = ("'crm configure primitive NAME stonith:AGENT ...' or "
                    "'pcs stonith create NAME AGENT ...'")


class FencingVerdict(NamedTuple):
    """The result of the fencing check. manual_node is not considered.

    nodes: the names of all cluster nodes.
    reason: why this node must not start the service; empty if it may.
    remedy: how to fix the problem given in `reason`.
    warning: a fencing problem that does not prevent the start.
    may_pass: True if the problem may go away by itself, because Pacemaker may be about to fence the
        node that the reason names.
    """

    nodes: list[str]
    reason: str = ""
    remedy: str = ""
    warning: errors.Degraded | None = None
    may_pass: bool = False


def require_start_allowed(machine: Machine, *, node: str, manual_node: str, resource: str,
                          timeout: float, warn: Callable[[str], None]) -> Cib | None:
    """Check and record whether this node may start.

    node: this node's name in the cluster (OCF_RESKEY_CRM_meta_on_node).
    manual_node: the value of that parameter; empty if it is not set.
    resource: the resource to start.
    timeout: the timeout for each query of the CIB or the fencer, in seconds.
    warn: receives a fencing problem that does not prevent the start.

    Returns the configuration that it has checked, or None if it has used the recorded result.

    Raises errors.NotAllowedHere if the node is not allowed to start the resource.
    Raises errors.Failed if Pacemaker does not answer and no result has been recorded since boot.
    """
    configuration: Cib | None
    try:
        configuration = read(machine, timeout)
        deadline = machine.clock.monotonic() + timeout
        result = check_fencing(machine, configuration, node, resource, timeout)
        while result.may_pass and machine.clock.monotonic() + PAUSE < deadline:
            machine.clock.sleep(PAUSE)
            result = check_fencing(machine, configuration, node, resource, timeout)
    except errors.Failed as error:
        recorded = _read_saved_result(machine)
        if recorded is None:
            raise errors.Failed(
                f"cannot check whether STONITH protects this cluster: {error.reason}, and no "
                "result was recorded since this node booted", remedy=error.remedy) from None
        configuration, result = None, recorded
    else:
        _save_result(machine, result)
    require_allowed(result, node=node, manual_node=manual_node)
    if result.warning is not None:
        warn(str(result.warning))
    return configuration


def require_allowed(result: FencingVerdict, *, node: str, manual_node: str) -> None:
    """Raise errors.NotAllowedHere unless the result, or manual_node, allows the node to start.

    Node names are case-insensitive, as in Pacemaker.
    """
    if not result.reason:
        return
    if not manual_node:
        raise errors.NotAllowedHere(
            result.reason,
            remedy=f"{result.remedy}; alternatively, for manual failover only, set manual_node to "
                   "the one node that may run the resource")
    if manual_node.lower() not in [name.lower() for name in result.nodes]:
        raise errors.NotAllowedHere(
            f"manual_node is '{manual_node}', which is not a node of this cluster "
            f"({', '.join(result.nodes)})", remedy="set manual_node to the name of one of them")
    if manual_node.lower() != node.lower():
        raise errors.NotAllowedHere(
            f"failover is manual, and only '{manual_node}' may run this (manual_node), not "
            f"'{node}', because {result.reason}",
            remedy=f"for a failover, make sure that '{manual_node}' is off, then set "
                   f"manual_node to '{node}' with 'crm resource param RESOURCE set manual_node "
                   f"{shlex.quote(node)}' or 'pcs resource update RESOURCE "
                   f"manual_node={shlex.quote(node)}'")


def check_fencing(machine: Machine, cib: Cib, node: str, resource: str, timeout: float,
                  failed: Mapping[str, str] = {}) -> FencingVerdict:
    """Check whether fencing allows this node to start the resource, and collect any problems.

    failed: the fencing devices that are not running, each with the reason for its failure. The
        start action passes none, because Pacemaker tries failed devices anyway.

    Raises errors.Failed if Pacemaker does not answer.
    """
    names = [member.name for member in cib.nodes()]
    reason, remedy = fencing_disabled(cib)
    if reason:
        return FencingVerdict(names, reason, remedy)
    warnings: list[errors.Degraded] = []
    peers = [peer for peer in cib.members() if peer.name.lower() != node.lower()]
    loophole = _find_fencing_loophole(cib, resource)
    if loophole is not None:
        node_states = pacemaker.node_states(machine, timeout)
        for peer in peers:
            if peer.name.lower() not in node_states:
                confirm = "mailha takeover" if is_mail_pair(cib) \
                    else f"stonith_admin --confirm {shlex.quote(peer.name)}"
                return FencingVerdict(
                    names, f"node '{peer.name}' is lost and not fenced, and {loophole.reason}",
                    f"make sure that '{peer.name}' is off and confirm it with '{confirm}'; "
                    f"{loophole.remedy}", may_pass=True)
        warnings.append(loophole)
    for peer in peers:
        usable = devices.usable_devices(machine, cib, peer, timeout)
        ways = ways_to_fence(cib, peer, usable.difference(failed))
        ineffective = [way for way in ways if not powers_off(way)]
        if len(ineffective) < len(ways):
            warnings += [errors.Degraded(
                f"node '{peer.name}' can count as fenced while still running: device "
                f"'{way[0].name}' ({way[0].agent}) {way[0].why_unproven}",
                remedy="delete the device, or put it in the same fencing level as a real device")
                for way in ineffective]
        elif has_watchdog(cib, peer.name):
            warnings += _watchdog_only_warnings(machine, cib)
        else:
            reason = (f"node '{peer.name}' cannot be fenced: "
                      f"{why_not_fenced(cib, peer, usable, failed)}")
            remedy = "repair that device" if usable.intersection(failed) else \
                f"give every node a fencing device that another node may use: {_CREATE_COMMANDS}"
            # Pacemaker starts nothing until a lost node is OFF. If the peer has no device, OFF
            # means that the administrator has confirmed it, so a warning is enough. If it has an
            # ineffective device, OFF proves nothing, so the start is refused.
            if ineffective or pacemaker.node_states(machine, timeout).get(
                    peer.name.lower()) != pacemaker.OFF:
                return FencingVerdict(names, reason, remedy)
            warnings.append(errors.Degraded(reason, remedy=remedy))
    warnings += devices.unknown_node_warnings(cib)
    warnings += _takeover_warnings(cib, node, failed) if peers else []
    warnings += devices.unknown_target_warnings(cib)
    return FencingVerdict(names, warning=warnings[0] if warnings else None)


def fencing_disabled(cib: Cib) -> tuple[str, str]:
    """Return why fencing is disabled, and the remedy; both are empty if it is enabled."""
    values = property_values(cib, _ENABLED)
    for value in sorted(value for value in values if value is not None):
        name = fencing_option(cib)
        if value not in property_values(cib, name):
            name = _ENABLED
        command = property_command(cib, name, "true")
        # Pacemaker's daemons disagree on the meaning of an invalid boolean, so it is rejected.
        if boolean(value) is None:
            return (f"the cluster property {name} is '{value}', which is neither true nor false",
                    f"set it with '{command}'")
        if boolean(value) is False:
            state = ("STONITH may be off, depending on a rule or a second property set"
                     if len(values) > 1 else "STONITH is off")
            return f"{state} (cluster property {name}={value})", f"enable it with '{command}'"
    return "", ""


def fencing_option(cib: Cib) -> str:
    """Return the name of the property that must be set to true to enable fencing."""
    name = name_in_force(cib, _ENABLED)
    # If the version of Pacemaker is unknown, the old name can be off although the new one is on.
    is_off = any(value is not None and not boolean(value) for value in property_values(cib, name))
    return name if is_off else _ENABLED


def _find_fencing_loophole(cib: Cib, resource: str) -> errors.Degraded | None:
    """Return a finding if a setting lets the resource start before a lost node is fenced."""
    for value in property_values(cib, "startup-fencing"):
        if value is not None and boolean(value) is not True:
            return errors.Degraded(
                f"startup-fencing={value} lets Pacemaker assume that a node it never saw is off",
                remedy=f"enable it with '{property_command(cib, 'startup-fencing', 'true')}'")
    primitive = find(cib, resource)
    for value in primitive.meta("requires") if primitive else ():
        if devices.skips_fencing(value):
            return errors.Degraded(
                f"requires={value} lets Pacemaker start '{resource}' before a lost node is fenced",
                remedy="remove the meta-attribute from the resource, its template, its group and "
                       "the resource defaults")
    return None


def _takeover_warnings(cib: Cib, node: str, failed: Mapping[str, str]) -> list[errors.Degraded]:
    """Return a finding if the other nodes cannot fence this node, and so can never take over."""
    this_node = next((member for member in cib.members() if member.name.lower() == node.lower()),
                     None)
    if this_node is None or has_watchdog(cib, node):
        return []
    usable = devices.configured_devices(cib, this_node)
    if any(map(powers_off, ways_to_fence(cib, this_node, usable.difference(failed)))):
        return []
    return [errors.Degraded(
        f"no other node can take over from '{this_node.name}', which cannot be fenced: "
        f"{why_not_fenced(cib, this_node, usable, failed)}",
        remedy="check 'crm_mon' and the journal of the fence agent")]


def _watchdog_only_warnings(machine: Machine, cib: Cib) -> list[errors.Degraded]:
    """Return a warning if two nodes have only their watchdogs for fencing, and no witness.

    Without a quorum device, SBD also resets the surviving node (sbd-cluster.c: "requires both nodes
    present"), unless the survivor is the tie breaker.
    """
    if len(cib.members()) != 2:
        return []
    try:
        quorum_settings = quorum.parse_partial(os.fsdecode(machine.files.read(COROSYNC)))
    except FileNotFoundError:
        return []       # a remote node has no Corosync
    except (OSError, errors.MailhaError) as error:
        return [errors.Degraded(f"it is unknown whether a node can take over: {error}",
                                remedy=f"repair {COROSYNC}")]
    if quorum_settings.device_votes:
        return []
    tie_breakers = quorum_settings.tie_breakers({node.name: node.identifier
                                                 for node in cib.members()})
    return [errors.Degraded(
        f"no node can take over from '{tie_breakers[0]}' (auto_tie_breaker): the other node "
        "resets itself when that node is lost" if tie_breakers else
        "no node can ever take over: with only watchdogs for fencing, both nodes reset themselves",
        remedy="add a quorum device (corosync-qdevice), or a fencing device for each node")]


# The last result since boot, for a start that cannot read the CIB

def _save_result(machine: Machine, result: FencingVerdict) -> None:
    """Save the result, in case a later start cannot read the CIB. It is kept until the next boot.

    A write error is ignored, because it is no reason to refuse a start that the CIB allows.
    """
    lines = ["nodes " + " ".join(result.nodes)]
    if result.reason:
        # A node name in a CIB could contain a line break.
        lines += [f"reason {errors.one_line(result.reason)}",
                  f"remedy {errors.one_line(result.remedy)}"]
    try:
        machine.files.make_directory("/run/mailha", 0o755)
        machine.files.write_atomic(RECORD, pack(lines))
    except errors.MailhaError:
        _remove_saved_result(machine)


def _remove_saved_result(machine: Machine) -> None:
    """Remove the saved result, because it is outdated. Errors are ignored."""
    try:
        machine.files.remove(RECORD)
    except errors.MailhaError:
        pass


def _read_saved_result(machine: Machine) -> FencingVerdict | None:
    """Return the last result since boot; None if there is none or it is incomplete.

    The file needs no timestamp, because /run is empty after a boot.
    """
    try:
        lines = unpack(machine.files.read(RECORD))
    except (OSError, ValueError, errors.MailhaError):
        return None
    fields = dict(line.partition(" ")[::2] for line in lines)
    if not fields.get("nodes"):
        return None
    return FencingVerdict(fields["nodes"].split(), fields.get("reason", ""),
                          fields.get("remedy", ""))
