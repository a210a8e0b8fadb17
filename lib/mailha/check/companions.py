# SPDX-License-Identifier: GPL-2.0-or-later
"""Companion services, which run outside the cluster: filters, backups, webmail, cron jobs.

If such a service runs on only one node, it is unavailable after a failover. Operating system
services are ignored.
"""

from __future__ import annotations

import hashlib
import os
from dataclasses import dataclass, field
from fnmatch import fnmatch
from itertools import permutations
from typing import Collection, Iterator, Mapping, NamedTuple, Sequence

from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors, text_files
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node import systemd
from mailha.node.cgroups import default_path
from mailha.node.machine import Machine
from mailha.products.catalog import PRODUCTS, in_cluster
from mailha.products.postfix.listeners import SMTP_PORT

ONE_NODE_FILE = "/etc/mailha/one-node"
"""The names of the companion services that are meant to run on one node only, one per line. `mailha
setup` writes the file on both nodes."""

TIMEOUT = 10.0
"""Timeout for each systemd query, in seconds. systemd is slow on a busy machine."""

BOOT_LINK_DIRECTORIES = ("/etc/systemd/system", "/run/systemd/generator.late")
"""The directories with links to the units that start at boot. The second is for init scripts."""

SYSTEM_UNITS = """
    *getty* accounts-daemon acpid alsa* apparmor* apport* apt-* atd auditd autovt@* blk-availability
    bluetooth booth* btrfs* chrony* cloud-* cockpit* colord console-setup* containerd corosync*
    crm_* cron* cryptdisks* csync2* cups* dbus* ddclient debug-shell dlm* dmraid* dnf-* dpkg-*
    dracut* drbd* e2scrub* edac* emergency finalrd firewalld firmware* fstrim* fwupd* gdm* gpm
    gssproxy haveged hawk* hddtemp hv-* hv_* hwclock* hyperv* ifup* initial-setup* insights*
    ip6tables ipmi* iptables irqbalance iscsi* kdump* kexec* keyboard-setup* kmod* ksm* lightdm
    lm-sensors logd logrotate* lvm2* mailha-* man-db* mcelog* mdadm* mdcheck* mdmonitor* microcode*
    mlocate* ModemManager motd* multipath* netfilter-persistent netplan* network* NetworkManager*
    nftables nis-domainname ntp* nvme* nvmf* ocf* open-iscsi open-vm-tools openipmi
    ovirt-guest-agent pacemaker* packagekit* pcsd* phpsessionclean plocate* plymouth* polkit*
    power-profiles-daemon procps* pstore* qemu-guest-agent quota* raid-check rasdaemon rc-local
    rescue resolvconf rngd* rpc* rsyslog rtkit* sbd* selinux* setvtrgb smartd smartmontools snapd*
    spice-vdagent* ssh ssh@* sshd* sudo syslog* sysstat* systemd-* thermald tuned ua-* ubuntu-*
    udev* udisks2 ufw unattended-upgrades update-* upower* user-runtime-dir@* user@* uuidd vboxadd*
    vgauth* vmtoolsd watchdog* wpa_supplicant* x11-common xe-* xen* zed zfs* *node[-_]exporter*
""".split()
"""Patterns for services and timers found on any machine or cluster, without the unit suffix."""

SYSTEM_CRON_FILES = """
    0* anacron apport apt-compat aptitude bsdmainutils certbot cracklib-runtime dailyjobs dpkg
    e2scrub* fstrim locate logrotate man-db mdadm mlocate ntp* passwd php plocate popularity-contest
    raid-check rhsmd rpm sysstat ubuntu-* update-* zfs*
""".split()
"""Patterns for cron files found on any machine. certbot is listed because its cron job does nothing
under systemd, where a timer is used instead.
"""

CRON = "/etc/cron.d"
CRONTABS = ("/var/spool/cron/crontabs", "/var/spool/cron/tabs", "/var/spool/cron")
"""The directories for user crontabs. Each distribution uses one of them."""
CRON_SCRIPT_DIRECTORIES = ("/etc/cron.hourly", "/etc/cron.daily", "/etc/cron.weekly",
                           "/etc/cron.monthly")

LOOPBACK = ("127.0.0.1", "::1")
"""The loopback addresses: only local programs can reach a service there."""

BY_SETUP = "mailha setup"
BY_HAND = ("start it on that node too, or let the cluster run it; if it should run on one node "
           f"only, add its name to {ONE_NODE_FILE} on both nodes")
