# SPDX-License-Identifier: GPL-2.0-or-later
"""The base class for the product-specific behaviour of a mail server agent."""

from __future__ import annotations

from typing import Mapping

from mailha.agent.declaration import Call
from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import banners, causes, managers
from mailha.services.banners import BadBanner
from mailha.services.health import Health
from mailha.services.partial import Shortfall
from mailha.services.release import VersionCheck
from mailha.services.responses import Responses
from mailha.services.service import Group, Service

SETTLING_TIME = 60.0
"""Seconds for which a starting service may turn clients away, or give them a wrong reply."""


class MailServer:
    """One invocation of an agent that runs a mail server.

    start(), stop() and monitor() are the same for all mail servers. Each product subclasses this
    class and overrides the methods that need to behave differently. The first three methods must
    be overridden; all others have a default.

    The services of one resource are called its group. The record is the file in /run in which the
    start action lists the services that it has started (mailha.services.records).

    deadline: when the action must return, according to machine.clock.
    begin: when the start action began to launch services, in seconds since 1970. Older log lines
        do not belong to this start.
    checked_cib: the cluster's configuration, if the start action has read it to check fencing.
    shortfall: during a start, the services that it goes on without.
    validates_while_running: True if the agent's findings are valid for a running server too.
    holds_up_mta: True if the MTA is a later resource, and is_still_starting() recognizes every
        recovery of the data. On the last node, any other slow start is then left to the monitor.
    """

    validates_while_running = False
    holds_up_mta = False

    def __init__(self, call: Call, machine: Machine) -> None:
        self.call = call
        self.machine = machine
        self.deadline = machine.clock.monotonic() + call.time_left()
        self.begin = 0.0
        self.checked_cib: Cib | None = None
        self.shortfall: Shortfall | None = None
        self._bad_banner_since: dict[str, float] = {}

    # Services

    def bare_group(self) -> Group:
        """Return the group from the parameters alone, without reading the product's configuration.

        This is enough for a stop or a probe to find the group's processes when there is no record.
        """
        raise NotImplementedError

    def validate(self) -> Group:
        """Validate this node, and return the group as it would run here. Raises the first error."""
        raise NotImplementedError

    def release(self, group: Group) -> VersionCheck | None:
        """Return the check that compares the installed version with the last one to use the data.

        Return None if every release can read the data of every other. Raises errors.MailhaError.
        """
        raise NotImplementedError

    def unrecorded_group(self) -> Group:
        """Return the group for a probe or a monitor when there is no record of a start."""
        return self.bare_group()

    def is_complete(self, recorded: set[str]) -> bool:
        """Return True if the recorded services are exactly those that the resource names."""
        return recorded == {service.name for service in self.bare_group().services}

    def touches_data(self) -> bool:
        """Return True if two instances of this resource would damage the data."""
        return any(service.touches_data for service in self.bare_group().services)

    # Start (listed in calling order)

    def prepare_start(self, group: Group) -> None:
        """Remove stale files and create what the start needs. Raises errors.Failed."""

    def wait_for_dependencies(self, group: Group) -> bool:
        """Wait for external dependencies. Return True if the node must be validated again.

        Raises errors.ActionTimedOut, or errors.Failed if a stop is requested in the meantime.
        """
        return False

    def environment(self) -> Mapping[str, str]:
        """Return the environment for programs that run without a unit."""
        return {}

    def before_launch(self) -> None:
        """Called after the group is recorded and before any service is started."""

    def check_ready(self, service: Service, timeout: float) -> None:
        """Raise errors.Failed if the service is not ready yet."""
        self.require_banners(service, timeout)

    def require_banners(self, service: Service, timeout: float,
                        skipped_protocols: tuple[str, ...] = ()) -> None:
        """Raise BadBanner unless the service sends its banners, or is known to work without them.

        After a failover all clients connect at once, and can fill the server before the agent does.
        Any other cause that the monitor tolerates counts once it has outlasted the service's start.
        """
        try:
            banners.check(self.machine, service, timeout, skipped_protocols)
        except BadBanner as error:
            try:
                cause = self.find_cause(service, error)
            except errors.MailhaError:
                raise error from None
            if cause is None or isinstance(cause, causes.NotServing):
                raise
            if not isinstance(cause, causes.Obstacle) and not self._has_lasted(service):
                raise
            self.call.log.warning(str(cause))

    def _has_lasted(self, service: Service) -> bool:
        """Return True if a service has had a bad banner for longer than a start would explain."""
        now = self.machine.clock.monotonic()
        since = self._bad_banner_since.setdefault(service.name, now)
        return now >= min(since + SETTLING_TIME, (since + self.deadline) / 2)

    def explain_exit(self, service: Service, release: VersionCheck | None) -> str:
        """Return the log line that explains a dead service or "", or raise a more specific error.

        release: call its retract() method if the service has refused the data.
        """
        return managers.telling_line(self.machine, service.unit, self.begin)

    def is_still_starting(self, group: Group) -> bool:
        """Return True if a slow service is still doing work that a restart would have to repeat.

        A start that has timed out then succeeds with a warning.
        """
        return False

    def after_start(self, group: Group) -> None:
        """Called after the whole group is ready, for example to log warnings."""

    # Monitor

    def as_configured(self, service: Service) -> Service:
        """Return a service with the listeners that its configuration names now.

        Override this if a reload can close a listener. Raises errors.MailhaError.
        """
        return service

    def check_state(self, group: Group, states: list[Health]) -> errors.Degraded | None:
        """Return an error if the running group is degraded. Raise errors.Failed if it failed."""
        return None

    def check_responses(self, group: Group, states: list[Health]) -> None:
        """Connect to every service that passed the other checks, at depth 10 and above.

        Raises errors.Degraded or errors.Failed.
        """
        responses = Responses(self.call, self.machine, group, self.find_cause)
        responses.read([state.service for state in states if state.is_ready])
        responses.investigate()
        responses.conclude()

    def find_cause(self, service: Service, error: BadBanner) -> errors.Degraded | None:
        """Return a cause of a bad banner that no restart removes, or None. A start asks this too.

        Raises errors.MailhaError if the server does not answer, which has the same effect as None.
        """
        return causes.find(self.machine, service, error)

    def question_timeout(self) -> float:
        """Return the seconds for one of the questions that find_cause() asks."""
        return max(1.0, min(5.0, self.call.time_left() / 4))

    def tolerate_outage(self, group: Group, states: list[Health]) -> errors.Degraded | None:
        """Return a reason to treat missing services as degraded instead of failed, or None."""
        return None

    # Stop

    def must_not_interrupt(self, state: Health) -> bool:
        """Return True if the service is doing work that must not be interrupted."""
        return False

    def while_stopping(self, state: Health) -> None:
        """Called at each check of a service that has been asked to stop. It must not raise."""

    def group_to_stop(self) -> Group:
        """Return the services to stop in addition to those that the start action recorded."""
        return self.bare_group()

    def clean_up(self, group: Group) -> None:
        """Remove the files that the services left behind. Any exception is logged as a warning."""
