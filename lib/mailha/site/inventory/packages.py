# SPDX-License-Identifier: GPL-2.0-or-later
"""The installed packages: which belong to the operating system, and which files they own.

Priority and section do not distinguish a mail site from its machine: slapd, sshd and chrony all
have "net/optional". So two lists define the operating system, and every other package belongs to
the site.
"""

from __future__ import annotations

import copy
import fnmatch
import functools
import hashlib
import os
import re
import stat
from collections import defaultdict
from typing import Callable, Iterable, NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine

MACHINE, BASE, SITE = "machine", "base", "site"
"""The kinds of packages.

MACHINE: the package's units, data and configuration stay on each node.
BASE: its units and data stay, and its configuration is copied.
SITE: everything in it moves.
"""

_MACHINE = """
    linux linux-* kernel* grub* shim* efibootmgr mokutil os-prober initramfs-tools* dracut* kmod
    *firmware* *microcode* fwupd* kdump* kexec* makedumpfile plymouth* dkms udev systemd-boot*
    base-files *-release* lsb-release console-setup* kbd keyboard-configuration installation-report
    acpi* irqbalance haveged rng-tools* thermald tuned bolt upower udisks2 modemmanager bluez* alsa*
    lm-sensors smartmontools sysstat watchdog mcelog rasdaemon edac-utils powermgmt-base discover*
    ifupdown* isc-dhcp* dhcpcd* dhcp-client network-manager* networkmanager* netplan* wicked*
    networkd-dispatcher systemd-resolved resolvconf openresolv wpa wpa_supplicant avahi* lldpd
    nftables iptables* netfilter-persistent ufw firewalld shorewall* ferm csf lfd firehol
    arno-iptables-firewall ipset-persistent knockd fwknop* nut nut-* apcupsd powerpanel
    tinc nebula netbird libreswan wtmpdb sshd sshd-* canonical-livepatch clevis* mandos-client
    wireguard* openvpn strongswan* tailscale* zerotier* frr bird* keepalived
    chrony ntp* openntpd systemd-timesyncd openssh* dropbear* sudo* cockpit* webmin
    lvm2 mdadm cryptsetup* multipath-tools device-mapper* open-iscsi iscsi-* nvme-cli nfs-utils
    rpcbind autofs cifs-utils gssproxy zfs* btrfs* xfsprogs
    qemu* open-vm-tools* hyperv* xe-guest* virtualbox* spice-vdagent cloud-* walinuxagent waagent
    amazon-* google-guest* google-compute* google-osconfig* hc-utils ec2-* pollinate
    podman* crun lxc* lxd* incus* libvirt* snapd
    zabbix* nagios-nrpe* nrpe icinga2* check-mk* *node[-_]exporter* munin* net-snmp* monit
    collectd* telegraf netdata* filebeat wazuh* ossec* rkhunter chkrootkit aide* etckeeper
    puppet* salt* chef* cfengine* landscape* subscription-manager* insights-client
    unattended-upgrades needrestart popularity-contest apt-listchanges packagekit* apport*
    ubuntu-* update-notifier* update-manager* command-not-found software-properties* tasksel*
    corosync* pacemaker* heartbeat pcs pcsd crmsh sbd booth* dlm* drbd* csync2 resource-agents*
    fence-agents* cluster-glue* openipmi ipmitool freeipmi* openhpi* srvadmin* hp-health mailha*
""".split()
"""Patterns for the packages of the kind MACHINE, by their own name or that of their source.

Monitoring agents are listed, because the standby needs them too. Backup agents are not listed,
because they must follow the data.
"""

_BASE = """
    systemd* dbus* init-system-helpers sysvinit* insserv glibc util-linux* shadow* pam e2fsprogs
    policykit* polkit* apparmor audit* selinux* policycoreutils* filesystem setup initscripts
    apt dpkg ucf debconf aptitude dnf* yum* rpm* zypper libzypp alternatives chkconfig authselect*
    rsyslog* syslog-ng* logrotate man-db rsync plocate mlocate procps* usb* pciutils
    python3-defaults python3.* sgml-base xml-core vim* dictionaries-common ispell emacsen-common
    git appstream ieee-data shared-mime-info fontconfig locales
""".split()
"""Patterns for the rest of the operating system, in addition to dpkg's essential packages."""

