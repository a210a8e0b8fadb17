# SPDX-License-Identifier: GPL-2.0-or-later
"""What runs on a node beside the cluster's own: filters, backups, a webmail, cron jobs.

Users miss these after a failover if they run on one node alone. What belongs to the machine itself
is left out.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from fnmatch import fnmatch
from itertools import permutations
from typing import Collection, Iterator, Mapping, Sequence

from mailha.check.finding import WARNING, Finding
from mailha.cluster.cib import Cib, every
from mailha.common import text_files
from mailha.node.cgroups import usual
from mailha.node.machine import Machine
from mailha.products.catalog import PRODUCTS, in_cluster

STAYS = "/etc/mailha/one-node"
"""Names of neighbours that run on one node alone, and are to; one a line. `mailha setup` writes it
on both nodes."""

TIMEOUT = 10.0
"""Seconds for each question to systemd, which takes a while on a busy machine."""

LIST_ACTIVE = ("systemctl", "list-units", "--plain", "--no-legend", "--full",
               "--type=service,timer", "--state=active")

ENABLED = ("/etc/systemd/system", "/run/systemd/generator.late")
"""Where the links to units lie that start at boot; the second one has init scripts."""

OF_THE_MACHINE = """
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
"""Patterns of the services and timers that any machine or cluster has, without their ending."""

CRON_OF_THE_MACHINE = """
    0* anacron apport apt-compat aptitude bsdmainutils certbot cracklib-runtime dailyjobs dpkg
    e2scrub* fstrim locate logrotate man-db mdadm mlocate ntp* passwd php plocate popularity-contest
    raid-check rhsmd rpm sysstat ubuntu-* update-* zfs*
""".split()
"""The same for files of cron. certbot's is idle where systemd runs: there it has a timer."""

CRON = "/etc/cron.d"
CRONTABS = ("/var/spool/cron/crontabs", "/var/spool/cron/tabs", "/var/spool/cron")
"""Of users; one of them, by the distribution."""
SCRIPTS = ("/etc/cron.hourly", "/etc/cron.daily", "/etc/cron.weekly", "/etc/cron.monthly")

SMTP = 25
OF_THIS_NODE = ("127.0.0.1", "::1")
"""Addresses at which only programs of the node itself reach a service."""

BY_SETUP = "mailha setup"
BY_HAND = ("start it there, too, or let the cluster run it; if it is to be on one node alone, "
           f"write its name into {STAYS} on both")
"""How a difference is settled in a cluster that `mailha setup` has made, and in others."""

BY_CONVERSION = ("mailha setup, and let it convert the pair ('convert: yes'); if it is to be on "
                 f"one node alone, write its name into {STAYS} on both")
"""What setup can do for a pair that does not move its whole site."""

_PLURAL = {"runs": "run", "starts at boot": "start at boot", "has jobs": "have jobs"}


@dataclass
class Neighbour:
    """A service, a timer, or a file of cron jobs.

    runs: now. at_boot: whether it starts at boot. listens: its ports and sockets. jobs: a digest of
    each line of a crontab, which may hold a password. on_demand: whether the cluster starts it here
    when the mail needs it. takes_letters: whether it takes letters from other machines.
    """

    runs: bool
    at_boot: bool
    listens: list[str] = field(default_factory=list)
    jobs: list[str] = field(default_factory=list)
    on_demand: bool = False
    takes_letters: bool = False


def collect(machine: Machine, cib: Cib) -> dict[str, Neighbour]:
    """Return the neighbours of the cluster's own by name: that of the unit, or the path for cron.

    Raises errors.Failed.
    """
    started = [unit for resource in every(cib) for each in PRODUCTS
               if resource.agent == each.type for unit in each.starts]
    found = dict(_units(machine, _own(cib), started))
    _add_listeners(machine, found)
    found.update(_cron(machine))
    return found


def settled(machine: Machine) -> list[str]:
    """Return the names of those that are to run on one node alone.

    One unit stands for all of the same program: Debian's Postfix has two.
    """
    found = text_files.names("\n".join(_lines(machine, STAYS)))
    return found + [unit for each in PRODUCTS if not set(found).isdisjoint(each.units)
                    for unit in each.units if unit not in found]


def missing(there: Mapping[str, Neighbour], other: Mapping[str, Neighbour]) -> dict[str, str]:
    """Return what one node has and another one has not: by name, the verb that says it."""
    found = {}
    for name, here in there.items():
        same = other.get(name, Neighbour(False, False))
        if same.on_demand:
            continue
        if here.runs and not same.runs:
            found[name] = "runs"
        elif here.at_boot and not same.at_boot:
            found[name] = "starts at boot"
        elif set(here.jobs) - set(same.jobs):
            found[name] = "has jobs"
    return found


