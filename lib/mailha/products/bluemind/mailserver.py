# SPDX-License-Identifier: GPL-2.0-or-later
"""What is particular about BlueMind among the mail servers: what its start needs and asks, and when
missing services are left alone.
"""

from __future__ import annotations

import shlex

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.bluemind import group as bluemind_group
from mailha.products.bluemind import monitor, profile, state, units
from mailha.products.bluemind.validation import BlueMindExamination
from mailha.products.cyrus import damaged_mailboxes
from mailha.services import banners, managers, synchronous, updating
from mailha.services.banners import BadGreeting
from mailha.services.evidence import Health
from mailha.services.mailserver import MailServer
from mailha.services.parameters import disk_timeout
from mailha.services.release import VersionCheck
from mailha.services.service import Group, Service

# The packages of the services in dpkg and rpm.
_PACKAGES = ("bm-*", "postgresql*", "postfix*", "nginx*")
_WANTS = f"/etc/systemd/system/{profile.TARGET}.wants"
# Members of the target that run on every node and touch no data.
_EVERYWHERE = ("bm-pimp.service", "bm-iptables.service")
# Timeout of bm-pimp in seconds. It reads the size of the node's memory and writes a few files.
_LONGEST_PIMP = 60.0
_PAUSE = 0.1
# Levels of directories down to a letter of BlueMind 5: by_hash/1/2/FILE.
_LEVELS = 3
# Seconds for which bm-core may be in the state NOT_INSTALLED while it starts.
_LONGEST_NOT_INSTALLED = 10.0