_RPM_ESSENTIAL = """
    basesystem bash coreutils* rootfiles aaa_base* permissions* compat-usermerge* fillup
    ca-certificates* p11-kit* crypto-policies* krb5-libs unbound-libs unbound-anchor
    libselinux* libsemanage* libsepol* *-policycoreutils restorecond mcstrans setroubleshoot*
    fapolicyd* tpm2* trousers keylime* fprintd* psacct acct kpatch* libstoragemgmt* stratisd vdo
    libdnf* leapp* rhc rhc-* rhn* *-cloud-what sos abrt* pcp pcp-* update-alternatives
    yast2* autoyast2* hwinfo snapper* libsnapper* suseconnect* suse-module-tools supportutils*
    sysconfig* issue-generator purge-kernels* rollback-helper transactional-update* rebootmgr
    health-checker system-user-nobody system-user-root system-user-daemon system-user-lp
    system-user-man system-user-tss
""".split()
"""Patterns for the names of more packages of the kind BASE. Unlike dpkg, rpm does not mark them."""

_DOCKER = ("docker*", "containerd*", "runc")
"""Patterns for packages that are of the kind MACHINE, unless Docker is the mail server."""

DPKG = "/var/lib/dpkg"
TIMEOUT = 60.0
MAX_SIZE = 64 << 20

_MERGED = re.compile(r"/(s?bin|lib(32|64|x32)?)(/|$)")
_MERGED_PREFIXES = ("/bin", "/sbin", "/lib")
_DPKG_FORMAT = ("${db:Status-Status}\\t${binary:Package}\\t${source:Package}\\t${Version}\\t"
                "${Priority}${Essential}\f")
_RPM_FORMAT = ("%{NAME}\\t%{SOURCERPM}\\t%{EPOCHNUM}:%{VERSION}-%{RELEASE}\\t%{INSTALLTIME}\\n"
               "[%{FILENAMES}\\n]\f")


def matcher(patterns: Iterable[str]) -> Callable[[str], object]:
    """Return a function that tests whether a string matches one of these fnmatch(3) patterns."""
    alternatives = list(patterns)

    @functools.cache        # most commands never match, and a long list is slow to compile
    def expression() -> re.Pattern[str]:
        return re.compile("|".join(map(fnmatch.translate, alternatives)) or "(?!)")

    return lambda text: expression().match(text)


_is_machine, _is_base, is_docker = matcher([*_MACHINE, *_DOCKER]), matcher(_BASE), matcher(_DOCKER)
_is_rpm_essential = matcher(_RPM_ESSENTIAL)


class Package(NamedTuple):
    """An installed package.

    kind: MACHINE, BASE or SITE.
    installed: the installation time, in seconds since 1970.
    """

    name: str
    source: str
    version: str
    kind: str
    installed: float


def kind_of(name: str, source: str, *, essential: bool = False) -> str:
    """Return the kind of a package: MACHINE, BASE or SITE."""
    plain = name.partition(":")[0].lower()
    if _is_machine(plain) or _is_machine(source.lower()):
        return MACHINE
    return BASE if essential or _is_base(plain) or _is_base(source.lower()) else SITE