def examine(neighbours: Mapping[str, Mapping[str, Neighbour]], known: Collection[str],
            homes: Collection[str], remedy: str) -> Iterator[Finding]:
    """Yield what will be missing after a failover.

    neighbours: by node. known: names of those that are to run on one node alone. homes: the nodes
    with mail. remedy: BY_SETUP or BY_HAND.
    """
    for home, node in permutations(neighbours, 2):
        absent = missing(neighbours[home], neighbours[node]) if home in homes else {}
        for verb in dict.fromkeys(absent.values()):
            names = [name for name in absent if absent[name] == verb and name not in known]
            if names:
                does = verb if len(names) == 1 else _PLURAL[verb]
                yield Finding("neighbour", WARNING,
                              f"{', '.join(names)} {does} on {home} and not on {node}",
                              f"After a failover to {node} users miss what that does.",
                              *((BY_CONVERSION, home) if remedy == BY_SETUP else (remedy, node)))


def _own(cib: Cib) -> list[str]:
    """Return patterns of the units that the cluster starts and stops."""
    found = [unit for each in in_cluster(cib).values() for unit in (*each.units, *each.other_units)]
    for resource in every(cib):
        kind, _, name = resource.agent.partition(":")
        if kind in ("systemd", "service", "lsb"):
            found += [name, f"{name}.service"]
    return found


def _fits(name: str, patterns: Sequence[str]) -> bool:
    return any(fnmatch(name, pattern) for pattern in patterns)


def _units(machine: Machine, own: Sequence[str], started: Sequence[str]
           ) -> Iterator[tuple[str, Neighbour]]:
    """Yield services and timers that run, start at boot, or are started by the cluster.

    own: patterns of units that are no neighbours. started: names of those that the cluster starts.
    """
    said = machine.children.run(LIST_ACTIVE, timeout=TIMEOUT).stdout.decode("utf-8", "replace")
    active = {line.split()[0] for line in said.splitlines() if line.strip()}
    # For a list of all unit files systemd reads each of them, which takes seconds on a busy node.
    enabled = {name for directory in ENABLED for wants in machine.files.names(directory)
               if wants.endswith((".wants", ".requires"))
               for name in machine.files.names(f"{directory}/{wants}")}
    names = [name for name in sorted({*active, *enabled, *started})
             if name.endswith((".service", ".timer")) and "@." not in name and not _fits(name, own)
             and not _fits(name.rpartition(".")[0], OF_THE_MACHINE)]
    seen = machine.systemd.units(names, timeout=TIMEOUT) if names else {}
    for name in names:
        at_boot = name in enabled
        # What cannot be enabled runs because something else has started it.
        by_itself = name in active and seen[name].enabled not in ("static", "alias", "transient")
        if seen[name].load != "not-found" and (at_boot or by_itself or name in started):
            yield name, Neighbour(name in active, at_boot, on_demand=name in started)


def _add_listeners(machine: Machine, found: Mapping[str, Neighbour]) -> None:
    """Find out on which ports and sockets the services listen."""
    listeners = machine.sockets.listeners()
    ends = {each.inode: f"port {each.port}" for each in listeners}
    ends.update((inode, path) for path, inodes in machine.sockets.unix_listeners().items()
                for inode in inodes)
    letters = {each.inode for each in listeners
               if each.port == SMTP and each.address not in OF_THIS_NODE}
    for name, neighbour in found.items():
        if neighbour.runs and name.endswith(".service"):
            held = {inode for pid in machine.cgroups.processes(usual(name))
                    for inode in machine.sockets.owned_inodes(pid) if inode in ends}
            neighbour.listens = sorted({ends[inode] for inode in held})
            neighbour.takes_letters = not held.isdisjoint(letters)


def _cron(machine: Machine) -> Iterator[tuple[str, Neighbour]]:
    """Yield the files with jobs of cron."""
    for directory in (CRON, *SCRIPTS, *CRONTABS):
        for name in machine.files.names(directory):
            path = f"{directory}/{name}"
            # Of the names of packages cron reads none with a dot in it.
            if directory not in CRONTABS and ("." in name or _fits(name, CRON_OF_THE_MACHINE)):
                continue
            if directory in SCRIPTS:
                yield path, Neighbour(True, True)
                continue
            jobs = [hashlib.sha256(line.encode("utf-8", "replace")).hexdigest()[:16]
                    for line in _lines(machine, path)]
            if jobs:
                yield path, Neighbour(True, True, jobs=jobs)


def _lines(machine: Machine, path: str) -> list[str]:
    """Return the lines of a file that say something, none if it cannot be read."""
    try:
        text = text_files.decode(machine.files.read(path))
    except OSError:
        return []
    return [" ".join(line.split()) for line in text.splitlines()
            if line.strip() and not line.lstrip().startswith("#")]
