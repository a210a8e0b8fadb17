# SPDX-License-Identifier: GPL-2.0-or-later
"""Wait until Pacemaker has acted on a change.

`crm_resource --wait` waits for the whole cluster, so one resource that keeps restarting holds it.
In Pacemaker 3.0 it also waits for each pending entry of the history. The entry of a first monitor
that reports "degraded" stays pending, because the result is recorded only as the last failure.
"""

from __future__ import annotations

import time
from typing import Callable, Collection, Iterator, NamedTuple
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.cluster import status
from mailha.cluster.probes import PENDING
from mailha.common import activity, errors
from mailha.pair.node import Node
from mailha.prove import scheduler
from mailha.prove.scheduler import FENCE_OPERATION

SERVING_TIMEOUT = 900.0
"""Seconds to wait for the cluster to start the site. Databases may need to recover first."""

COMPANION_TIMEOUT = 120.0
"""Seconds to wait afterwards for first monitors, and for resources that the caller can spare."""

FENCING_TIMEOUT = 180.0
"""Seconds to wait for a fencing. A waiting task would keep `mailha takeover` from running."""

SIMULATION_TIMEOUT = 120.0

SNAPSHOT = """dc=$(crmadmin --quiet --dc_lookup --timeout=1000ms 2>/dev/null) || :
for _ in 1 2 3 4 5; do
    sleep 1; crmadmin --status="$dc" --timeout=1000ms 2>&1 | grep -q S_TRANSITION_ENGINE || break
done
CIB_shadow_dir=$(mktemp -d -p /run); export CIB_shadow_dir; trap 'rm -r "$CIB_shadow_dir"' EXIT
cd "$CIB_shadow_dir"; cibadmin --query >cib
crm_simulate --quiet --run --xml-file cib --save-graph graph >/dev/null || [ -s graph ]
echo '<snapshot>'; sed '/^<?xml/d' cib graph; echo '</snapshot>'"""
"""Prints the CIB, and the scheduler's plan for it. The pause lets a cleanup reach the CIB.

It is longer while Pacemaker is acting, because each simulation takes the CPU from the services.
"""

_BOOKKEEPING = ("notify", "cancel", "clear_failcount", "delete", "lrm_delete")

_VERBS = {"start": "starting", "stop": "stopping", "promote": "promoting", "demote": "demoting"}


class OpenAction(NamedTuple):
    """An action that Pacemaker is running or has planned.

    began: when it began, in seconds since 1970; 0 if it is only planned.
    """

    operation: str
    resource: str
    node: str
    is_recurring: bool
    began: int = 0


def wait_for(node: Node, resources: Collection[str], companions: Collection[str] = ()) -> None:
    """Wait until Pacemaker has nothing left to do for some resources, whether they run or not.

    companions: more resources to wait for, but only for COMPANION_TIMEOUT.
    Raises errors.Failed.
    """
    _wait(node, lambda action: action.resource in resources, companions)


def wait_for_node(node: Node, name: str) -> None:
    """Wait until Pacemaker has nothing left to do on the named node. Raises errors.Failed."""
    _wait(node, lambda action: action.node == name, ())


def _wait(
    node: Node, is_awaited: Callable[[OpenAction], bool], companions: Collection[str]
) -> None:
    begin = last_busy = last_without_fencing = time.monotonic()
    while True:
        everything = list(_open_actions(node))
        lost = [action.node for action in everything if action.operation == FENCE_OPERATION]
        actions = [
            action for action in everything if is_awaited(action) or action.resource in companions
        ]
        required = [action for action in actions if is_awaited(action) and not action.is_recurring]
        activity.note(describe(everything, time.time()) if actions else "")
        now = time.monotonic()
        if not lost:
            last_without_fencing = now
        if required and now - last_without_fencing > FENCING_TIMEOUT:
            raise errors.Failed(
                f"{lost[0]} is lost and has not been fenced",
                remedy="'mailha status' shows what to do",
            )
        if required and now - begin > SERVING_TIMEOUT:
            action = required[0]
            raise errors.Failed(
                f"Pacemaker has not finished the {action.operation} of '{action.resource}' on "
                f"{action.node} after {SERVING_TIMEOUT:.0f} s",
                remedy="'mailha status' shows why",
            )
        if required:
            last_busy = now
        elif not actions or now - last_busy > COMPANION_TIMEOUT:
            activity.note("")
            return


def describe(actions: Collection[OpenAction], now: float) -> str:
    """Return the action that has run for the longest time, or a fencing; "" if there is none."""
    running = [action for action in actions if action.began and not action.is_recurring]
    if running:
        oldest = min(running, key=lambda action: action.began)
        verb = _VERBS.get(oldest.operation, "checking")
        return f"{verb} {oldest.resource} on {oldest.node}, {max(0, now - oldest.began):.0f} s"
    for action in actions:
        if action.operation == FENCE_OPERATION:
            return f"fencing {action.node}"
    return ""


def _open_actions(node: Node) -> Iterator[OpenAction]:
    """Yield the running actions, and then the planned ones."""
    snapshot = node.script(SNAPSHOT, timeout=SIMULATION_TIMEOUT).encode("utf-8", "replace")
    for state in ElementTree.fromstring(snapshot).iter("node_state"):
        status.normalize_membership(state)
        if status.membership(state) == status.ONLINE:
            yield from _running_actions(state)
    for action in scheduler.parse(snapshot).actions:
        if not action.pseudo and action.operation not in _BOOKKEEPING:
            resource = action.resource.partition(":")[0]
            yield OpenAction(action.operation, resource, action.node, action.interval > 0)


def _running_actions(state: Element) -> Iterator[OpenAction]:
    for history in status.histories(state):
        for entry in history:
            if entry.get("op-status") == PENDING and not _has_ended(entry, history):
                yield OpenAction(
                    entry.get("operation", ""),
                    history.get("id", "").partition(":")[0],
                    state.get("uname", ""),
                    status.number(entry, "interval") > 0,
                    status.number(entry, "last-rc-change"),
                )


def _has_ended(pending: Element, history: Element) -> bool:
    """Return True if another entry has the result of a pending action, or of a later action."""
    for entry in history:
        is_same = entry.get("transition-key") == pending.get("transition-key")
        is_later = status.number(entry, "last-rc-change") > status.number(pending, "last-rc-change")
        if entry.get("op-status") != PENDING and (is_same or is_later):
            return True
    return False
