# SPDX-License-Identifier: GPL-2.0-or-later
"""Report a running resource as degraded if its parameters would fail the next start.

Pacemaker applies a reloadable parameter without a start, so a wrong value would show only at the
next failover. Every recurring monitor checks the form of the values. Whether they suit this node
costs more, so the monitor checks that only after a reload, and for as long as they do not.
"""

from __future__ import annotations

import contextlib
import functools
import os
from typing import Callable, Iterable

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.files import pack, resource_path
from mailha.node.machine import Machine

REFUSED = "the next start will be refused"
"""The beginning of the monitor's reason. `mailha check` recognizes it."""

DIRECTORY = "/run/mailha/reloaded"
"""Holds a file for each resource whose reloaded parameters have not passed the validation yet."""


def degraded(reason: str, remedy: str = "") -> errors.Degraded:
    """Return the monitor's result for a reason why a start would be refused."""
    return errors.Degraded(f"{REFUSED}: {reason}", remedy=remedy)


def note_reload(call: Call, machine: Machine) -> None:
    """Make the next monitor validate this node. A failure is only logged."""
    if call.agent.findings is None:
        return
    try:
        machine.files.make_directory(DIRECTORY)
        machine.files.write_atomic(resource_path(DIRECTORY, call.resource), pack([]))
    except errors.Failed as error:
        call.log.warning(f"the changed parameters are not validated: {error}")


def require_possible(call: Call, machine: Machine) -> None:
    """Raise errors.Degraded if the parameters would fail the next start."""
    if problems := call.parameter_problems():
        raise degraded("; ".join(problems))
    path, findings = resource_path(DIRECTORY, call.resource), call.agent.findings
    # A validation without a result is repeated by the next monitor.
    with contextlib.suppress(errors.Failed):
        if findings is None or not machine.files.exists(path):
            return
        try:
            raise_refusal(machine, functools.partial(findings, call, machine), call.time_left() / 2)
        except errors.NotAllowedHere as error:
            raise degraded(error.reason, error.remedy) from None
        machine.files.remove(path)


def raise_refusal(
    machine: Machine, findings: Callable[[], Iterable[errors.MailhaError]], timeout: float
) -> None:
    """Look for the first finding in a child, because a disk may hang.

    Raises errors.NotAllowedHere if the finding would refuse a start. Raises errors.Failed for a
    timeout, and for a finding that may pass, or may exist only because the service is running.
    """

    def validation() -> bytes:
        try:
            error = next(iter(findings()), None)
        except errors.MailhaError as raised:
            error = raised
        if error and not error.is_lasting:
            raise error
        return os.fsencode(f"{error.reason}\0{error.remedy}") if error else b""

    if refusal := machine.children.bounded(validation, timeout=timeout):
        reason, _, remedy = os.fsdecode(refusal).rpartition("\0")
        undo = "undo the last change"
        raise errors.NotAllowedHere(reason, remedy=f"{undo}, or {remedy}" if remedy else undo)