class PackageDatabase:
    """The database of dpkg or rpm. Raises errors.Failed on a machine with neither.

    packages: the installed packages, by name.
    owners: for each path, the names of the packages that own it.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._is_merged = os.path.islink(f"{machine.root}/lib")
        self._checksums: dict[str, dict[str, str]] = {}
        self._modified: dict[str, bool] = {}
        self._paths: dict[str, list[str]] = defaultdict(list)       # by package
        self._site_paths: set[str] | None = None
        self.packages: dict[str, Package] = {}
        self.owners: dict[str, list[str]] = defaultdict(list)
        if machine.files.exists(f"{DPKG}/status"):
            self._read_dpkg()
        else:
            self._read_rpm()
        self.owners = dict(self.owners)

    def canonical(self, path: str) -> str:
        """Return a path as it is on disk: packages still say /lib when that is now /usr/lib."""
        return f"/usr{path}" if self._is_merged and _MERGED.match(path) else path

    def kinds(self, path: str) -> set[str]:
        """Return the kinds of the packages that own a path; none if no package does."""
        return {self.packages[name].kind for name in self.owners.get(path, ())}

    def paths_of(self, kind: str) -> set[str]:
        """Return the paths that a package of this kind owns."""
        paths: set[str] = set()
        for name, package in self.packages.items():
            if package.kind == kind:
                paths.update(self._paths[name])
        return paths

    def site_paths(self) -> set[str]:
        """Return the paths that only packages of the site own. Do not change the result."""
        if self._site_paths is None:
            self._site_paths = self.paths_of(SITE) - self.paths_of(BASE) - self.paths_of(MACHINE)
        return self._site_paths

    def kinds_below(self, directory: str) -> set[str]:
        """Return the kinds of the packages that own a path below a directory."""
        prefix = f"{directory}/"
        return set().union(*(self.kinds(path) for path in self.owners if path.startswith(prefix)))

    def owner(self, path: str) -> Package | None:
        """Return the first package that owns a path."""
        names = self.owners.get(self.canonical(path))
        return self.packages[names[0]] if names else None

    def reassign(self, sources: Iterable[str], kind: str = MACHINE) -> None:
        """Change the kind of the packages that are built from these sources."""
        chosen = set(sources)
        self._site_paths = None
        self.packages = {name: package._replace(kind=kind) if package.source in chosen
                         else package for name, package in self.packages.items()}

    def docker_packages(self) -> list[Package]:
        """Return the packages of Docker, containerd and Compose."""
        return [package for name, package in self.packages.items() if is_docker(name)]

    def generators(self, path: str) -> list[Package]:
        """Return the packages whose installation script names a file, and may have written it."""
        return [package for name, package in self.packages.items()
                if path not in self.owners and os.path.basename(path)
                in self._text(f"{DPKG}/info/{name}.postinst")]

    def has_changed(self, path: str) -> bool:
        """Return is_modified() for a package's path, and look at each only once. Raises OSError."""
        if path not in self._modified:
            self._modified[path] = self.is_modified(path, os.lstat(self._machine.root + path))
        return self._modified[path]

    def is_modified(self, path: str, status: os.stat_result) -> bool:
        """Return True if a program or library differs from what its package installed.

        Only a file that changed after the installation is read.
        """
        package = self.packages[self.owners[path][0]]
        if not stat.S_ISREG(status.st_mode) or status.st_ctime <= package.installed + 5:
            return False
        if not self._machine.files.exists(f"{DPKG}/status"):
            return status.st_mtime > package.installed
        if package.name not in self._checksums:
            lines = self._text(f"{DPKG}/info/{package.name}.md5sums").splitlines()
            self._checksums[package.name] = {self.canonical(f"/{line[34:]}"): line[:32]
                                             for line in lines}
        packaged = self._checksums[package.name].get(path)
        if packaged is None or len(self.owners[path]) > 1:
            return False
        digest = hashlib.md5(usedforsecurity=False)
        with open(self._machine.root + path, "rb") as file:
            for block in iter(lambda: file.read(1 << 20), b""):
                digest.update(block)
        return digest.hexdigest() != packaged

    def _read_dpkg(self) -> None:
        for record in self._records("dpkg-query", "--show", "--showformat", _DPKG_FORMAT):
            status, name, source, version, rank = record.partition("\n")[0].split("\t")
            if status in ("not-installed", "config-files"):
                continue
            listing = f"{DPKG}/info/{name}.list"
            essential = rank.startswith("required") or rank.endswith("yes")
            self._add(Package(name, source, version, kind_of(name, source, essential=essential),
                              os.stat(self._machine.root + listing).st_ctime),
                      self._text(listing).splitlines())
        # Each diversion has three lines: the path, the new path, and the diverting package.
        lines = self._text(f"{DPKG}/diversions").splitlines()
        for path, diverted in zip(map(self.canonical, lines[::3]), lines[1::3]):
            if path in self.owners:
                self.owners[self.canonical(diverted)] = self.owners[path]
                for name in self.owners[path]:
                    self._paths[name].append(self.canonical(diverted))
                # Repeat the owner: is_modified() skips a file with several owners, and a diverted
                # file does not match its package's checksum.
                self.owners[path] = self.owners[path] * 2

    def _read_rpm(self) -> None:
        for record in self._records("rpm", "--query", "--all", "--queryformat", _RPM_FORMAT):
            head, *paths = record.splitlines()
            name, source, version, installed = head.split("\t")
            source = source.rsplit("-", 2)[0]
            if name != "gpg-pubkey":
                kind = kind_of(name, source, essential=bool(_is_rpm_essential(name.lower())))
                self._add(Package(name, source, version, kind, float(installed)), paths)

    def _add(self, package: Package, paths: Iterable[str]) -> None:
        self.packages[package.name] = package
        real_paths = [self.canonical(path) if path.startswith(_MERGED_PREFIXES) else path
                      for path in paths]
        self._paths[package.name] += real_paths
        for path in real_paths:
            self.owners[path].append(package.name)

    def _records(self, *argv: str) -> list[str]:
        try:
            output = self._machine.children.run(argv, timeout=TIMEOUT).stdout
        except errors.Failed as error:
            raise errors.Failed(f"cannot list the installed packages: {error.reason}",
                                remedy="mailha setup needs dpkg or rpm") from None
        return [record for record in os.fsdecode(output).split("\f") if record.strip()]

    def _text(self, path: str) -> str:
        return self._machine.files.text(path, MAX_SIZE, ignored=FileNotFoundError)


class PackageReader:
    """Reads the database once, for the several users within one call. Do not keep it longer."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._database: PackageDatabase | None = None

    def read(self) -> PackageDatabase:
        """Return a database whose reassign() affects no other user. Raises errors.Failed."""
        if self._database is None:
            self._database = PackageDatabase(self._machine)
        return copy.copy(self._database)
