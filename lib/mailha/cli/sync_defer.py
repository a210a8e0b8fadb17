# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha sync defer``: the program of mailha-deferral.service. See mailha.sync.deferral."""

from __future__ import annotations

from typing import Callable

from mailha.cluster import cib
from mailha.cluster.stonith import COROSYNC
from mailha.common import errors
from mailha.node.deliveries import EXIM_UNITS
from mailha.node.machine import Machine
from mailha.node.systemd import notify
from mailha.products.postfix import soft_bounce
from mailha.services import flush_request, partial
from mailha.sync import deferral
from mailha.sync.standby import StandbyWatch

POLL_INTERVAL = 0.3
"""Postfix waits at least a second before it reads a changed main.cf, so the copy is in time."""

CHECK_INTERVAL = 5.0
"""Seconds between two checks of the running instances and of the cluster's resources."""

CIB_TIMEOUT = 1.0
TIMEOUT = 10.0


def defer_until_current(machine: Machine, log: Callable[[str], None]) -> None:
    """Defer mail until this node is up to date. Raises errors.Failed.

    With an MTA outside the cluster, keep running, and defer again whenever that is in doubt.
    """
    watch = StandbyWatch(machine)

    def has_reason() -> bool:
        watch.poll()
        lacks_service = partial.requests_deferral(machine)
        return watch.is_in_doubt or lacks_service or deferral.is_requested(machine)

    if has_reason():
        _begin(machine, log)
    notify("READY=1")
    while watch.is_needed or deferral.is_active(machine):
        if deferral.is_active(machine):
            _keep_up(machine, has_reason, log)
            _end(machine, log)
        machine.clock.sleep(POLL_INTERVAL)
        if has_reason():
            _begin(machine, log)


def _begin(machine: Machine, log: Callable[[str], None]) -> None:
    deferral.activate(machine)
    soft_bounce.prepare(machine)
    log("deferring the mail that this node would reject; 'mailha status' shows the reason")


def _keep_up(machine: Machine, has_reason: Callable[[], bool], log: Callable[[str], None]) -> None:
    applied: list[float | None] = []
    restarted: set[str] = set()
    check_at = 0.0
    while has_reason():
        times = [machine.files.modified(path) for path in soft_bounce.main_files(machine)]
        if times != applied or machine.clock.monotonic() >= check_at:
            soft_bounce.apply(machine, restarted, log)
            _withdraw_removed_resources(machine)
            applied = times
            check_at = machine.clock.monotonic() + CHECK_INTERVAL
        machine.clock.sleep(POLL_INTERVAL)


def _end(machine: Machine, log: Callable[[str], None]) -> None:
    soft_bounce.end(machine)
    deferral.deactivate(machine)
    log("the deferral has ended")
    _run_queues(machine, log)


def _withdraw_removed_resources(machine: Machine) -> None:
    """End the requests of the resources that the cluster no longer has: nothing else would."""
    removed = deferral.requesters(machine)
    if not removed:
        return
    try:
        configuration = cib.read(machine, CIB_TIMEOUT)
        removed = [name for name in removed if cib.find(configuration, name) is None]
    except errors.Failed:
        if machine.files.exists(COROSYNC):
            return
    for resource in removed:
        deferral.withdraw(machine, resource)


def _run_queues(machine: Machine, log: Callable[[str], None]) -> None:
    """Let the MTA deliver or return the messages that it has kept."""
    flush_request.send(machine, log)
    for unit in machine.systemd.active(EXIM_UNITS, timeout=TIMEOUT):
        # Exim's daemon starts a queue run after a reload.
        machine.children.run(["systemctl", "reload", "--no-block", unit], timeout=TIMEOUT)