"""The remedies for a difference: BY_SETUP if `mailha setup` built the cluster, else BY_HAND."""

BY_CONVERSION = f"mailha setup, and let it convert the pair ('convert: yes'); or {BY_HAND}"
"""The remedy for a pair of an earlier setup, or of an example with the same resources."""

_PLURAL = {"runs": "run", "starts at boot": "start at boot", "has jobs": "have jobs"}


@dataclass
class CompanionFacts:
    """A service, a timer, or a file of cron jobs.

    runs: it is running now.
    at_boot: it starts at boot.
    listens: its ports and sockets.
    jobs: a digest of each crontab line. The line itself is not kept: it may contain a password.
    on_demand: the cluster starts it on this node when the mail server needs it.
    takes_letters: it accepts mail from other machines.
    """

    runs: bool
    at_boot: bool
    listens: list[str] = field(default_factory=list)
    jobs: list[str] = field(default_factory=list)
    on_demand: bool = False
    takes_letters: bool = False


class UnitLists(NamedTuple):
    """The units of a node.

    active: the active services and timers.
    wanted: the enabled units, by the unit that starts them.
    """

    active: set[str]
    wanted: dict[str, set[str]]


def started_by_agents(cib: Cib) -> list[str]:
    """Return the units that the cluster's agents start when they need them, such as saslauthd."""
    return [unit for resource in all_resources(cib) for product in PRODUCTS
            if resource.agent == product.type for unit in product.starts]


def collect(machine: Machine, cib: Cib, lists: UnitLists) -> dict[str, CompanionFacts]:
    """Return the companion services by unit name, or by path for cron jobs.

    Raises errors.Failed.
    """
    companions = dict(_units(machine, lists, _managed_units(cib), started_by_agents(cib)))
    _add_listeners(machine, companions)
    companions.update(_cron(machine))
    return companions


def parse_one_node_list(text: str) -> list[str]:
    """Return the entries in the exact text of ONE_NODE_FILE. Raises errors.Failed."""
    if "\0" in text:    # as in UTF-16, where no name would match
        raise errors.Failed(f"{ONE_NODE_FILE} is not in UTF-8", remedy="save it as UTF-8")
    return text_files.parse_list(text_files.decode(os.fsencode(text)))


def read_one_node_list(machine: Machine) -> list[str]:
    """Return the names of the services that are meant to run on one node only.

    Listing one of a program's units covers all of them; Debian's Postfix, for example, has two.
    Raises errors.Failed.
    """
    names = parse_one_node_list(machine.files.text(ONE_NODE_FILE))
    return names + [unit for product in PRODUCTS if not set(names).isdisjoint(product.units)
                    for unit in product.units if unit not in names]


def missing(first: Mapping[str, CompanionFacts],
            second: Mapping[str, CompanionFacts]) -> dict[str, str]:
    """Return the services that are on the first node but not on the second.

    Each name maps to a phrase that describes the difference, such as "starts at boot".
    """
    verbs = {}
    for name, companion in first.items():
        counterpart = second.get(name, CompanionFacts(False, False))
        if counterpart.on_demand:
            continue
        if companion.runs and not counterpart.runs:
            verbs[name] = "runs"
        elif companion.at_boot and not counterpart.at_boot:
            verbs[name] = "starts at boot"
        elif set(companion.jobs) - set(counterpart.jobs):
            verbs[name] = "has jobs"
    return verbs


def find_missing(companions: Mapping[str, Mapping[str, CompanionFacts]], one_node: Collection[str],
                 active_nodes: Collection[str], remedy: str) -> Iterator[Finding]:
    """Yield the services that will be missing after a failover.

    companions: the companion services, by node.
    one_node: the names of the services that are meant to run on one node only.
    active_nodes: the nodes that are running a mail server.
    remedy: BY_SETUP or BY_HAND.
    """
    for active, node in permutations(companions, 2):
        absent = missing(companions[active], companions[node]) if active in active_nodes else {}
        for verb in dict.fromkeys(absent.values()):
            names = [name for name in absent if absent[name] == verb and name not in one_node]
            if names:
                predicate = verb if len(names) == 1 else _PLURAL[verb]
                yield Finding(catalog.NEIGHBOUR, WARNING,
                              f"{', '.join(names)} {predicate} on {active} but not on {node}",
                              f"After a failover to {node}, this service is unavailable.",
                              *((BY_CONVERSION, active) if remedy == BY_SETUP else (remedy, node)))


