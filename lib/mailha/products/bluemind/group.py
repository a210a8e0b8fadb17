# SPDX-License-Identifier: GPL-2.0-or-later
"""Build the BlueMind services of a resource from its parameters, the release and the units."""

from __future__ import annotations

from typing import Mapping

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.systemd import SystemdUnavailable
from mailha.products.bluemind import configuration, profile, units
from mailha.products.bluemind.profile import ReleaseProfile
from mailha.services import records
from mailha.services.parameters import disk_timeout
from mailha.services.service import DIRECT, SYSTEMD, Group, Service

_AUTO = "auto"
LMTPD = "lmtpd"


def bare_group(call: Call, machine: Machine) -> Group:
    """Return the group of all services that can run here, whatever release is installed.

    This is enough for a stop to find the group's processes without the record that the start action
    writes to /run. The group includes services that the administrator has disabled, because they
    may still be running.
    """
    return _group(call, machine, profile.SERVICES)


def unrecorded_group(call: Call, machine: Machine) -> Group:
    """Return the group for a probe, or for a monitor whose record is lost.

    Services that the administrator has disabled are left out, unless they are running.
    """
    release_profile = release(call, machine)
    group = records.without_others(call, machine, _group(call, machine, services(release_profile)))
    if call.parameters["require_mount"]:
        mounted = units.mounted_here(machine, release_profile.directories, disk_timeout(call))
        # Count a service as touching the data only if its data is mounted here. Every Debian system
        # has a local Postfix, and a probe that reported it on the standby would cause a restart of
        # the service on the active node.
        group = group._replace(services=[
            entry._replace(touches_data=entry.touches_data
                           and units.may_touch(release_profile.directories, mounted, entry.name))
            for entry in group.services])
    return group._replace(services=[
        entry for entry in group.services if not is_disabled(call, machine, entry.unit)
        or machine.cgroups.populated(default_path(entry.unit))])


def version(call: Call, machine: Machine) -> Version:
    """Return the version of BlueMind on this node, from its package or the 'version' parameter.

    Raises errors.NotInstalled, or errors.NotAllowedHere if the two contradict each other.
    """
    parameter = call.parameters["version"]
    if parameter == _AUTO:
        return configuration.installed_version(machine, disk_timeout(call))
    configured = Version(parameter)
    try:
        packaged = configuration.installed_version(machine, disk_timeout(call))
    except errors.NotInstalled:
        return configured
    if packaged.release != configured.release:
        raise errors.NotAllowedHere(
            f"the package {profile.PACKAGE} {packaged} is installed on this node, but the "
            f"'version' parameter is {parameter}",
            remedy="set version=auto, or set it to the installed release")
    return packaged


def release(call: Call, machine: Machine) -> ReleaseProfile:
    """Return the profile of the installed release, or the latest profile if that is unknown."""
    try:
        return profile.of_release(version(call, machine).release)
    except errors.MailhaError:
        # The guess does little harm, because only bm-core's ports depend on the release.
        return profile.RELEASES[-1]


def services(release: ReleaseProfile) -> dict[str, Service]:
    """Return the services of a release plus bm-lmtpd, which some 5.x releases reintroduced."""
    by_name = dict(release.services)
    if LMTPD not in by_name:
        by_name[LMTPD] = profile.SERVICES[LMTPD]
    return by_name


def service(template: Service, unit: str, *, lmtp_apart: bool = False) -> Service:
    """Return one service, using the unit name that it has on this node.

    lmtp_apart: True if bm-lmtpd exists, so that bm-core does not serve LMTP.
    """
    addresses = [address for address in template.extra_banners
                 if not (lmtp_apart and template.name == profile.CORE
                         and address.protocol == "lmtp")]
    return template._replace(unit=unit, extra_banners=addresses, min_uptime=profile.MIN_UPTIME)


def disabled_marker_path(call: Call, unit: str) -> str:
    """Return the file that an administrator creates to disable a unit (ConditionPathExists=!)."""
    return f"{call.parameters['config_dir']}/{unit[:-len('.service')]}.disabled"


def is_disabled(call: Call, machine: Machine, unit: str) -> bool:
    """Return True if the administrator has disabled the unit. Raises errors.Failed."""
    return machine.files.exists(disabled_marker_path(call, unit))


def _group(call: Call, machine: Machine, available: Mapping[str, Service]) -> Group:
    """Return the group of the available services that exist on this node."""
    configured_names = call.parameters["services"]
    selected = {name: available.get(name, profile.SERVICES[name])
                for name in configured_names or available}
    unit_names: dict[str, str] = {}
    present = set(selected)
    try:
        unit_states = units.find(machine, selected, disk_timeout(call))
        unit_names = {name: unit.name for name, unit in unit_states.items()}
        if not configured_names:
            present = {name for name, unit in unit_states.items() if unit.load != "not-found"}
            # Every BlueMind has bm-core, so a probe always checks it.
            present.add(profile.CORE)
    except SystemdUnavailable:
        unit_names = {name: _running_unit(machine, template) for name, template in selected.items()}
    group = Group(call.resource, SYSTEMD if machine.systemd.running() else DIRECT,
                  [service(template, unit_names[name], lmtp_apart=LMTPD in present)
                   for name, template in selected.items() if name in present],
                  call.parameters["optional_services"])
    return with_programs(call, machine, group)


def with_programs(call: Call, machine: Machine, group: Group) -> Group:
    """Return the group, adding the programs that identify services running outside their units.

    Only the services whose data is mounted on this node get these programs.
    """
    directories = profile.RELEASES[1].directories
    mounted = units.mounted_here(machine, directories, disk_timeout(call)) \
        if call.parameters["require_mount"] else frozenset(directories)
    return group._replace(services=[
        entry._replace(search=tuple(units.programs(machine, entry.name)))
        if units.may_touch(directories, mounted, entry.name) else entry
        for entry in group.services])


def _running_unit(machine: Machine, template: Service) -> str:
    """Return the unit name that has processes, for use when systemd does not respond."""
    names = units.candidates(machine, template)
    return next((name for name in names if machine.cgroups.populated(default_path(name))), names[0])
