# SPDX-License-Identifier: GPL-2.0-or-later
"""Which of a service's tools (Service.tools) a stop must end, and how it treats deliveries.

An MTA or cron may start a tool at any time, also after the stop, so waiting for a moment without
one would prove nothing. The stop ends the tools that are running when the service has exited. A
later delivery finds no server, and its message is deferred.

A delivery gets no SIGTERM, which could bounce its message; see mailha.node.deliveries.
"""

from __future__ import annotations

import os
from typing import Sequence

from mailha.agent.output import Output
from mailha.common import errors
from mailha.node import deliveries
from mailha.node.machine import Machine
from mailha.node.processes import Process
from mailha.services import health
from mailha.services.health import STARTING, STOPPING, Health
from mailha.services.service import DIRECT

REMOVE_TIMEOUT = 2.0
"""Seconds for removing a socket, which may be on a dead disk."""


class Tools:
    """The tools of a group's services during one stop. manager: SYSTEMD or DIRECT."""

    def __init__(self, machine: Machine, manager: str, log: Output) -> None:
        self._machine = machine
        self._manager = manager
        self._log = log
        self._last: dict[str, list[Process]] = {}
        self._last_since: dict[str, float] = {}

    def find(self, state: Health) -> list[Process]:
        """Return the running tools of a service, except those in its unit."""
        service = state.service
        found = health.find_processes(
            self._machine, [service], tools=True, skipped=pids(state.processes)
        )
        return [process for process in found[service.name] if process.executable in service.tools]

    def drain(self, state: Health, deadline: float) -> None:
        """Keep new deliveries from reaching a service, and wait for those that have begun.

        Cyrus's deliver dies of SIGPIPE if the server exits under it, and Exim then bounces.
        """
        if not state.service.delivery_socket or not self._remove_sockets(state):
            return
        clock = self._machine.clock
        begin = clock.monotonic()
        deadline = min(deadline, begin + deliveries.TIMEOUT)
        running = self._deliveries(self.find(state))
        while (running := self._still_running(running)) and clock.monotonic() < deadline:
            clock.sleep(health.poll_interval(clock.monotonic() - begin))
        self._kill(running)

    def processes_to_end(self, state: Health, strays: Sequence[Process]) -> list[Process]:
        """Return the service's own processes, and after their end its last tools.

        strays: the processes of its programs and tools that are not in `state`.
        """
        service, processes = state.service, [*state.processes, *strays]
        # An MTA can run any of the programs as its command, even an LMTP server.
        tools = [
            process
            for process in (processes if self._manager == DIRECT else strays)
            if process.executable in service.tools or deliveries.is_delivery(self._machine, process)
        ]
        tool_pids = pids(tools)
        own = [process for process in processes if process.pid not in tool_pids]
        if own or state.phase in (STARTING, STOPPING):
            self._last.pop(service.name, None)
            return own
        if service.name not in self._last:
            self._last[service.name] = tools
            self._last_since[service.name] = self._machine.clock.monotonic()
        # Follow the pids, because Dovecot's tools run doveconf in their place for a moment.
        running = self._still_running(self._last[service.name])
        known = pids(running)
        running += [tool for tool in tools if tool.parent in known and tool.pid not in known]
        self._last[service.name] = running
        return running

    def is_delivery(self, state: Health, process: Process) -> bool:
        """Return True if one of the processes_to_end() is a delivery."""
        return state.service.name in self._last and deliveries.is_delivery(self._machine, process)

    def kill_late_deliveries(self, state: Health) -> None:
        """Kill the deliveries that have outlived their service by deliveries.TIMEOUT."""
        name, now = state.service.name, self._machine.clock.monotonic()
        if name in self._last and now >= self._last_since[name] + deliveries.TIMEOUT:
            self._kill(self._deliveries(state.processes))

    def _remove_sockets(self, state: Health) -> bool:
        """Remove the delivery sockets on which the service listens. Return False without one."""
        machine, service = self._machine, state.service
        # A master that was started by hand is not in `state`.
        strays = health.find_processes(machine, [service], skipped=pids(state.processes))
        masters = [
            process
            for process in (*state.processes, *strays[service.name])
            if os.path.basename(process.executable) in service.masters
        ]
        try:
            owned: set[int] = set()
            for master in masters:
                owned |= machine.sockets.owned_inodes(master.pid)
            paths = [
                path
                for path, inodes in machine.sockets.unix_listeners().items()
                if path.startswith("/")
                and service.delivery_socket in os.path.basename(path)
                and owned.issuperset(inodes)
            ]
            if paths:
                command = ["find", *paths, "-maxdepth", "0", "-type", "s", "-delete"]
                machine.children.run(command, timeout=REMOVE_TIMEOUT)
        except errors.MailhaError as error:
            self._log.warning(f"cannot close the socket for deliveries: {error.reason}")
            return False
        return bool(paths)

    def _deliveries(self, processes: Sequence[Process]) -> list[Process]:
        return [process for process in processes if deliveries.is_delivery(self._machine, process)]

    def _still_running(self, processes: Sequence[Process]) -> list[Process]:
        """Return the present state of the processes that have not exited."""
        table = self._machine.processes
        current = [table.read(process.pid) for process in processes if table.is_same(process)]
        return [process for process in current if process is not None]

    def _kill(self, late_deliveries: Sequence[Process]) -> None:
        for process in late_deliveries:
            self._log.warning(
                f"the delivery {process.executable} ({process.pid}) did not finish in time; "
                "sending SIGKILL, so that the MTA tries again"
            )
            try:
                deliveries.kill(self._machine, process)
            except errors.MailhaError as error:
                self._log.warning(error.reason)


def pids(processes: Sequence[Process]) -> set[int]:
    """Return the pids of the processes."""
    return {process.pid for process in processes}
