# SPDX-License-Identifier: GPL-2.0-or-later
"""The actions that all mail server agents share."""

from __future__ import annotations

from typing import Callable, Iterator

from mailha.agent.declaration import Action, Call, Findings, reload_agent
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import renames
from mailha.services.mailserver import MailServer
from mailha.services.monitor import monitor
from mailha.services.start import require_fencing, start
from mailha.services.stop import stop


def actions(server_class: Callable[[Call, Machine], MailServer], *, to_start: int, to_stop: int,
            to_answer: int = 60) -> tuple[Action, ...]:
    """Return the actions of an agent with their recommended timeouts, in seconds.

    server_class: the MailServer subclass. Its agent must have the 'require_stonith' and
        'manual_node' parameters. The agent also needs 'data_dir', unless the subclass passes a
        directory to VersionCheck.
    to_start, to_stop: the timeouts of the start and stop actions.
    to_answer: the timeout of the monitor at depth 10, which checks banners.
    """
    def run(action: Callable[[MailServer], None]) -> Callable[[Call, Machine], None]:
        def handler(call: Call, machine: Machine) -> None:
            server = server_class(call, machine)
            renames.inherit(call, machine, server.bare_group)
            action(server)

        return handler

    return (Action("start", run(start), timeout=to_start),
            Action("stop", run(stop), timeout=to_stop),
            Action("monitor", run(monitor), timeout=60, interval=30, depth=0),
            Action("monitor", run(monitor), timeout=to_answer, interval=120, depth=10),
            Action("reload-agent", reload_agent, timeout=20))


def with_fencing(node_findings: Findings = lambda call, machine: ()) -> Findings:
    """Return an agent's findings. In a cluster, they begin with the start's check of STONITH."""
    def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
        if call.in_cluster:
            try:
                require_fencing(call, machine)
            except errors.MailhaError as error:
                yield error
        yield from node_findings(call, machine)

    return findings
