# SPDX-License-Identifier: GPL-2.0-or-later
"""Flush the mail queues when a container that has just started begins to listen.

Postfix starts before its filters, and after a few refused connections it suspends a transport for
five minutes. A filter, its virus scanner or the mailbox server can be in any container, so each new
listener counts. A flush also retries all outgoing mail, so nothing else causes one.
"""

from __future__ import annotations

import contextlib
import os
import re
from typing import Callable, TypedDict

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import flush_request
from mailha.site.docker import engine

WATCH_FOR = 900.0
"""Seconds after a container's start in which a new listener causes a flush."""

MAX_FLUSHES = 20
"""The limit for a container that never runs for WATCH_FOR, such as one that keeps exiting."""

_FIRST_EPHEMERAL_PORT = 32768
_MAX_TABLE_SIZE = 1 << 26


class ContainerStart(TypedDict):
    """The last start of a container.

    pid: that of its first process.
    seen: when that process was first seen.
    listeners: the ports and sockets for which the queues have been flushed.
    """

    pid: int
    seen: float
    listeners: list[str]
    flushes: int


def _note_starts(machine: Machine, starts: dict[str, ContainerStart]) -> None:
    """Update the starts, which are listed by container id. Raises errors.Failed."""
    now, containers = machine.clock.monotonic(), engine.containers(machine)
    for removed in set(starts).difference(container.id for container in containers):
        del starts[removed]
    for container in containers:
        pid = engine.first_pid(machine, container) if container.is_running else 0
        last = starts.get(container.id)
        if pid and (last is None or last["pid"] != pid):
            flushes = last["flushes"] if last and now - last["seen"] < WATCH_FOR else 0
            starts[container.id] = ContainerStart(pid=pid, seen=now, listeners=[], flushes=flushes)


def flush_if_due(
    machine: Machine, starts: dict[str, ContainerStart], log: Callable[[str], None]
) -> None:
    """Flush the queues if there is a new listener. If that fails, the next call tries again.

    starts: what the earlier calls have seen. Raises errors.Failed if Docker does not answer.
    """
    _note_starts(machine, starts)
    due = []
    for start in starts.values():
        if machine.clock.monotonic() - start["seen"] < WATCH_FOR and start["flushes"] < MAX_FLUSHES:
            if new := _listeners(machine, start["pid"]).difference(start["listeners"]):
                start["flushes"] += 1
                due.append((start, new))
    if due and _flush_all(machine, log):
        for start, new in due:
            start["listeners"] += sorted(new)


def _listeners(machine: Machine, pid: int) -> set[str]:
    """Return the TCP ports and unix sockets in the network of a process."""
    listeners = set()
    tcp = _read_table(machine, pid, "tcp") + _read_table(machine, pid, "tcp6")
    for port in re.findall(r":(\w{4}) 0+:0000 0A ", tcp):
        if int(port, 16) < _FIRST_EPHEMERAL_PORT:
            listeners.add(str(int(port, 16)))
    for path in re.findall(r" 00010000 \w+ 01 +\d+ ([^@].*)", _read_table(machine, pid, "unix")):
        listeners.add(re.sub(r"\d+", "", path))  # a worker may have its pid in the name
    return listeners


def _read_table(machine: Machine, pid: int, name: str) -> str:
    with contextlib.suppress(OSError, errors.Failed):  # no IPv6, or the container has stopped
        return os.fsdecode(machine.files.read(f"/proc/{pid}/net/{name}", _MAX_TABLE_SIZE))
    return ""


def _flush_all(machine: Machine, log: Callable[[str], None]) -> bool:
    """Flush the queue of each Postfix, in a container or on the node. Return True on success."""
    flush_request.send(machine, log)
    is_flushed = True
    for identifier, _ in engine.postfix_masters(machine):
        try:
            # A flush would also send the mail that the administrator keeps back.
            if not _execute(machine, identifier, "postconf", "-h", "defer_transports"):
                _execute(machine, identifier, "postqueue", "-f")
                log(f"flushed the queue of the container {identifier[:12]}")
        except errors.Failed as error:
            log(f"cannot flush the queue of a container: {error.reason}")
            is_flushed = False
    return is_flushed


def _execute(machine: Machine, identifier: str, *command: str) -> bytes:
    docker = [*engine.COMMAND, "exec", "--user=0", identifier]
    return machine.children.run([*docker, *command], timeout=engine.TIMEOUT).stdout.strip()
