# SPDX-License-Identifier: GPL-2.0-or-later
"""Run a task, such as a switchover, as mailha-task.service, so that it outlives its terminal.

A switchover kills every shell whose working directory is on the mail disk, and ends every SSH
connection to the floating address. The administrator's command therefore only starts this transient
unit and shows its output.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import signal
import uuid
from dataclasses import dataclass
from typing import Callable, Iterable, Iterator, NoReturn, Sequence

from mailha.agent import internal_error
from mailha.cluster import pacemaker
from mailha.cluster.pacemaker import TASK
from mailha.common import activity, errors
from mailha.console import journal
from mailha.node import documents
from mailha.node.files import lock_holder
from mailha.node.machine import Machine, wait_for_lock
from mailha.pair.node import Node
from mailha.pair.waiting import wait_until
from mailha.site.agents import monitor_pause
from mailha.steps import progress, runner, units
from mailha.steps.runner import Reporter
from mailha.steps.step import Step

UNIT = "mailha-task.service"

DIRECTORY = "/run/mailha/task"
LOG, RECORD = f"{DIRECTORY}/log", f"{DIRECTORY}/record.json"

NOTE = f"{DIRECTORY}/note"
"""What the unit waits for, for the activity line of the command that follows it."""

LOCK = f"{DIRECTORY}/lock/start"
"""Held until the unit has started. Only root can enter its directory: a reader can lock a file."""

IN_UNIT_OPTION = "--in-unit"
"""The option that tells the command that it is running inside the unit."""

SUCCESSOR_OPTION = "--succeed"
"""The option that makes a node the successor for a task that the other node hands over.

