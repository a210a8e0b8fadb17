# SPDX-License-Identifier: GPL-2.0-or-later
"""Judge this node's DRBD copies before a takeover: may the other node have newer mail?"""

from __future__ import annotations

import time
from typing import NamedTuple, Sequence

from mailha.cluster import drbd_rules, mirrors
from mailha.cluster.drbd_rules import Newest
from mailha.common import errors
from mailha.common.times import duration
from mailha.node import drbd, drbd_contact
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.status.gather import View
from mailha.steps.roles import QUERY_TIMEOUT


class Risk(NamedTuple):
    """Why mail may be missing after a takeover.

    is_certain: True if the other node is known to have gone on without this copy.
    lost_at: when a copy that had all mail has lost the contact, by the wall clock; None if unknown.
    resources: all DRBD resources that have a risk.
    """

    reason: str
    is_certain: bool
    lost_at: float | None
    resources: Sequence[str] = ()


def running(machine: Machine, view: View) -> dict[str, drbd.Mirror]:
    """Return the DRBD resources that are running on this node. Raises errors.Failed."""
    return drbd.status(machine, QUERY_TIMEOUT) if mirrors.resources(view.situation.cib) else {}


def data_loss_risk(machine: Machine, view: View, other: str) -> Risk | None:
    """Return the greatest risk of missing mail; None if each copy is provably the newest.

    Raises errors.Failed for a copy that cannot be used at all.
    """
    running_mirrors = running(machine, view)
    risks: dict[str, Risk] = {}
    for name in mirrors.resources(view.situation.cib):
        risk = _risk_of(machine, view, other, name, running_mirrors.get(name))
        if risk:
            risks[name] = risk
    if not risks:
        return None
    # A certain loss comes first, then an unknown time, and then the earliest one.
    greatest = min(risks.values(), key=lambda risk: (not risk.is_certain, risk.lost_at or 0))
    return greatest._replace(resources=list(risks))


def describe_contact(machine: Machine, risk: Risk, other: str) -> str:
    """Return what the administrator needs to know to judge the risk."""
    if risk.is_certain:
        return f"{other} has gone on without this copy."
    if risk.lost_at is None:
        return f"It is unknown whether {other} has accepted mail without this copy."
    moment = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(risk.lost_at))
    ago = duration(machine.clock.wall() - risk.lost_at)
    return (
        f"DRBD lost the contact to {other} at {moment}, {ago} ago. If {other} died then, nothing "
        f"is lost. If {other} kept running, it may have accepted mail alone."
    )


def _risk_of(
    machine: Machine, view: View, other: str, name: str, mirror: drbd.Mirror | None
) -> Risk | None:
    """Return the risk of one resource. mirror: None while it is stopped."""
    states = set(mirror.own) if mirror else _stored_disk_states(machine, name)
    unusable = states - {drbd.UP_TO_DATE, drbd.CONSISTENT, drbd.OUTDATED}
    if unusable or not states:
        raise errors.Failed(
            f"this node's copy of the DRBD resource '{name}' is "
            f"{min(unusable, default='missing')}, so its file system is incomplete",
            remedy=f"repair {other}, or restore a backup",
        )
    newest = mirrors.node_with_newest_data(view.situation.cib, name)
    copy = mirrors.own_copy(mirror, newest, view.situation.here)
    copy = copy._replace(is_outdated=drbd.OUTDATED in states)
    if not drbd_rules.takeover_needs_consent(copy):
        return None
    subject = f"this node's copy of the DRBD resource '{name}'"
    if copy.newest is Newest.PEER:
        return Risk(f"{subject} is older than the copy on {other}", is_certain=True, lost_at=None)
    return Risk(
        f"{subject} may be older than the copy on {other}",
        is_certain=False,
        lost_at=_lost_at(machine, name, copy),
    )


def _lost_at(machine: Machine, name: str, copy: drbd_rules.Copy) -> float | None:
    """Return the time of the lost contact, if the copy is known to have been complete until then.

    A copy that is only Consistent may have missed mail before, while its disk was detached.
    """
    if not (copy.is_up_to_date or copy.is_outdated):
        return None
    try:
        loss = drbd_contact.last_loss(machine, name, QUERY_TIMEOUT)
        if loss is None:
            return None
        if copy.is_outdated and not drbd_contact.was_up_to_date(machine, name, loss, QUERY_TIMEOUT):
            return None
    except errors.Failed:
        return None  # a broken journal must not prevent the takeover
    return machine.clock.wall() - loss.age


def _stored_disk_states(machine: Machine, name: str) -> set[str]:
    """Return the disk states in the metadata of a DRBD resource that is down."""
    try:
        output = machine.children.run(["drbdadm", "dstate", name], timeout=QUERY_TIMEOUT).stdout
    except ChildFailed as error:
        if b"No valid meta data" not in error.stderr:
            raise
        return set()
    # If the resource has come up meanwhile, each line is "OWN/PEER".
    return {line.partition("/")[0] for line in output.decode().split()}
