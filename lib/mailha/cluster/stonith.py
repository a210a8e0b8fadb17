# SPDX-License-Identifier: GPL-2.0-or-later
"""Fencing: may this node start a service that only one node may run?

Yes where Pacemaker switches off a lost node before it starts anything here. Otherwise only by hand:
on the one node that the administrator has named, so that nothing ever fails over by itself.

Which device fences whom stands in :mod:`mailha.cluster.devices`. Here the configuration says
whether there is fencing at all (``stonith-enabled``), and what lets a resource start without it
(``requires``, ``startup-fencing``).

A start is refused where a node may still run, or where nothing would ever fence it. Anything else
that is wrong is a warning, and a finding of the guard's monitor: a refusal would first be seen by
the node that takes over, at night.
"""

from __future__ import annotations

import shlex
from typing import Mapping, NamedTuple

from mailha.cluster import devices, pacemaker, quorum
from mailha.cluster.cib import (Cib, boolean, find, knows_new_names, property_values, read,
                                renamed_property_values)
from mailha.cluster.devices import has_watchdog, obstacle, switches_off, ways_to_fence
from mailha.cluster.mail_pair import is_mail_pair
from mailha.common import errors, text_files
from mailha.node.files import pack, unpack
from mailha.node.machine import Machine

COROSYNC = "/etc/corosync/corosync.conf"

RECORD = "/run/mailha/fencing-verdict"

PAUSE = 1.0
"""Seconds until it is looked again whether a lost node has been fenced."""

_NEW, _OLD = "fencing-enabled", "stonith-enabled"
"""The names of the property that enables fencing, since Pacemaker 3.0.2 and before."""

_ENABLE = "'crm configure property {0}=true' or 'pcs property set {0}=true'"
_CREATE = "'crm configure primitive NAME stonith:AGENT ...' or 'pcs stonith create NAME AGENT ...'"


class FencingVerdict(NamedTuple):
    """What was found about fencing, apart from any manual_node.

    nodes: the names of all nodes of the cluster. reason: why this node may not start, empty if it
    may; remedy: what to do about it. warning: what is wrong with fencing although the node may
    start, with its remedy. may_pass: whether Pacemaker may be about to fence the node in the
    reason.
    """

    nodes: list[str]
    reason: str = ""
    remedy: str = ""
    warning: errors.Degraded | None = None
    may_pass: bool = False


def verdict(machine: Machine, *, node: str, manual_node: str, resource: str, timeout: float
            ) -> errors.Degraded | None:
    """Record whether this node may start, and return the warning about fencing, if there is one.

    node: our name in the cluster (OCF_RESKEY_CRM_meta_on_node). manual_node: the parameter, empty
    if unset. resource: the name of the resource that is to start. timeout: seconds for each of the
    questions to Pacemaker's configuration and to its fencer.

    Raises errors.NotAllowedHere with the finding if it may not, and errors.Failed if Pacemaker does
    not answer and nothing has been recorded since the node booted.
    """
    try:
        configuration = read(machine, timeout)
        deadline = machine.clock.monotonic() + timeout
        found = examine(machine, configuration, node, resource, timeout)
        while found.may_pass and machine.clock.monotonic() + PAUSE < deadline:
            machine.clock.sleep(PAUSE)
            found = examine(machine, configuration, node, resource, timeout)
    except errors.Failed as error:
        recorded = _recorded(machine)
        if recorded is None:
            raise errors.Failed(
                f"whether STONITH protects this cluster is unknown: {error.reason}, and nothing "
                "was recorded since this node booted", remedy=error.remedy) from None
        found = recorded
    else:
        _record(machine, found)
    judge(found, node=node, manual_node=manual_node)
    return found.warning


