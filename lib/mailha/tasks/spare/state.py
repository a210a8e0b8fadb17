# SPDX-License-Identifier: GPL-2.0-or-later
"""The state of a machine as a spare. command.TABLE says what each option does in each state."""

from __future__ import annotations

import enum

from mailha.node.machine import Machine
from mailha.services import contents
from mailha.site.records import spare
from mailha.tasks import roles
from mailha.tasks.spare import receiving


class State(enum.Flag):
    """A machine has exactly one of these."""

    NO_SPARE = enum.auto()  # a node of a pair, or any other machine
    RECEIVING = enum.auto()  # after `mailha spare HOST`
    RELEASED = enum.auto()  # the pair has given this spare up, and the copies are still here
    TAKING_OVER = enum.auto()  # --pair-is-gone was confirmed, and its restore has not finished
    SERVING = enum.auto()  # the single mail server
    NODE = enum.auto()  # that server in a new pair, until this pair has a spare of its own


def read(machine: Machine) -> State:
    """Return the state of this machine. Raises errors.Failed."""
    pair = receiving.read_pair(machine)
    if pair is None:
        return State.NO_SPARE
    if machine.files.exists(contents.FILE):
        has_own_spare = spare.read(roles.read_view(machine).situation.cib) is not None
        return State.NO_SPARE if has_own_spare else State.NODE
    if machine.files.exists(contents.RESTORED_SITE):
        return State.SERVING
    if receiving.is_serving(machine):
        return State.TAKING_OVER
    return State.RELEASED if pair.is_released else State.RECEIVING
