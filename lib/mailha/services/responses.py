# SPDX-License-Identifier: GPL-2.0-or-later
"""What a monitor does about bad banners: a restart needs evidence that it can help.

* The port is closed, or a process is stopped by a signal: recover at once.
* The service is full or slow, replies, or has banned the monitor: "degraded" without a time limit.
* No cause is found: "degraded" until silence.py counts the service as hung.
"""

from __future__ import annotations

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.machine import Machine
from mailha.services import banners, causes, restarts, silence
from mailha.services.banners import BadBanner, BadBanners
from mailha.services.causes import CauseFinder, Obstacle
from mailha.services.service import Group, Service


class Responses:
    """One monitor's check of the banners. Call read(), investigate() and conclude() in that order.

    failures: the bad banners for which no cause is known so far.
    """

    def __init__(
        self,
        call: Call,
        machine: Machine,
        group: Group,
        find_cause: CauseFinder,
        skipped_protocols: tuple[str, ...] = (),
    ) -> None:
        self.failures: BadBanners = []
        self._call = call
        self._machine = machine
        self._group = group
        self._find_cause = find_cause
        self._skipped = skipped_protocols
        self._causes: list[errors.Degraded] = []

    def read(self, services: list[Service]) -> None:
        """Read each banner once."""
        self.failures += banners.check_all(self._call, self._machine, services, self._skipped)

    def investigate(self) -> None:
        """Retry the bad banners, and search for their causes. A full service is not retried."""
        self._explain(Obstacle)
        self.failures = banners.retry(self._call, self._machine, self.failures, self._skipped)
        self._explain(errors.Degraded)

    def _explain(self, kind: type[errors.Degraded]) -> None:
        """Remove the failures that have a cause of this kind."""
        unexplained = []
        while self.failures:
            service, error = self.failures.pop(0)
            cause = self._cause_of(service, error)
            if not isinstance(cause, kind):
                unexplained.append((service, error))
                continue
            self._causes.append(cause)
            # A hung server fills its limits too, so read the banners of its other protocols.
            if error.cause != "slow" and self._call.time_left() >= 2 * banners.TIMEOUT:
                self.read([_without(service, error.address.protocol)])
        self.failures = unexplained

    def _cause_of(self, service: Service, error: BadBanner) -> errors.Degraded | None:
        try:
            if causes.describe_stopped_process(self._machine, service):
                return None
            return self._find_cause(service, error)
        except errors.MailhaError as problem:
            self._call.log.warning(f"cannot check whether {service.name} is only full: {problem}")
            return None

    def conclude(self) -> None:
        """Return normally if all is well. Raises errors.Degraded or errors.Failed."""
        call, machine, group = self._call, self._machine, self._group
        silent = {service.name for service, _ in self.failures}
        for service in group.services:
            if service.name not in silent:
                silence.timer(call, machine, service.name).reset()
        broken, tolerated = [], []
        for service, error in self.failures:
            seconds = silence.timer(call, machine, service.name).seconds()
            if stopped := causes.describe_stopped_process(machine, service):
                error.reason = f"{stopped}: {error.reason}"
            finding = silence.tolerate(machine, error.reason, seconds, default_path(service.unit))
            if stopped or error.is_down or finding is None:
                broken.append((service, error))
            else:
                tolerated.append(finding)
        recover(call, machine, group, broken, self._skipped)
        findings = [*self._causes, *tolerated]
        if findings:
            raise errors.Degraded("; ".join(dict.fromkeys(map(str, findings))))


def recover(
    call: Call,
    machine: Machine,
    group: Group,
    broken: BadBanners,
    skipped_protocols: tuple[str, ...] = (),
) -> None:
    """Restart hung services individually, or else raise errors.Failed or errors.Degraded."""
    broken = restarts.kill_and_retry(call, machine, group, broken, skipped_protocols)
    if not broken:
        return
    text = "; ".join(error.reason for _, error in broken)
    required = [error for service, error in broken if group.required(service)]
    if not required:
        raise errors.Degraded(f"optional services do not respond: {text}")
    if any(error.is_down for error in required):
        raise errors.Failed(text)
    raise silence.recover(call, machine, text)


def _without(service: Service, protocol: str) -> Service:
    """Return the service without the addresses of one protocol."""
    addresses = [*service.listens, *service.extra_banners]
    return service._replace(
        listens=[address for address in addresses if address.protocol != protocol], extra_banners=()
    )
