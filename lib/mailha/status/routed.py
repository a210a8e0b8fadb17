# SPDX-License-Identifier: GPL-2.0-or-later
"""Get a new outside test of the addresses that a command moves, on either node."""

from __future__ import annotations

import contextlib

from mailha.cluster import cib, pacemaker
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.peering import ssh
from mailha.site.observe import routed
from mailha.site.observe.routed import RoutedAddress

TIMEOUT = 30.0
POLL_INTERVAL = 2.0


def read(machine: Machine) -> list[RoutedAddress]:
    """Return the present state. Raises errors.Failed."""
    return routed.read(machine, cib.read(machine, TIMEOUT), pacemaker.status(machine, TIMEOUT))


def test_now(machine: Machine, address: RoutedAddress) -> None:
    """Make the standby test an address. If that is impossible, its last result stays."""
    if not address.is_tested:
        return
    with contextlib.suppress(errors.MailhaError):
        here = pacemaker.own_name(machine, TIMEOUT)
        if here != address.node:
            routed.test_from_outside(machine, address, here)
            return
        for node in set(pacemaker.status(machine, TIMEOUT).online) - {here}:
            next(ssh.run_remote(machine, node, ssh.PROBE, TIMEOUT, accept=(0, 1, 3, 4)), None)


def wait_for_arrival(machine: Machine) -> RoutedAddress | None:
    """Wait for the provider. Return an address that has not arrived in time, if there is one."""
    begin, pending = machine.clock.monotonic(), read(machine)
    while pending:
        for address in pending:
            test_now(machine, address)
        pending = [address for address in read(machine) if not address.has_arrived]
        for address in pending:
            if machine.clock.monotonic() - begin > address.timeout:
                return address
            machine.clock.sleep(POLL_INTERVAL)
    return None
