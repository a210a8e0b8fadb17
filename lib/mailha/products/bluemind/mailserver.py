# SPDX-License-Identifier: GPL-2.0-or-later
"""The MailServer subclass for BlueMind: prepares and checks a start, and tolerates some outages."""

from __future__ import annotations

import shlex

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.products.bluemind import group as bluemind_group
from mailha.products.bluemind import configuration, monitor, profile, state, units
from mailha.products.bluemind.validation import BlueMindValidation
from mailha.products.cyrus import damaged_mailboxes
from mailha.products.postfix import busy
from mailha.services import contents, guards, managers, synchronous, updating
from mailha.services.banners import BadBanner
from mailha.services.health import Health
from mailha.services.mailserver import MailServer
from mailha.services.parameters import disk_timeout
from mailha.services.release import VersionCheck
from mailha.services.service import Group, Service
from mailha.sync import freshness

# Patterns for the services' packages, for both dpkg and rpm.
_PACKAGES = ("bm-*", "postgresql*", "postfix*", "nginx*")
_WANTS_DIRECTORY = f"/etc/systemd/system/{profile.TARGET}.wants"
# Members of bluemind.target that leave no process.
_ONESHOT_UNITS = (profile.PIMP, profile.FIREWALL, "bm-postgresql-postupgrade.service")
# Timeout for bm-pimp and for bm-iptables, in seconds.
_ONESHOT_TIMEOUT = 60.0
_PAUSE = 0.1
# The number of directory levels above a message file in BlueMind 5: by_hash/1/2/FILE.
_MESSAGE_DIRECTORY_LEVELS = 3
# How many seconds bm-core may spend in the NOT_INSTALLED state while it is starting.
_NOT_INSTALLED_TIMEOUT = 10.0


