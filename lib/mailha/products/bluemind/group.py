# SPDX-License-Identifier: GPL-2.0-or-later
"""The services of BlueMind that a resource runs, as its parameters, the installed release and the
units of this node define them.
"""

from __future__ import annotations

from typing import Mapping

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.cgroups import usual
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

    That is enough to find its processes, for a stop without a record. It includes services that the
    administrator has disabled, because they may run all the same.
    """
    return _group(call, machine, profile.SERVICES)


def unrecorded_group(call: Call, machine: Machine) -> Group:
    """Return the group for a probe, or for a monitor whose record is lost.

    It leaves out what the administrator has disabled, unless that runs all the same.
    """
    its = release(call, machine)
    group = records.without_others(call, machine, _group(call, machine, services(its)))
    if call.parameters["require_mount"]:
        here = units.mounted_here(machine, its.directories, disk_timeout(call))
        # Every Debian has a Postfix of its own. While the data is mounted elsewhere it cannot touch
        # it, and a probe that reported it would restart the service on the active node.
        group = group._replace(services=[each._replace(
            touches_data=each.touches_data and units.may_touch(its.directories, here, each.name))
            for each in group.services])
    return group._replace(services=[
        each for each in group.services if not is_disabled(call, machine, each.unit)
        or machine.cgroups.populated(usual(each.unit))])


def version(call: Call, machine: Machine) -> Version:
    """Return the version of BlueMind on this node, from its package or the parameter version.

    Raises errors.NotInstalled, and errors.NotAllowedHere where the two contradict each other.
    """
    said = call.parameters["version"]
    if said == _AUTO:
        return configuration.installed_version(machine, disk_timeout(call))
    named = Version(said)
    try:
        found = configuration.installed_version(machine, disk_timeout(call))
    except errors.NotInstalled:
        return named
    if found.release != named.release:
        raise errors.NotAllowedHere(
            f"the package {profile.PACKAGE} {found} is installed on this node, but the parameter "
            f"version says {said}", remedy="set version=auto, or name the release that is "
                                           "installed")
    return found


def release(call: Call, machine: Machine) -> ReleaseProfile:
    """Return the profile of the installed release, that of the latest one if it is unknown."""
    try:
        return profile.of_release(version(call, machine).release)
    except errors.MailhaError:
        # Only the ports of bm-core depend on it.
        return profile.RELEASES[-1]


def services(release: ReleaseProfile) -> dict[str, Service]:
    """Return the services of a release and bm-lmtpd, which some releases of 5.x have again."""
    found = dict(release.services)
    if LMTPD not in found:
        found[LMTPD] = profile.SERVICES[LMTPD]
    return found


def service(fixed: Service, unit: str, *, lmtp_apart: bool = False) -> Service:
    """Return one service under the name that its unit has on this node.

    lmtp_apart: whether bm-lmtpd exists, so that bm-core has no LMTP.
    """
    asked = [each for each in fixed.asked
             if not (lmtp_apart and fixed.name == profile.CORE and each.protocol == "lmtp")]
    return fixed._replace(unit=unit, asked=asked, settle=profile.SETTLE)


def marker(call: Call, unit: str) -> str:
    """Return the file with which an administrator disables a unit (ConditionPathExists=!)."""
    return f"{call.parameters['config_dir']}/{unit[:-len('.service')]}.disabled"


def is_disabled(call: Call, machine: Machine, unit: str) -> bool:
    """Tell whether the administrator has disabled a unit. Raises errors.Failed."""
    return machine.files.exists(marker(call, unit))


def _group(call: Call, machine: Machine, known: Mapping[str, Service]) -> Group:
    """Return the group of those known services that exist on this node."""
    named = call.parameters["services"]
    wanted = {name: known.get(name, profile.SERVICES[name]) for name in named or known}
    found: dict[str, str] = {}
    present = set(wanted)
    try:
        seen = units.find(machine, wanted, disk_timeout(call))
        found = {name: unit.name for name, unit in seen.items()}
        if not named:
            present = {name for name, unit in seen.items() if unit.load != "not-found"}
            # There is no BlueMind without bm-core, so a probe always checks it.
            present.add(profile.CORE)
    except SystemdUnavailable:
        found = {name: _running_unit(machine, fixed) for name, fixed in wanted.items()}
    group = Group(call.resource, SYSTEMD if machine.systemd.running() else DIRECT,
                  [service(fixed, found[name], lmtp_apart=LMTPD in present)
                   for name, fixed in wanted.items() if name in present],
                  call.parameters["optional_services"])
    return with_programs(call, machine, group)


def with_programs(call: Call, machine: Machine, group: Group) -> Group:
    """Return the group with the programs by which services are found outside of their units.

    Only services get them whose data is mounted here.
    """
    directories = profile.RELEASES[1].directories
    here = units.mounted_here(machine, directories, disk_timeout(call)) \
        if call.parameters["require_mount"] else frozenset(directories)
    return group._replace(services=[
        each._replace(search=tuple(units.programs(machine, each.name)))
        if units.may_touch(directories, here, each.name) else each for each in group.services])


def _running_unit(machine: Machine, fixed: Service) -> str:
    """Return the name of a unit when systemd does not answer: the one that has processes."""
    names = units.candidates(machine, fixed)
    return next((name for name in names if machine.cgroups.populated(usual(name))), names[0])