During an update the nodes run different releases, so every later release must keep it.
"""

TIMEOUT, POLL = 30.0, 0.5

STOP_TIMEOUT = 600
"""Seconds that an aborted task has to bring the mail back."""


class HandedOver(errors.Failed):
    """The task has ended on this node, and continues on the other node."""


class TaskKilled(errors.Failed):
    """The unit has ended without a result."""


@dataclass
class TaskRecord:
    """The most recent task since the boot.

    arguments: the arguments that `mailha` was called with.
    error: why the task ended early.
    run_id: distinguishes two runs of one command.
    outline: the confirmed plan; see task.require_shown(). None if the unit does not compare it.
    pid: the process that does the work, if the unit only stands for it; see reserved().
    """

    arguments: list[str]
    is_done: bool = False
    error: str = ""
    is_handed_over: bool = False
    run_id: str = ""
    outline: list[str] | None = None
    pid: int = 0


def read_record(machine: Machine) -> TaskRecord:
    """Return the record of the most recent task. It has no arguments if there was none."""
    return documents.read(machine, RECORD, TaskRecord) or TaskRecord([])


def quoted(arguments: Sequence[str]) -> str:
    """Return the command line of a task, for a message."""
    return f"'{shlex.join(['mailha', *arguments])}'"


def running_task(machine: Machine) -> TaskRecord | None:
    """Return the record of the task that is running on this node, if there is one."""
    record = read_record(machine)
    return record if record.arguments and _is_active(machine) else None


def running_task_arguments(machine: Machine) -> list[str]:
    """Return the arguments of the task that is running on this node, [] if there is none."""
    running = running_task(machine)
    return running.arguments if running else []


def _is_active(machine: Machine) -> bool:
    """Return True if the unit is running.

    systemctl prints no state while an update re-executes systemd, so wait for one.
    """
    deadline = machine.clock.monotonic() + TIMEOUT
    while True:
        state = machine.children.run(
            ["systemctl", "is-active", UNIT], timeout=TIMEOUT, accept=range(256)
        ).stdout.strip()
        if state or machine.clock.monotonic() > deadline:
            return state in (b"active", b"activating", b"deactivating")
        machine.clock.sleep(POLL)


def require_none_elsewhere(machine: Machine) -> None:
    """Raise errors.Failed if a task is running on another node, or `mailha run` on any node."""
    monitor_pause.require_none(machine)
    for node, command in pacemaker.running_tasks(machine, TIMEOUT).items():
        if node != pacemaker.own_name(machine, TIMEOUT):
            raise errors.Failed(
                f"'mailha {command}' is running on {node}",
                remedy=f"wait until it has ended, or follow it on {node}",
            )


def require_idle(machine: Machine) -> None:
    """Raise errors.Failed if a task is running on any node."""
    if running := running_task(machine):
        command = quoted(running.arguments)
        remedy = f"{command} shows its progress, and 'systemctl stop {UNIT}' aborts it"
        if pid := running.pid:
            remedy = f"wait until it has ended, or press Ctrl-C in its terminal (process {pid})"
        raise errors.Failed(f"{command} is running on this node", remedy=remedy)
    require_none_elsewhere(machine)


@contextlib.contextmanager
def _locked(machine: Machine) -> Iterator[None]:
    """Keep other tasks from starting. Raises errors.Failed if one is starting or running."""
    machine.files.make_directory(DIRECTORY)
    machine.files.make_directory(os.path.dirname(LOCK), 0o700)

    def busy() -> errors.Failed:
        pid = lock_holder(machine.root + LOCK)
        return errors.Failed(
            "another task is starting on this node" + (f" (process {pid})" if pid else ""),
            remedy="wait until it has ended",
        )

    with wait_for_lock(machine, LOCK, 0, busy):
        require_idle(machine)
        yield


def start(
    machine: Machine,
    arguments: Sequence[str],
    prepare: Callable[[], None] = lambda: None,
    outline: list[str] | None = None,
) -> TaskRecord:
    """Start the unit. Raises errors.Failed, for example if a task is already running.

    prepare: the last checks, and all changes that precede the unit. It runs under the lock.
    """
    record = TaskRecord(list(arguments), run_id=uuid.uuid4().hex, outline=outline)
    with _locked(machine):
        prepare()
        _start(machine, record, ["/usr/sbin/mailha", arguments[0], IN_UNIT_OPTION, *arguments[1:]])
    return record


@contextlib.contextmanager
def reserved(machine: Machine, name: str) -> Iterator[None]:
    """Exclude other tasks on both nodes while this process does the work. Raises errors.Failed.

    The unit only waits for this process, so the reservation ends even if the process is killed.
    """
    record = TaskRecord([name], run_id=uuid.uuid4().hex, pid=os.getpid())
    wait = ["tail", f"--pid={record.pid}", "--sleep-interval=0.2", "--follow", "/dev/null"]
    with _locked(machine):
        _start(machine, record, wait)
    try:
        _announce(machine, name)
        yield
    finally:
        if read_record(machine).run_id == record.run_id:
            machine.children.run(["systemctl", "stop", UNIT], timeout=TIMEOUT, accept=range(256))


def _announce(machine: Machine, name: str) -> None:
    """Announce this task in a node attribute. Raises errors.Failed if another node has one.

    In this order, at least one of two tasks that start at once sees the other.
    """
    with contextlib.suppress(errors.Failed):  # an undo may run without a cluster
        pacemaker.set_attribute(machine, TASK, name, TIMEOUT)
    require_none_elsewhere(machine)


def _start(machine: Machine, record: TaskRecord, command: Sequence[str]) -> None:
    documents.write(machine, RECORD, record)
    machine.files.write_atomic(LOG, b"", 0o600)
    machine.files.remove(NOTE)
    machine.children.run(
        [
            "systemd-run",
            "--quiet",
            "--collect",
            f"--unit={UNIT}",
            "--working-directory=/",
            f"--description=mailha {record.arguments[0]}",
            f"--property=StandardOutput=append:{LOG}",
            f"--property=StandardError=append:{LOG}",
            f"--property=TimeoutStopSec={STOP_TIMEOUT}",
            f"--property=ExecStopPost=-/bin/sh -c '{pacemaker.ATTRIBUTES} --name {TASK} --delete "
            "2>/dev/null'",
            *command,
        ],
        timeout=TIMEOUT,
    )


def run_steps(
    machine: Machine,
    steps: Callable[[], Iterable[Step]],
    say: Reporter,
    recover: Callable[[errors.MailhaError], str] | None = None,
) -> None:
    """Apply the steps inside the unit, and record the result.

    recover: called if a step fails or the unit is stopped. It returns the message.
    """
    record = read_record(machine)
    command = quoted(record.arguments)
    journal.log(f"{command} begins")
    try:
        _announce(machine, "".join(record.arguments[:1]))
        with _any_end_as_error() if recover else contextlib.nullcontext():
            with activity.passed_to(lambda text: _write_note(machine, text)):
                runner.run(steps(), say)
        record.is_done = True
    except HandedOver as error:
        record.error, record.is_handed_over = str(error), True
    except errors.MailhaError as error:
        record.error = recover(error) if recover else str(error)
    if record.is_done:
        journal.log(f"{command} is done")
    else:
        journal.log(f"{command}: {record.error}", "INFO" if record.is_handed_over else "ERROR")
    documents.write(machine, RECORD, record)


def _write_note(machine: Machine, text: str) -> None:
    with contextlib.suppress(errors.Failed):  # a full /run must not end the task
        machine.files.write_atomic(NOTE, os.fsencode(text), 0o600)


@contextlib.contextmanager
def _any_end_as_error() -> Iterator[None]:
    """Turn 'systemctl stop' and a bug into errors.Failed, which no step can catch on its way."""
    handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    except errors.MailhaError:
        raise
    except KeyboardInterrupt:
        raise errors.Failed("the task was aborted") from None
    except Exception as error:
        journal.log(journal.format_traceback(error), "ERROR")
        raise errors.Failed(
            f"internal error: {type(error).__name__} at {internal_error.location_of(error)}: "
            f"{error}",
            remedy="please report this bug to the authors of mailha",
        ) from None
    finally:
        signal.signal(signal.SIGTERM, handler)


def hand_over(machine: Machine, other: Node, arguments: Sequence[str], event: str) -> NoReturn:
    """Start the task on the other node. Raises HandedOver or errors.Failed.

    arguments: the arguments for `mailha`.
    event: what happens to this node, as in "bob reboots".
    """
    pacemaker.set_attribute(machine, TASK, "", TIMEOUT)
    other.run(["mailha", *arguments, SUCCESSOR_OPTION])
    raise HandedOver(
        f"{event} now, which ends this connection. Run 'mailha {arguments[0]}' on "
        f"{other.name} to follow the remaining steps."
    )


def wait_for_predecessor(other: Node) -> None:
    """Wait until the other node's unit, which handed over the task, has cleaned up and ended."""
    wait_until(TIMEOUT, lambda: not units.is_active(other, UNIT))


def follow(machine: Machine, show: Reporter, started: TaskRecord | None = None) -> None:
    """Show the unit's output until it has ended. Raises errors.Failed if the task has failed.

    started: the task to follow; by default the most recent one.
    """
    started = started or read_record(machine)
    lines_shown = 0
    while True:
        is_running = bool(running_task_arguments(machine))
        lines = machine.files.read(LOG, 64 << 20).decode("utf-8", "replace").split("\n")[:-1]
        record = read_record(machine)
        if record.run_id != started.run_id:
            raise errors.Failed(
                f"{quoted(started.arguments)} has ended, and another task has replaced its result",
                remedy=f"'journalctl -t {journal.TAG}' shows it",
            )
        for line in lines[lines_shown:]:
            if not progress.is_needless(line):
                show(line)
        lines_shown = len(lines)
        activity.note(machine.files.text(NOTE) if is_running else "")
        if not is_running:
            break
        machine.clock.sleep(POLL)
    if record.is_handed_over:
        raise HandedOver(record.error)
    if record.error:
        raise errors.Failed(record.error)
    if not record.is_done:
        raise TaskKilled("the task was interrupted", remedy="run it again to continue")
