# SPDX-License-Identifier: GPL-2.0-or-later
"""Flush the queue after a start, when the services that Postfix needs are listening.

After a few refused connections Postfix suspends a transport, also for new mail. A deferred message
waits the longer the older it is. A flush ends both delays. It also retries all outgoing mail, so it
is never repeated unless another service has come up.
"""

from __future__ import annotations

import functools
import math
from typing import Callable, Sequence

from mailha.node.machine import Machine
from mailha.node.sockets import ports_and_paths
from mailha.products.postfix import dependencies, instances
from mailha.products.postfix.instances import TIMEOUT, PostfixInstance
from mailha.services import contents, flush_request

MAX_DELAY = 30.0
"""Guarantee: a service that stays down delays the flush by at most this many seconds."""

GIVE_UP_AFTER = 3600.0

POLL_INTERVAL = 2.0


def flush_when_ready(machine: Machine, log: Callable[[str], None]) -> None:
    """Flush the queue once, and again for a service that comes later. Raises errors.Failed."""
    clock, running = machine.clock, instances.running(machine)
    awaited = _awaited_services(machine, running)
    deadline = clock.monotonic() + GIVE_UP_AFTER
    flush_at = clock.monotonic() + MAX_DELAY
    while clock.monotonic() < deadline:
        for name, is_listening in list(awaited.items()):
            if is_listening():
                del awaited[name]
                flush_at = min(flush_at, clock.monotonic() + MAX_DELAY)
        # A message that has just been refused must reach the deferred queue before the flush.
        clock.sleep(POLL_INTERVAL)
        if not flush_request.is_postfix_running(machine):
            return
        if not awaited or clock.monotonic() >= flush_at:
            for instance in running:
                log(_flush(machine, instance))
            if not awaited:
                return
            log(f"waiting for {', '.join(awaited)}")
            flush_at = math.inf


def _awaited_services(
    machine: Machine, running: Sequence[PostfixInstance]
) -> dict[str, Callable[[], bool]]:
    """Return a test for each service that a delivery may need.

    Postfix's settings name neither a filter that a table selects, nor the virus scanner behind a
    filter. So each listening unit of the site counts, too.
    """
    awaited: dict[str, Callable[[], bool]] = {}
    for instance in running:
        for service in dependencies.services(instance):
            awaited[service.address] = functools.partial(_accepts, instance, service.address)
    if machine.files.exists(contents.FILE):
        for unit in contents.read(machine).units:
            if unit.listens:
                awaited[unit.name] = functools.partial(_listens, machine, unit)
    return awaited


def _accepts(instance: PostfixInstance, address: str) -> bool:
    try:
        dependencies.connect(instance, address).close()
    except OSError:
        return False
    return True


def _listens(machine: Machine, unit: contents.SiteUnit) -> bool:
    return unit.listens_on_any(ports_and_paths(machine.sockets))


def _flush(machine: Machine, instance: PostfixInstance) -> str:
    if instance.settings.get("defer_transports"):  # a flush would send that mail, too
        return f"the queue of {instance.directory} is not flushed, because defer_transports is set"
    machine.children.run(instance.command("postqueue", "-f"), timeout=TIMEOUT)
    return f"flushed the queue of {instance.directory}"