def judge(found: FencingVerdict, *, node: str, manual_node: str) -> None:
    """Raise errors.NotAllowedHere unless a node may start under a finding.

    Upper and lower case in names mean nothing, as in Pacemaker.
    """
    if not found.reason:
        return
    if not manual_node:
        raise errors.NotAllowedHere(
            found.reason, remedy=f"{found.remedy}, or, for a failover by hand only, name the one "
                                 "node that may run it in manual_node")
    if manual_node.lower() not in [name.lower() for name in found.nodes]:
        raise errors.NotAllowedHere(
            f"manual_node names '{manual_node}', which is no node of this cluster "
            f"({', '.join(found.nodes)})", remedy="set manual_node to the name of one of them")
    if manual_node.lower() != node.lower():
        raise errors.NotAllowedHere(
            f"failover is by hand, and only '{manual_node}' may run this (manual_node), not "
            f"'{node}', because {found.reason}",
            remedy=f"for a failover, make sure that '{manual_node}' is off, then set "
                   f"manual_node to '{node}' with 'crm resource param RESOURCE set manual_node "
                   f"{shlex.quote(node)}' or 'pcs resource update RESOURCE "
                   f"manual_node={shlex.quote(node)}'")


def examine(machine: Machine, cib: Cib, node: str, resource: str, timeout: float,
            failed: Mapping[str, str] = {}) -> FencingVerdict:
    """Return what lets this node start the resource or not, and what is wrong with fencing.

    failed: fencing devices that do not run, with the reason. A start does not count them, because
    Pacemaker tries them all the same. Raises errors.Failed if Pacemaker does not answer.
    """
    names = [known.name for known in cib.nodes()]
    reason, remedy = fencing_disabled(cib)
    if reason:
        return FencingVerdict(names, reason, remedy)
    warnings: list[errors.Degraded] = []
    others = [other for other in cib.members() if other.name.lower() != node.lower()]
    gap = _start_without_fencing(cib, resource)
    if gap is not None:
        nodes = pacemaker.node_states(machine, timeout)
        for other in others:
            if other.name.lower() not in nodes:
                confirm = "mailha takeover" if is_mail_pair(cib) \
                    else f"stonith_admin --confirm {shlex.quote(other.name)}"
                return FencingVerdict(
                    names, f"node '{other.name}' is lost and not fenced, and {gap.reason}",
                    f"make certain that '{other.name}' is off and say so with '{confirm}'; "
                    f"{gap.remedy}",
                    may_pass=True)
        warnings.append(gap)
    for other in others:
        usable = devices.usable_devices(machine, cib, other, timeout)
        ways = ways_to_fence(cib, other, usable.difference(failed))
        ineffective = [way for way in ways if not switches_off(way)]
        if len(ineffective) < len(ways):
            warnings += [errors.Degraded(
                f"node '{other.name}' can count as fenced while it runs: device '{way[0].name}' "
                f"({way[0].agent}) {way[0].flaw}", remedy="delete it, or put it into one level of "
                "the fencing topology with a real device") for way in ineffective]
        elif has_watchdog(cib, other.name):
            warnings += _only_watchdogs(machine, cib)
        else:
            reason = (f"node '{other.name}' cannot be fenced: "
                      f"{obstacle(cib, other, usable, failed)}")
            remedy = "repair that device" if usable.intersection(failed) else \
                f"give every node a fencing device that another node may use: {_CREATE}"
            # Pacemaker starts nothing before a lost node is off, so without any device a person has
            # confirmed it. The success of an ineffective device proves nothing.
            if ineffective or pacemaker.node_states(machine, timeout).get(
                    other.name.lower()) != pacemaker.OFF:
                return FencingVerdict(names, reason, remedy)
            warnings.append(errors.Degraded(reason, remedy=remedy))
    warnings += devices.wrong_names(cib)
    warnings += _no_takeover(cib, node, failed) if others else []
    return FencingVerdict(names, warning=warnings[0] if warnings else None)


def fencing_disabled(cib: Cib) -> tuple[str, str]:
    """Return why Pacemaker fences nothing at all, and what to do; both empty if it does fence."""
    values = renamed_property_values(cib, _NEW, _OLD)
    for value in sorted(value for value in values if value is not None):
        name = fencing_option(cib) if value in property_values(cib, _NEW) else _OLD
        # Pacemaker's daemons do not agree on a word that is no boolean, so it is not relied on.
        if boolean(value) is None:
            return (f"the cluster property {name} is '{value}', which is neither true nor false",
                    f"set it with {_ENABLE.format(name)}")
        if boolean(value) is False:
            doubt = " or may be, by a rule or a second set," if len(values) > 1 else ""
            return (f"STONITH is{doubt} off (cluster property {name}={value})",
                    f"switch it on with {_ENABLE.format(name)}")
    return "", ""