class BlueMind(MailServer):
    """One call of ocf:mailha:bluemind."""

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine)
        self._version: Version | None = None
        self._state = ""
        self._not_installed_since: float | None = None

    # Its services

    def bare_group(self) -> Group:
        """Return the group of all services that can run here, whatever release is installed."""
        return bluemind_group.bare_group(self.call, self.machine)

    def unrecorded_group(self) -> Group:
        """Return the group of the installed release, without what has been disabled."""
        return bluemind_group.unrecorded_group(self.call, self.machine)

    def is_complete(self, recorded: set[str]) -> bool:
        """Tell whether a record names all services; where the parameter names none, it does."""
        named = self.call.parameters["services"]
        return not named or recorded == set(named)

    def examine(self) -> Group:
        """Return the group as this node would run it."""
        examination = BlueMindExamination(self.call, self.machine)
        group = examination.examine()
        self._version = examination.version
        return group

    def release(self, group: Group) -> VersionCheck | None:
        """Return the release to check, None without bm-core, which upgrades the database."""
        if self._version is None or all(each.name != profile.CORE for each in group.services):
            return None
        return VersionCheck(self.call, self.machine, self._version, product="BlueMind",
                            software=profile.SOFTWARE)

    # Its start

    def make_room(self, group: Group) -> None:
        """Prepare the directories of letters and the memory of the Java machines for bm-core."""
        if any(each.name == profile.CORE for each in group.services):
            self._make_letters_synchronous()
            self._divide_memory()

    def _make_letters_synchronous(self) -> None:
        """Keep a power cut from emptying the latest letters. A failure is only logged."""
        for path in profile.of_release(self._version.release).unsynced if self._version else ():
            try:
                synchronous.write_at_once(self.machine, path, _LEVELS, disk_timeout(self.call))
            except errors.MailhaError as error:
                self.call.log.warning(str(error))

    def _divide_memory(self) -> None:
        """Let bm-pimp divide the memory of this node among the Java machines.

        bluemind.target would have started it. A failure is only logged: there are default sizes.
        """
        systemd, clock = self.machine.systemd, self.machine.clock
        timeout = disk_timeout(self.call)
        try:
            pimp = systemd.units([profile.PIMP], timeout=timeout)[profile.PIMP]
            if pimp.load != "loaded" or pimp.active == "active":
                return
            systemd.reset_failed(profile.PIMP, timeout=timeout)
            job = systemd.start(profile.PIMP, timeout=timeout)
            end = clock.monotonic() + min(_LONGEST_PIMP, self.call.left() / 4)
            while systemd.job_state(job, timeout=timeout) and clock.monotonic() < end:
                clock.sleep(_PAUSE)
        except errors.MailhaError as error:
            self.call.log.warning(f"{profile.PIMP} did not size the memory of the Java machines: "
                                  f"{error.reason}")

    def ask(self, service: Service, timeout: float) -> None:
        """Raise errors.Failed as long as a service does not work.

        bm-core is checked by its state, the others by their greetings. Greetings that BlueMind
        refuses in an administrative state are left out.
        """
        machine = self.machine
        without: tuple[str, ...] = ()
        if service.name == profile.CORE:
            self._state = state.ask(machine, timeout)
            if self._state in state.ADMINISTRATIVE:
                without = monitor.REFUSED_MEANWHILE
            elif self._state == state.NOT_INSTALLED:
                self._refuse_to_initialise()
            if self._state not in ("", state.RUNNING, *state.ADMINISTRATIVE):
                raise errors.Failed(f"bm-core is in the state {self._state}")
        elif self._state in state.ADMINISTRATIVE:
            without = monitor.REFUSED_MEANWHILE
        try:
            banners.check(machine, service, timeout, without)
        except BadGreeting:
            if service.name == profile.CORE or without:
                raise
            # bm-core may be in another resource, or have changed its state since.
            try:
                now = state.ask(machine, timeout)
            except state.Mute:
                now = ""
            if now not in state.ADMINISTRATIVE:
                raise
            self._state = now
            banners.check(machine, service, timeout, monitor.REFUSED_MEANWHILE)
        state.require_saslauthd(machine, service)

    def _refuse_to_initialise(self) -> None:
        """Raise errors.NotAllowedHere once bm-core has been NOT_INSTALLED for some seconds.

        The timeout of a start is minutes, in which any visitor could initialise it.
        """
        now = self.machine.clock.monotonic()
        if self._not_installed_since is None:
            self._not_installed_since = now
        if now - self._not_installed_since >= _LONGEST_NOT_INSTALLED:
            raise errors.NotAllowedHere(
                "bm-core says that it is not installed (state NOT_INSTALLED): its database does "
                "not know this installation, and anybody could begin a new one",
                remedy=f"compare {self.call.parameters['config_dir']}/mcast.id with that of the "
                       "node that ran last, and see which database bm-core has been given")

    def explain(self, service: Service, release: VersionCheck | None) -> str:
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
                        f"{bluemind_group.marker(self.call, service.unit)} is there")
            return f"systemd has skipped its start over a condition: see 'systemctl status " \
                   f"{shlex.quote(service.unit)}'"
        message = managers.last_line(self.machine, service.unit, self.begin)
        if unit is not None and unit.result != "success":
            return f"{message} (systemd: {unit.result})" if message else f"systemd: {unit.result}"
        return message

    def end(self, group: Group) -> None:
        """Start the mending of Cyrus's mailboxes.

        Warn of an administrative state, and of unknown members of bluemind.target.
        """
        damaged_mailboxes.start_mending(self.call, self.machine, group)
        if self._state in state.ADMINISTRATIVE:
            self.call.log.warning(monitor.administrative(self._state).reason)
        if all(each.name != profile.CORE for each in group.services):
            return
        known = {name for fixed in profile.SERVICES.values()
                 for name in units.candidates(self.machine, fixed)} | set(_EVERYWHERE)
        unknown = [name for name in self.machine.files.names(_WANTS) if name not in known]
        if unknown:
            self.call.log.warning(
                f"{profile.TARGET} wants {', '.join(unknown)}, which this resource does not know "
                "and leaves to systemd")

    # Its monitor

    def check_state(self, group: Group, seen: list[Health]) -> errors.Degraded | None:
        """Return what degrades the state of bm-core, None if it is RUNNING or not in the group."""
        return monitor.check_state(self.call, self.machine, seen)

    def check_answers(self, group: Group, seen: list[Health]) -> None:
        """Read greetings and the index's health, record the version, report closed mailboxes."""
        monitor.deep_check(self.call, self.machine, group, seen)
        damaged_mailboxes.require_open(self.machine, group, disk_timeout(self.call))

    def excuse(self, group: Group, seen: list[Health]) -> errors.Degraded | None:
        """Return that an update of packages is under way, None if there is none.

        Heap dumps are reported before a recovery ends the processes that wrote them, and the
        version that runs is recorded before another node may take over.
        """
        call, machine = self.call, self.machine
        monitor.report_heap_dumps(call, machine, seen)
        monitor.record_version(call, machine, seen)
        why = updating.excuse(machine, group.resource, _PACKAGES,
                              longest=call.parameters["update_timeout"],
                              timeout=max(1.0, call.left() / 4))
        if not why:
            return None
        missing = ", ".join(each.service.name for each in seen if not each.serves)
        return errors.Degraded(f"{missing} does not serve, while {why}")

    # Its stop

    def group_to_stop(self) -> Group:
        """Return the group with the mending of mailboxes, which ends before Cyrus does."""
        return damaged_mailboxes.with_mending(self.bare_group())
