# SPDX-License-Identifier: GPL-2.0-or-later
"""The services that a machine needs for itself, whatever their names, and their files.

A service that is wrongly given to the machine is missing after a failover. So no evidence counts
for a program that listens on a mail port.
"""

from __future__ import annotations

import glob
import os
import re
from typing import Iterable, Sequence

from mailha.node.machine import Machine
from mailha.site.inventory import units
from mailha.site.inventory.packages import MACHINE, PackageDatabase, matcher
from mailha.site.inventory.places import matches, read_text
from mailha.site.inventory.units import InventoryUnit

_MAIL_PORTS = {24, 25, 110, 143, 465, 587, 993, 995}

_PAM_FILES = ("sshd", "login", "sudo", "su", "common-*", "system-auth", "password-auth")
_LOGIN_DAEMONS = {"sss": "sssd", "ldap": "nslcd", "winbind": "winbind", "nis": "ypbind",
                  "oddjob_mkhomedir": "oddjobd"}
"""The daemons of NSS and PAM modules, which may be built from another source package."""
_MODULE = re.compile(r"/(?:libnss|security/pam)_(\w+)\.so[.\d]*$")

_is_machine_device = matcher(["/dev/net/tun", "/dev/ppp", "/dev/watchdog*", "/dev/ipmi*",
                              "/dev/usb/hiddev*", "/dev/vport*"])
"""A tunnel, a watchdog, the BMC, a UPS, the hypervisor."""

_CHANGES_MACHINE = re.compile(
    r"(?m)^[^#\n]*?(?<![\w.-])(ip6?tables-restore|ip6?tables +(-w +)?-[PF]|nft +-f|wg-quick +up|"
    r"ip +(-[46] +)?(route|rule|addr|address|link|tunnel) +(add|replace)|"
    r"cryptsetup +(open|luksOpen)|iscsiadm|ethtool +-[sKG])\b")


def for_logins(machine: Machine, database: PackageDatabase, all_units: Sequence[InventoryUnit]
               ) -> set[str]:
    """Return the families that NSS or PAM need. Both the machine and the mail users need them."""
    modules: set[str] = set()
    for sources in re.findall(r"(?m)^[ \t]*(?:passwd|group|shadow|sudoers):([^#\n]*)",
                              read_text(machine, "/etc/nsswitch.conf")):
        modules.update(sources.split())
    for path in matches(machine, *(f"/etc/pam.d/{name}" for name in _PAM_FILES)):
        modules.update(re.findall(r"(?m)^[^#\n]*\bpam_(\w+)\.so", read_text(machine, path)))
    providers = set()
    for path, owners in database.owners.items():
        match = _MODULE.search(path) if ".so" in path else None
        if match and match[1] in modules:
            providers.add(database.packages[owners[0]].source)
    daemons = {f"{_LOGIN_DAEMONS[name]}.service" for name in modules if name in _LOGIN_DAEMONS}
    return {unit.family for unit in all_units if not unit.of_system
            and (unit.source in providers or unit.name in daemons)} - _serving_mail(all_units)


def for_machine(machine: Machine, all_units: Sequence[InventoryUnit]) -> set[str]:
    """Return the families that the machine's disks, network, resolver, hardware or SSH need."""
    resolvers = {f"{address}:53" for address in re.findall(
        r"(?m)^nameserver\s+(127\.\S+)", read_text(machine, "/etc/resolv.conf"))}
    resolvers |= {"0.0.0.0:53"} if resolvers else set()
    candidates = {unit.name: unit for unit in all_units if not unit.of_system}
    families = {unit.family for unit in candidates.values() if unit.is_prerequisite
                or resolvers.intersection(unit.listens) or _configures_machine(machine, unit)}
    for pid, name in units.processes(machine):
        if name in candidates and any(_is_machine_device(path)
                                      for path, _ in units.open_files(machine, pid)):
            families.add(candidates[name].family)
    return families - _serving_mail(all_units)


def _serving_mail(all_units: Iterable[InventoryUnit]) -> set[str]:
    return {unit.family for unit in all_units if unit.ports & _MAIL_PORTS}


def _configures_machine(machine: Machine, unit: InventoryUnit) -> bool:
    """Return True for a boot script that sets up the firewall, routes or disks."""
    return not unit.daemon and not unit.triggered and (unit.oneshot or unit.active) and any(
        _CHANGES_MACHINE.search(read_text(machine, path)) for path in (unit.file, *unit.programs))


def files_of(machine: Machine, database: PackageDatabase, staying: Iterable[InventoryUnit]
             ) -> list[str]:
    """Return the programs, settings and data of the machine's services that no package lists.

    A directory among a service's arguments does not count: a backup agent may name the mail.
    """
    paths = []
    for unit in staying:
        if unit.package and database.packages[unit.package].kind == MACHINE:
            paths += matches(machine, f"/etc/{glob.escape(unit.family)}")
        if unit.package or not unit.file.startswith(("/etc/", "/usr/", "/lib/")):
            continue
        text, name = read_text(machine, unit.file), glob.escape(unit.family)
        paths += matches(machine, *(f"{parent}/{name}" for parent in (
            "/etc", "/etc/default", "/etc/cron.d", "/usr/local", "/var/lib")),
            f"/etc/{name}.conf", f"/etc/cron.d/{name}[-_]*")
        paths += [f"/var/lib/{state}" for state in re.findall(r"(?m)^StateDirectory=(\S+)", text)]
        paths += unit.programs
        for source in (unit.file, *unit.programs):
            named = re.findall(r"(?<![\w/.])(?:/usr/local)?/etc/[\w./@+-]+",
                               "" if database.owner(source) else read_text(machine, source))
            # Files that have other users, such as /etc/aliases, do not have the service's name.
            paths += [path for path in named if os.path.isfile(machine.root + path)
                      and (unit.family in path or source == unit.file and path.count("/") > 2
                           and os.path.dirname(path) not in database.owners)]
    return sorted({path for path in paths if not database.owner(path)} - {"/etc/mailha"})
