# SPDX-License-Identifier: GPL-2.0-or-later
"""Report a running resource as degraded if its next start would be refused.

Pacemaker applies a reloadable parameter without a start, so a wrong value would show only at the
next failover. Every recurring monitor checks the form of the values. Whether they suit this node
costs more, so the monitor checks that after a reload, every few minutes, and for as long as they
do not. It asks the agent's `findings`, as the start and `mailha check` do.
"""

from __future__ import annotations

import contextlib
import functools
import os
from typing import Callable, Iterable

from mailha.agent.declaration import Call
from mailha.agent.state_file import StateFile
from mailha.common import errors
from mailha.node.files import pack, resource_path
from mailha.node.machine import Machine

REFUSED = "the next start will be refused"
"""The beginning of the monitor's reason. `mailha check` recognizes it."""

DIRECTORY = "/run/mailha/reloaded"
"""Holds a file for each resource whose reloaded parameters have not passed the validation yet."""

VALIDATED_DIRECTORY = "/run/mailha/validated"
"""Holds a file for each resource, written at its last validation. It is empty if that passed."""

INTERVAL = 300.0
"""Guarantee: a running resource is validated again after this many seconds."""

DEEP_INTERVAL = 170.0
"""INTERVAL for a monitor of depth 10. If that runs every two minutes, the frequent one stays cheap.
"""

CONFIRM_AFTER = 120.0
"""Seconds for which a refusal must last, because the administrator may be in the middle of an edit.
"""


class Incomplete(errors.Degraded):
    """The resource lacks a service now, which says more than a refusal of its next start."""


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


def validate_if_due(call: Call, machine: Machine) -> None:
    """Validate this node now and then, and let require_possible() report a refusal that lasts."""
    findings = call.agent.findings
    path = resource_path(VALIDATED_DIRECTORY, call.resource)
    with contextlib.suppress(errors.Failed):  # without a result, the next round asks again
        validated_at = machine.files.modified(path)
        if validated_at is None:
            note_validation(call, machine)
            return
        age = abs(machine.clock.wall() - validated_at)
        if findings is None or age < CONFIRM_AFTER:
            return
        if machine.files.text(path):
            note_validation(call, machine)
            note_reload(call, machine)
        elif age >= (DEEP_INTERVAL if call.check_level >= 10 else INTERVAL):
            note_validation(call, machine)
            try:
                find = functools.partial(findings, call, machine)
                raise_refusal(machine, find, call.time_left() / 2)
            except errors.NotAllowedHere as error:
                note_validation(call, machine, error.reason)


def note_validation(call: Call, machine: Machine, refusal: str = "") -> None:
    """Record the result of a validation, or of a start. A failure is only logged."""
    try:
        machine.files.make_directory(VALIDATED_DIRECTORY)
        path = resource_path(VALIDATED_DIRECTORY, call.resource)
        machine.files.write_atomic(path, os.fsencode(refusal))
    except errors.Failed as error:
        call.log.info(f"cannot record the validation: {error}")


def forget(call: Call, machine: Machine) -> None:
    """Remove the result of the last validation at a stop. A failure is only logged."""
    if warning := StateFile(machine, VALIDATED_DIRECTORY, call.resource).clear():
        call.log.warning(warning)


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
