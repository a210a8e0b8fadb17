# SPDX-License-Identifier: GPL-2.0-or-later
"""A storage check that cannot be made, because the mail server's configuration is unusable.

The check stands before the address and the MTA. On the last node, a typo would therefore stop even
the MTA. So the check's resource starts as "degraded" there, and its monitor repeats the check.
Until that has passed, the resources behind it launch no service that accesses the data, except the
MTA, whose queue is no subject of the storage policy.
"""

from __future__ import annotations

from typing import Collection

from mailha.agent.declaration import Call, Handler
from mailha.cluster import cib, constraints
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import partial
from mailha.services.partial import Shortfall
from mailha.services.service import Group, Service

CHECK = Service("storage-check", unit="")

CIB_TIMEOUT = 10.0


class StorageGate:
    """The actions of an agent that checks the storage.

    unusable: the error with which its start says that it does not know which paths to check.
    """

    def __init__(
        self, start: Handler, stop: Handler, monitor: Handler, unusable: type[errors.MailhaError]
    ) -> None:
        self._start = start
        self._stop = stop
        self._monitor = monitor
        self._unusable = unusable

    def start(self, call: Call, machine: Machine) -> None:
        """Check the storage. Unfit storage is refused on every node."""
        with partial.starting(call, machine) as shortfall:
            try:
                self._start(call, machine)
            except self._unusable as error:
                if not shortfall.accept([CHECK], error):
                    raise

    def stop(self, call: Call, machine: Machine) -> None:
        """Stop the resource."""
        self._stop(call, machine)
        partial.forget(call, machine)

    def monitor(self, call: Call, machine: Machine) -> None:
        """Repeat the check of the start until it passes, and monitor as usual from then on."""

        def retry(shortfall: Shortfall, deadline: float) -> None:
            try:
                self._start(call, machine)
            except errors.MailhaError as error:
                shortfall.add(CHECK, str(error))

        def check(missing: Collection[str]) -> None:
            if not missing:
                self._monitor(call, machine)

        partial.monitor(call, machine, retry, check)


def hold_back(call: Call, machine: Machine, group: Group, shortfall: Shortfall) -> None:
    """Add the services that must wait for a storage check to the shortfall.

    Raises errors.Failed if that is the whole group, or if the start must fail.
    """
    states = partial.of_all_resources(machine)
    unchecked = {resource for resource, state in states.items() if CHECK.name in state.missing}
    held = [service for service in group.services if service.touches_data and not service.is_mta]
    if not unchecked or not held:
        return
    configuration = cib.read(machine, min(CIB_TIMEOUT, call.time_left() / 4))
    for resource in sorted(unchecked & constraints.needed_by(configuration, [call.resource])):
        cause = states[resource].missing[CHECK.name]
        error = errors.Failed(f"'{resource}' has not accepted the storage: {cause}")
        if len(held) == len(group.services) or not shortfall.accept(held, error):
            raise error
