# SPDX-License-Identifier: GPL-2.0-or-later
"""Recognise a command that an MTA runs to deliver a message, and end it without a bounce.

A plain signal returns the message to its sender. Exim bounces if a signal ends the command, and
freezes the message if a signal ends the Exim process that has started the command. Postfix defers,
unless a script between them turns the signal into an exit code. Both keep the message in the queue
if the processes that wait for the result are killed first.
"""

from __future__ import annotations

import signal
from typing import Collection

from mailha.node.machine import Machine
from mailha.node.processes import Process

# Guarantee: a stop waits at most this many seconds for the deliveries that have begun.
TIMEOUT = 10.0

EXIM_UNITS = ("exim4.service", "exim.service")

_DELIVERY_PROGRAMS = ("dovecot-lda", "deliver")
"""These count as deliveries under any MTA."""

_POSTFIX_AGENTS = ("pipe", "local")

_MAX_ANCESTORS = 16


def is_delivery(machine: Machine, process: Process) -> bool:
    """Return True if an MTA waits for the result of the process."""
    return _name(process) in _DELIVERY_PROGRAMS or _waiting_for(machine, process) is not None


def kill(machine: Machine, process: Process) -> None:
    """Kill any process. If it is a delivery, the MTA tries again later. Raises errors.Failed."""
    for waiting in reversed(_waiting_for(machine, process) or []):
        machine.processes.signal(waiting, signal.SIGKILL)
    machine.processes.signal(process, signal.SIGKILL)


def end_exim_sessions(machine: Machine, pids: Collection[int]) -> None:
    """End what keeps starting deliveries after Exim's daemon has exited. Raises errors.Failed.

    These are the SMTP sessions and the queue runners. Their deliveries continue. Call this only
    once, because a delivery looks like its queue runner when that has exited.

    pids: the processes that Exim's unit has left behind.
    """
    for process in list(filter(None, map(machine.processes.read, pids))):
        if _is_exim(process) and process.parent not in pids and not _has_option(process, "-M"):
            machine.processes.signal(process, signal.SIGTERM)


def _is_exim(process: Process) -> bool:
    """Return True for a process of Exim. Its own installer appends the version to the name."""
    return _name(process) in ("exim", "exim4") or _name(process).startswith("exim-4.")


def _waiting_for(machine: Machine, process: Process) -> list[Process] | None:
    """Return the ancestors that would report a failure, the parent first; None without an MTA."""
    if _is_exim(process):
        return None
    ancestors = _ancestors(machine, process)
    for number, ancestor in enumerate(ancestors):
        scripts = ancestors[:number]
        if _name(ancestor) in _POSTFIX_AGENTS and "/postfix/" in ancestor.executable:
            return scripts
        if _is_exim(ancestor):
            # This process runs the transport, and its parent records the result. If a session runs
            # the command, for an ACL, the parent is the daemon.
            parents = filter(_is_exim, ancestors[number + 1 : number + 2])
            return [*scripts, ancestor, *(one for one in parents if not _has_option(one, "-bd"))]
    return None


def _has_option(process: Process, prefix: str) -> bool:
    return any(argument.startswith(prefix) for argument in process.arguments[1:])


def _ancestors(machine: Machine, process: Process) -> list[Process]:
    ancestors: list[Process] = []
    while process.parent > 1 and len(ancestors) < _MAX_ANCESTORS:
        parent = machine.processes.read(process.parent)
        if parent is None or parent.start_time > process.start_time:
            break  # the parent has exited, and its pid may be in use again
        ancestors.append(parent)
        process = parent
    return ancestors


def _name(process: Process) -> str:
    return process.executable.rpartition("/")[2]
