# SPDX-License-Identifier: GPL-2.0-or-later
"""The pause of the monitors for a script that `mailha run` runs.

Pacemaker's maintenance mode would outlive a dead node, and prevent the failover. This pause is the
announcement of mailha.services.updating, a file in /run of the active node.

The pause is "held" if a failed script has left services stopped. A monitor would start them, for
example on half of the files of a restore.
"""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass, field
from typing import Callable, Iterator

from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node import documents
from mailha.node.machine import Machine, wait_for_lock
from mailha.services import flush_request
from mailha.services.health import DOWN, READY
from mailha.services.updating import ANNOUNCEMENT
from mailha.site.agents import service_states
from mailha.site.agents.service_states import CONTAINER, TIMEOUT

COMMAND = "run"
"""The value of pacemaker.TASK during a pause."""

DIRECTORY = "/run/mailha/script"
"""Only root can enter it, because any user can lock a file that the user can read."""

RECORD, LOCK = f"{DIRECTORY}/pause.json", f"{DIRECTORY}/lock"

EXPIRES_AFTER = 600.0
"""Guarantee: a pause that is neither renewed nor held ends after this many seconds."""

HELD_FOR = 365 * 86400.0

READY_TIMEOUT = 300.0
"""Seconds for which the pause waits for a service that is still starting."""

LOCK_TIMEOUT = 5.0

HELD_REMEDY = "repeat the script with 'mailha run'; or, if the data are intact: mailha run --resume"
_WAIT_REMEDY = "wait until its script has ended; if it has, see 'mailha status'"

Warn = Callable[[str], None]


@dataclass
class MonitorPause:
    """The contents of RECORD.

    program: the script, without its arguments, which may contain a password.
    since: when it began.
    expected: the services and containers that were running before it.
    stopped: those that a failed script has left stopped.
    """

    program: str
    since: float
    expected: list[str]
    stopped: list[str] = field(default_factory=list)
    is_held: bool = False

    def describe(self) -> str:
        """Return why the monitors are paused."""
        if self.is_held:
            names = errors.join_names(self.stopped)
            return f"the monitors stay paused, because {self.program} has left {names} stopped"
        return f"the monitors are paused while 'mailha run' runs {self.program}"


def read(machine: Machine) -> MonitorPause | None:
    """Return the pause on this node, if there is one."""
    return documents.read(machine, RECORD, MonitorPause)


def require_none(machine: Machine, remedy: str = _WAIT_REMEDY) -> None:
    """Raise errors.Failed during a pause on any node. A task would start the stopped services."""
    commands = pacemaker.running_tasks(machine, TIMEOUT)
    if machine.files.exists(RECORD) and machine.files.is_locked(LOCK):
        commands["this node"] = COMMAND  # a task that begins now has replaced the attribute
    for node, command in commands.items():
        if command == COMMAND:
            raise errors.Failed(f"'mailha run' has paused the monitors on {node}", remedy=remedy)


@contextlib.contextmanager
def locked(machine: Machine) -> Iterator[None]:
    """Be the only process that changes the pause. Raises errors.Failed."""
    machine.files.make_directory(os.path.dirname(DIRECTORY))
    machine.files.make_directory(DIRECTORY, 0o700)

    def busy() -> errors.Failed:
        return errors.Failed(
            "'mailha run' is already running on this node",
            remedy="wait until its script has ended, or end that script",
        )

    with wait_for_lock(machine, LOCK, LOCK_TIMEOUT, busy):  # review() holds the lock for a moment
        yield


def begin(machine: Machine, program: str) -> MonitorPause:
    """Pause the monitors, or continue an earlier pause. Raises errors.Failed."""
    earlier = read(machine)
    stopped = still_stopped(machine, earlier.expected) if earlier else []
    running = [name for name, state in service_states.read(machine).items() if state.phase == READY]
    pause = MonitorPause(program, machine.clock.wall(), sorted({*running, *stopped}), stopped)
    documents.write(machine, RECORD, pause)
    pacemaker.set_attribute(machine, pacemaker.TASK, COMMAND, TIMEOUT)
    renew(machine)
    return pause


def renew(machine: Machine, seconds: float = EXPIRES_AFTER) -> None:
    """Let the pause last for so many seconds from now. Raises errors.Failed."""
    if not machine.files.exists(ANNOUNCEMENT):
        machine.files.make_directory(os.path.dirname(ANNOUNCEMENT))
        machine.files.write_atomic(ANNOUNCEMENT, b"")
    expires_at = machine.clock.wall() + seconds
    try:
        os.utime(machine.root + ANNOUNCEMENT, (expires_at, expires_at))
    except OSError as error:
        raise errors.Failed(f"cannot renew {ANNOUNCEMENT}: {error.strerror}") from None


def still_stopped(machine: Machine, names: list[str]) -> list[str]:
    """Return the named services that are not ready; none after the mail has left this node."""
    if not service_states.active_resources(machine):
        return []
    states = service_states.read(machine)
    return [name for name in names if name not in states or states[name].phase != READY]


def wait_for_starts(machine: Machine, pause: MonitorPause) -> None:
    """Wait until each service is ready or down. A monitor would restart one that is starting."""
    renew(machine, HELD_FOR if pause.is_held else EXPIRES_AFTER)
    deadline = machine.clock.monotonic() + READY_TIMEOUT
    while machine.clock.monotonic() < deadline:
        states = service_states.read(machine)
        if all(states[name].phase in (READY, DOWN) for name in pause.expected if name in states):
            return
        machine.clock.sleep(1)


def hold(machine: Machine, pause: MonitorPause, stopped: list[str]) -> None:
    """Keep the pause until the administrator has decided. Raises errors.Failed."""
    pause.stopped, pause.is_held = stopped, True
    renew(machine, HELD_FOR)
    documents.write(machine, RECORD, pause)
    pacemaker.set_attribute(machine, pacemaker.TASK, COMMAND, TIMEOUT)


def start_stopped(machine: Machine, pause: MonitorPause, warn: Warn, *, containers: bool) -> None:
    """Start the units, or else the containers, so that no monitor counts a failure."""
    states = service_states.read(machine)
    for name in still_stopped(machine, pause.expected):
        if name.startswith(CONTAINER) == containers and name in states and states[name].start:
            try:
                machine.children.run(states[name].start, timeout=TIMEOUT)
            except errors.Failed as error:
                warn(f"cannot start {name}: {error.reason}")
    wait_for_starts(machine, pause)


def end(machine: Machine) -> None:
    """Resume the monitors. Raises errors.Failed."""
    machine.files.remove(ANNOUNCEMENT)
    # If this fails, RECORD stays, and review() tries again.
    pacemaker.set_attribute(machine, pacemaker.TASK, "", TIMEOUT)
    machine.files.remove(RECORD)


def review(machine: Machine, log: Warn) -> None:
    """End or hold a pause that no command attends to. Raises errors.Failed.

    The command may have been killed, or the administrator may have started the services.
    """
    if read(machine) is None or machine.files.is_locked(LOCK):
        return
    with locked(machine):
        pause = read(machine)
        if pause and (stopped := still_stopped(machine, pause.expected)):
            hold(machine, pause, stopped)
        elif pause:
            end(machine)
            log(f"the monitors are resumed: nothing that {pause.program} has stopped is still down")
            flush_request.send(machine, log)