class BlueMind(MailServer):
    """One invocation of ocf:mailha:bluemind."""

    validates_while_running = True

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine)
        self._validation = BlueMindValidation(call, machine)
        self._core_state = ""
        self._not_installed_since: float | None = None

    # Services

    def bare_group(self) -> Group:
        """Return the group of all services that can run here, whatever release is installed."""
        return bluemind_group.bare_group(self.call, self.machine)

    def unrecorded_group(self) -> Group:
        """Return the group of the installed release, without the disabled services."""
        return bluemind_group.unrecorded_group(self.call, self.machine)

    def is_complete(self, recorded: set[str]) -> bool:
        """Return True if the record matches the 'services' parameter, or the parameter is unset."""
        configured_names = self.call.parameters["services"]
        return not configured_names or recorded == set(configured_names)

    def validate(self) -> Group:
        """Return the group as this node would run it."""
        self._validation = BlueMindValidation(self.call, self.machine)
        return self._validation.validate(self.shortfall)

    def release(self, group: Group) -> VersionCheck | None:
        """Return the version check, or None if the group does not include bm-core."""
        return self._validation.version_check(group)

    # Start

    def prepare_start(self, group: Group) -> None:
        """Load the firewall. For bm-core, prepare the message directories and the memory sizes."""
        if self.call.in_cluster:        # BlueMind's services include Postfix
            freshness.assess_before_start(self.machine, self.call.node, self.call.log.warning,
                                          self.call.time_left() / 8)
        self._run_once(profile.FIREWALL, "close BlueMind's internal ports", only_if_used=True)
        if any(service.name == profile.CORE for service in group.services):
            self._make_messages_synchronous()
            self._run_once(profile.PIMP, "set the memory sizes of the JVMs")

    def _make_messages_synchronous(self) -> None:
        """Keep a power cut from emptying recent messages. A failure is only logged."""
        version = self._validation.version
        for path in profile.of_release(version.release).unsynced if version else ():
            try:
                synchronous.enable(self.machine, path, _MESSAGE_DIRECTORY_LEVELS,
                                   disk_timeout(self.call))
            except errors.MailhaError as error:
                self.call.log.warning(str(error))

    def _run_once(self, name: str, purpose: str, *, only_if_used: bool = False) -> None:
        """Run a unit without a process, unless it is active, and wait for it.

        Normally bluemind.target starts the unit, but the agent does not use that target. A failure
        is only logged, because mail works without the unit.
        """
        systemd, clock = self.machine.systemd, self.machine.clock
        timeout = disk_timeout(self.call)
        try:
            unit = systemd.units([name], timeout=timeout)[name]
            if unit.load != "loaded" or unit.active == "active":
                return
            if only_if_used and not self._is_used(unit):
                return
            systemd.reset_failed(name, timeout=timeout)
            job = systemd.start(name, timeout=timeout)
            end = clock.monotonic() + min(_ONESHOT_TIMEOUT, self.call.time_left() / 4)
            while systemd.job_state(job, timeout=timeout) and clock.monotonic() < end:
                clock.sleep(_PAUSE)
            if systemd.units([name], timeout=timeout)[name].active == "failed":
                raise errors.Failed(f"it has failed; see 'journalctl -u {name}'")
        except errors.MailhaError as error:
            self.call.log.warning(f"{name} did not {purpose}: {error.reason}")

    def _is_used(self, unit: Unit) -> bool:
        """Return False if the administrator has switched a unit off.

        In a pair the site list decides, because the packages have enabled each unit on the standby.
        """
        if self.machine.files.exists(contents.FILE):
            return any(listed.name == unit.name for listed in contents.read(self.machine).units)
        return unit.enabled == "enabled"

    def check_ready(self, service: Service, timeout: float) -> None:
        """Raise errors.Failed if the service is not ready yet.

        This checks the state of bm-core and the banners of all services. While bm-core is in a
        state such as MAINTENANCE, the protocols that BlueMind refuses are skipped.
        """
        machine = self.machine
        behind_proxy = configuration.protocols_behind_proxy(
            machine, self.call.parameters["config_dir"])
        skipped_protocols: tuple[str, ...] = ()
        if service.name == profile.CORE:
            self._core_state = state.query(machine, timeout)
            if self._core_state in state.ADMINISTRATIVE:
                skipped_protocols = monitor.REFUSED_UNLESS_RUNNING
            elif self._core_state == state.NOT_INSTALLED:
                self._refuse_to_initialise()
            if self._core_state not in ("", state.RUNNING, *state.ADMINISTRATIVE):
                raise errors.Failed(f"bm-core is in the state {self._core_state}")
        elif self._core_state in state.ADMINISTRATIVE:
            skipped_protocols = monitor.REFUSED_UNLESS_RUNNING
        try:
            self.require_banners(service, timeout, skipped_protocols + behind_proxy)
        except BadBanner:
            if service.name == profile.CORE or skipped_protocols:
                raise
            # An administrative state may explain the bad banner. Query the state now: bm-core may
            # be in another resource, or its state may have changed since it was read.
            try:
                current = state.query(machine, timeout)
            except state.CoreUnresponsive:
                current = ""
            if current not in state.ADMINISTRATIVE:
                raise
            self._core_state = current
            self.require_banners(service, timeout, monitor.REFUSED_UNLESS_RUNNING)
        state.require_saslauthd(machine, service)

    def _refuse_to_initialise(self) -> None:
        """Raise errors.NotAllowedHere once bm-core has been NOT_INSTALLED for a few seconds.

        In this state any visitor can initialise BlueMind, so do not wait for the start timeout of
        several minutes.
        """
        now = self.machine.clock.monotonic()
        if self._not_installed_since is None:
            self._not_installed_since = now
        if now - self._not_installed_since >= _NOT_INSTALLED_TIMEOUT:
            raise errors.for_the_data(errors.NotAllowedHere(
                "bm-core reports that it is not installed (state NOT_INSTALLED): it lacks "
                "/etc/bm/bm-core.tok, and any visitor could initialise its database",
                remedy="copy that file from the last active node, with its owner and mode"))

    def explain_exit(self, service: Service, release: VersionCheck | None) -> str:
        """Return the last log message of a dead service, or why systemd did not start it."""
        try:
            unit = self.machine.systemd.units(
                [service.unit], timeout=disk_timeout(self.call))[service.unit]
        except errors.MailhaError:
            unit = None
        # systemd reports success for a start that it skips because of a condition.
        if unit is not None and not unit.condition:
            if bluemind_group.is_disabled(self.call, self.machine, service.unit):
                return ("systemd has skipped its start, because "
                        f"{bluemind_group.disabled_marker_path(self.call, service.unit)} exists")
            return "systemd has skipped its start, because a condition failed: see 'systemctl " \
                   f"status {shlex.quote(service.unit)}'"
        message = managers.telling_line(self.machine, service.unit, self.begin)
        if unit is not None and unit.result != "success":
            if not message:
                return f"systemd: {unit.result}; {service.unit} has logged nothing to the journal"
            return f"{message} (systemd: {unit.result})"
        return message

    def after_start(self, group: Group) -> None:
        """Start the repair of damaged Cyrus mailboxes.

        Also warn of an administrative state, and of unknown members of bluemind.target.
        """
        damaged_mailboxes.start_repair(self.call, self.machine, group)
        if self._core_state in state.ADMINISTRATIVE:
            self.call.log.warning(monitor.administrative_state_error(self._core_state).reason)
        if all(service.name != profile.CORE for service in group.services):
            return
        known_units = {name for service in profile.SERVICES.values()
                       for name in units.candidates(self.machine, service)} | set(_ONESHOT_UNITS)
        unknown = [name for name in self.machine.files.names(_WANTS_DIRECTORY)
                   if name not in known_units and not guards.owner(self.machine, name)]
        if unknown:
            self.call.log.warning(
                f"{profile.TARGET} wants {', '.join(unknown)}, which this resource does not know "
                "and leaves to systemd")

    # Monitor

    def check_state(self, group: Group, states: list[Health]) -> errors.Degraded | None:
        """Return an error if bm-core is in the group and its state is degraded."""
        return monitor.check_state(self.call, self.machine, states)

    def check_responses(self, group: Group, states: list[Health]) -> None:
        """Check the banners, the index and the mailboxes, and record the running version."""
        monitor.deep_check(self.call, self.machine, group, states, self.find_cause)
        damaged_mailboxes.require_undamaged(self.machine, group, disk_timeout(self.call))

    def find_cause(self, service: Service, error: BadBanner) -> errors.Degraded | None:
        """Return a common cause, or one that is specific to Postfix or Cyrus."""
        if service.name == "postfix":
            return busy.find_cause(self.machine, service, error, self.question_timeout())
        return super().find_cause(service, error) \
            or monitor.find_full_cyrus(self.machine, service, error)

    def tolerate_outage(self, group: Group, states: list[Health]) -> errors.Degraded | None:
        """Return an error that describes a running package update, or None if there is none.

        This method also reports heap dumps before a recovery kills the processes that wrote them,
        and records the running version before another node can take over.
        """
        call, machine = self.call, self.machine
        monitor.report_heap_dumps(call, machine, states)
        monitor.record_version(call, machine, states)
        update = updating.describe_running_update(machine, group.resource, _PACKAGES,
                                                  longest=call.parameters["update_timeout"],
                                                  timeout=max(1.0, call.time_left() / 4))
        if not update:
            return None
        missing = ", ".join(status.service.name for status in states if not status.is_ready)
        return errors.Degraded(f"{missing} is not available while {update}")

    # Stop

    def group_to_stop(self) -> Group:
        """Return the group with the mailbox repair unit, which stops before Cyrus."""
        return damaged_mailboxes.with_repair_unit(self.bare_group())
