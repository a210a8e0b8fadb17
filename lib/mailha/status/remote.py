# SPDX-License-Identifier: GPL-2.0-or-later
"""Get the report on either node. The standby queries the active node over SSH."""

from __future__ import annotations

from typing import Iterator

from mailha.common import errors
from mailha.flow.result import CRITICAL
from mailha.node.machine import Machine
from mailha.peering import ssh
from mailha.site.records import watch_settings
from mailha.status import gather, report, routed
from mailha.status.gather import View
from mailha.status.report import StatusReport

STATUS_TIMEOUT = 10.0
"""Timeout for the active node's answer, in seconds."""

PROBE_TIMEOUT = 180.0
"""Timeout for the active node's answer if it must first run a new probe, in seconds."""

PROBE_RETRY_DELAYS = (10.0, 30.0, 90.0)
"""Delays between repeated probes, in seconds. After a task such as a switchover, the filters may
still be starting. There are only a few probes, because each may retry a refused password, and
fail2ban counts those attempts.
"""


def fetch(machine: Machine, *, probe: bool = False, hardware: bool = False, here: bool = False
          ) -> StatusReport:
    """Return the report.

    probe: run a new probe and comparison.
    hardware: also query the BMCs.
    here: do not query the other node.
    Raises errors.Failed.
    """
    settings, _ = watch_settings.read(machine)
    view = gather.read_view(machine)
    result, query_error = None, ""
    if isinstance(view, View) and probe:
        for address in view.situation.routed:
            if not here or address.node != view.situation.here:
                routed.test_now(machine, address)
    if isinstance(view, View) and view.is_serving and probe:
        gather.refresh(machine, view, settings, by_hand=True)
        view = gather.read_view(machine)
    elif isinstance(view, View) and view.active and view.active != view.situation.here \
            and not here:
        try:
            result = query_node(machine, view.active, probe=probe)
        except errors.MailhaError as error:
            query_error = f"the state on {view.active}: {error}"
    if result is None:
        result = gather.report(machine, view, settings)
        result.unknown += filter(None, [query_error])
    if hardware and isinstance(view, View):
        gather.add_hardware(machine, view, result, settings)
    return result


def probe_attempts(machine: Machine) -> Iterator[None]:
    """Yield whenever a task should probe, for two minutes. Slow probes shorten the pauses."""
    deadline = machine.clock.monotonic() + sum(PROBE_RETRY_DELAYS)
    yield
    for pause in PROBE_RETRY_DELAYS:
        time_left = deadline - machine.clock.monotonic()
        if time_left <= 0:
            return
        machine.clock.sleep(min(pause, time_left))
        yield


def wait_for_mail_flow(machine: Machine) -> StatusReport:
    """Return the report with a new probe; if mail is refused, try again for two minutes."""
    for _ in probe_attempts(machine):
        result = fetch(machine, probe=True)
        if not any(test.state == CRITICAL for test in result.flow.tests):
            break
    return result


def query_node(machine: Machine, node: str, *, probe: bool) -> StatusReport | None:
    """Return the report of the active node; None if there is no way to log in there.

    Raises errors.MailhaError.
    """
    for output in ssh.run_remote(machine, node, ssh.PROBE if probe else ssh.STATUS,
                                 PROBE_TIMEOUT if probe else STATUS_TIMEOUT, accept=(0, 1, 3, 4)):
        return report.parse(output)
    return None