def fencing_option(cib: Cib) -> str:
    """Return the name of the property that must become true where fencing is off."""
    is_off = any(value is not None and not boolean(value) for value in property_values(cib, _NEW))
    return _NEW if is_off and knows_new_names(cib) is not False else _OLD


def _start_without_fencing(cib: Cib, resource: str) -> errors.Degraded | None:
    """Return what lets Pacemaker start the resource before a lost node has been fenced."""
    for value in property_values(cib, "startup-fencing"):
        if value is not None and boolean(value) is not True:
            return errors.Degraded(
                f"startup-fencing={value} lets Pacemaker take a node that it never saw for off",
                remedy="remove it with 'crm configure property startup-fencing=true' or "
                       "'pcs property set startup-fencing=true'")
    found = find(cib, resource)
    for value in found.meta("requires") if found else ():
        if value is not None and value.lower() in ("nothing", "quorum"):
            return errors.Degraded(
                f"requires={value} lets Pacemaker start '{resource}' before a lost node is fenced",
                remedy="take the meta-attribute away from the resource, its template, its group "
                       "and the resource defaults")
    return None


def _no_takeover(cib: Cib, node: str, failed: Mapping[str, str]) -> list[errors.Degraded]:
    """Return why the other nodes cannot fence this one, and so never take over from it."""
    own = next((each for each in cib.members() if each.name.lower() == node.lower()), None)
    if own is None or has_watchdog(cib, node):
        return []
    usable = devices.configured_devices(cib, own)
    if any(map(switches_off, ways_to_fence(cib, own, usable.difference(failed)))):
        return []
    return [errors.Degraded(
        f"no other node can take over from '{own.name}', which cannot be fenced: "
        f"{obstacle(cib, own, usable, failed)}",
        remedy="look at 'crm_mon' and at the journal of the fence agent")]


def _only_watchdogs(machine: Machine, cib: Cib) -> list[errors.Degraded]:
    """Return the warning that two nodes have no fencing but their watchdogs, if that is so.

    SBD on the survivor resets that one, too, as long as Corosync has no quorum device
    (sbd-cluster.c: "requires both nodes present"), unless the survivor is the tie breaker.
    """
    try:
        votes = quorum.parse_partial(text_files.decode(machine.files.read(COROSYNC)))
    except (OSError, errors.MailhaError):
        return []
    if len(cib.members()) != 2 or votes.device_votes:
        return []
    deciding = votes.tie_breakers({node.name: node.identifier for node in cib.members()})
    return [errors.Degraded(
        f"no node takes over from '{deciding[0]}' (auto_tie_breaker): the other one then resets"
        if deciding else
        "no node ever takes over: two nodes that are fenced by their watchdogs alone both reset",
        remedy="add a quorum device (corosync-qdevice), or a fencing device for each node")]


# The last finding of this boot, for a start that cannot read the CIB

def _record(machine: Machine, found: FencingVerdict) -> None:
    """Write down what was found, for a start in this boot that cannot read the CIB.

    A failure to write is no reason to refuse a start that the CIB itself allows.
    """
    lines = ["nodes " + " ".join(found.nodes)]
    if found.reason:
        # A node name in a CIB could bring in a line break.
        lines += [f"reason {errors.plain(found.reason)}", f"remedy {errors.plain(found.remedy)}"]
    try:
        machine.files.make_directory("/run/mailha", 0o755)
        machine.files.write_atomic(RECORD, pack(lines))
    except errors.MailhaError:
        _remove_record(machine)


def _remove_record(machine: Machine) -> None:
    """Remove a record that is out of date, as far as that is possible."""
    try:
        machine.files.remove(RECORD)
    except errors.MailhaError:
        pass


def _recorded(machine: Machine) -> FencingVerdict | None:
    """Return what was found last in this boot; None if nothing was, or if it cannot be read whole.

    /run is empty after a boot, so the record needs no other mark of its time.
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