def _managed_units(cib: Cib) -> list[str]:
    """Return patterns for the units that the cluster starts and stops."""
    patterns = [unit for product in in_cluster(cib).values()
                for unit in (*product.units, *product.other_units)]
    for resource in all_resources(cib):
        kind, _, name = resource.agent.partition(":")
        if kind in ("systemd", "service", "lsb"):
            patterns += [name, f"{name}.service"]
    return patterns


def _matches(name: str, patterns: Sequence[str]) -> bool:
    return any(fnmatch(name, pattern) for pattern in patterns)


def list_units(machine: Machine) -> UnitLists:
    """Return the active and the enabled units. Raises errors.Failed."""
    active = {unit.name for unit in systemd.list_units(
        machine.children, "--type=service,timer", "--state=active", timeout=TIMEOUT)}
    # Read the links directly: 'systemctl list-unit-files' takes seconds on a busy node.
    wanted: dict[str, set[str]] = {}
    for directory in BOOT_LINK_DIRECTORIES:
        for name in machine.files.names(directory):
            target, _, kind = name.rpartition(".")
            if kind in ("wants", "requires"):
                wanted.setdefault(target, set()).update(machine.files.names(f"{directory}/{name}"))
    return UnitLists(active, wanted)


def _units(machine: Machine, lists: UnitLists, managed_patterns: Sequence[str],
           on_demand_units: Sequence[str]) -> Iterator[tuple[str, CompanionFacts]]:
    """Yield services and timers that are running, start at boot, or are started by the cluster.

    managed_patterns: patterns for the units that the cluster manages, which are left out.
    on_demand_units: the units that an agent starts when it needs them.
    """
    active = lists.active
    enabled: set[str] = set().union(*lists.wanted.values())
    names = [name for name in sorted({*active, *enabled, *on_demand_units})
             if name.endswith((".service", ".timer")) and "@." not in name
             and not _matches(name, managed_patterns)
             and not _matches(name.rpartition(".")[0], SYSTEM_UNITS)]
    units = machine.systemd.units(names, timeout=TIMEOUT) if names else {}
    for name in names:
        at_boot = name in enabled
        # A unit that cannot be enabled runs only because another unit has started it, so it does
        # not count as a service of its own.
        is_standalone = name in active \
            and units[name].enabled not in ("static", "alias", "transient")
        if units[name].load != "not-found" and (at_boot or is_standalone
                                                or name in on_demand_units):
            yield name, CompanionFacts(name in active, at_boot, on_demand=name in on_demand_units)


def _add_listeners(machine: Machine, companions: Mapping[str, CompanionFacts]) -> None:
    """Add the ports and sockets on which each service listens."""
    listeners = machine.sockets.listeners()
    endpoints = {listener.inode: f"port {listener.port}" for listener in listeners}
    endpoints.update((inode, path) for path, inodes in machine.sockets.unix_listeners().items()
                     for inode in inodes)
    smtp_inodes = {listener.inode for listener in listeners
                   if listener.port == SMTP_PORT and listener.address not in LOOPBACK}
    for name, companion in companions.items():
        if companion.runs and name.endswith(".service"):
            open_inodes = {inode for pid in machine.cgroups.processes(default_path(name))
                           for inode in machine.sockets.owned_inodes(pid) if inode in endpoints}
            companion.listens = sorted({endpoints[inode] for inode in open_inodes})
            companion.takes_letters = not open_inodes.isdisjoint(smtp_inodes)


def _cron(machine: Machine) -> Iterator[tuple[str, CompanionFacts]]:
    """Yield the files that contain cron jobs."""
    for directory in (CRON, *CRON_SCRIPT_DIRECTORIES, *CRONTABS):
        for name in machine.files.names(directory):
            path = f"{directory}/{name}"
            # Except for crontabs, cron ignores files with a dot in their name.
            if directory not in CRONTABS and ("." in name or _matches(name, SYSTEM_CRON_FILES)):
                continue
            if directory in CRON_SCRIPT_DIRECTORIES:
                yield path, CompanionFacts(True, True)
                continue
            jobs = [hashlib.sha256(line.encode("utf-8", "replace")).hexdigest()[:16]
                    for line in _lines(machine, path)]
            if jobs:
                yield path, CompanionFacts(True, True, jobs=jobs)


def _lines(machine: Machine, path: str) -> list[str]:
    """Return the lines of a file, omitting blank lines and comments; [] if it cannot be read."""
    return [" ".join(line.split()) for line in machine.files.edited_text(path).splitlines()
            if line.strip() and not line.lstrip().startswith("#")]
