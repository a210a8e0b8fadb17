# SPDX-License-Identifier: GPL-2.0-or-later
"""Recognise node-specific files, which are never copied to another node.

Some files are recognised by their path, using the NEVER list. Each rule has an fnmatch(3) pattern
for the whole path, in which "*" also matches "/". A pattern that ends in "/" matches a directory
and everything below it. The administrator can override a rule by listing the file in the
``include`` parameter. The rules in ABSOLUTE cannot be overridden. They protect mailha's keys and
state, and the guards: the systemd drop-ins that keep a unit from starting on the standby, which are
valid only on the node for which they were written.

Other files are recognised by their content, using the Identity class, because any file may contain
a node name. A file that contains the node's fully qualified name or one of its fixed addresses is
withheld and reported. Only whole words match: 192.0.2.1 does not match 192.0.2.10. The short name
is ignored, because a node named "mail" would withhold every file that mentions mail. The floating
address is ignored, because it belongs in the configuration of both nodes.
"""

from __future__ import annotations

import os
import re
from typing import Collection, Iterable, NamedTuple

from mailha.node.machine import Machine
from mailha.node.sockets import canonical


class NeverRule(NamedTuple):
    """A pattern for paths that are not copied, and the reason.

    absolute: True if ``include`` cannot override the rule.
    """

    pattern: str
    reason: str
    absolute: bool = False


TEMPORARY_PATTERN = ".mailha-sync-*.new"
"""The name pattern of mailha's temporary files."""


def _rules(reason: str, *patterns: str, absolute: bool = False) -> tuple[NeverRule, ...]:
    return tuple(NeverRule(pattern, reason, absolute) for pattern in patterns)


ABSOLUTE: tuple[NeverRule, ...] = (
    *_rules("it contains mailha's state or keys", "/etc/mailha/", "/var/lib/mailha/",
            "/usr/lib/ocf/", absolute=True),
    *_rules("it controls root logins, including config-sync's own login",
            "/root/.ssh/", absolute=True),
    *_rules("it is a mailha guard, and each node has its own", "*/zz-mailha.conf",
            absolute=True),
    *_rules("it is part of the running system, not configuration", "/proc/", "/sys/",
            "/dev/", "/run/", "/tmp/", "/var/tmp/", "/boot/", "/lost+found/", absolute=True),
    *_rules("it is one of mailha's temporary files", f"*/{TEMPORARY_PATTERN}", absolute=True),
)

NODE: tuple[NeverRule, ...] = (
    *_rules("it names this node", "/etc/hostname", "/etc/HOSTNAME", "/etc/machine-id",
            "/etc/machine-info", "/etc/hostid", "/etc/mailname"),
    *_rules("it contains node-specific lines (127.0.1.1 on Debian)", "/etc/hosts"),
    *_rules("it describes this node's clock", "/etc/adjtime"),
    *_rules("it describes this node's disks", "/etc/fstab", "/etc/mtab", "/etc/crypttab",
            "/etc/mdadm/", "/etc/mdadm.conf", "/etc/blkid.tab*", "/etc/blkid.conf", "/etc/lvm/",
            "/etc/multipath/", "/etc/multipath.conf", "/etc/iscsi/initiatorname.iscsi",
            "/etc/iscsi/nodes/", "/etc/iscsi/send_targets/", "/etc/iscsi/ifaces/",
            "/etc/nvme/hostnqn", "/etc/nvme/hostid", "/etc/target/", "/etc/cryptsetup-keys.d/",
            "/etc/cryptsetup-initramfs/", "/etc/smartd.conf",
            "/etc/systemd/system/*.mount", "/etc/systemd/system/*.automount",
            "/etc/systemd/system/*.swap"),
    *_rules("it lists this node's NFS exports, which the cluster manages", "/etc/exports",
            "/etc/exports.d/"),
    # With the other node's cache file, this node would import the shared pool at its next boot.
    *_rules("it lists the ZFS pools that this node imports at boot", "/etc/zfs/"),
    *_rules("it names this node's devices", "/etc/udev/rules.d/70-persistent-*",
            "/etc/udev/rules.d/75-persistent-*", "/etc/udev/rules.d/60-net.rules",
            "/etc/udev/hwdb.bin"),
    *_rules("it is one of this node's keys or identifiers", "/etc/ssh/ssh_host_*",
            "/etc/krb5.keytab", "/etc/ssl/private/ssl-cert-snakeoil.key",
            "/etc/ssl/certs/ssl-cert-snakeoil.pem", "/etc/pki/tls/private/localhost.key",
            "/etc/pki/tls/certs/localhost.crt", "/etc/pki/entitlement/", "/etc/pki/consumer/",
            "/etc/zypp/credentials.d/", "/etc/SUSEConnect", "/etc/dropbear/",
            "/etc/dropbear-initramfs/", "/etc/insights-client/machine-id", "/etc/salt/minion_id",
            "/etc/salt/pki/", "/etc/puppet/ssl/", "/etc/puppetlabs/puppet/ssl/",
            "/etc/chef/client.pem", "/etc/cloud/"),
    *_rules("it may contain this node's address (ListenAddress)", "/etc/ssh/sshd_config",
            "/etc/ssh/sshd_config.d/"),
    *_rules("it describes this node's hardware", "/etc/ipmi*", "/etc/freeipmi/",
            "/etc/default/ipmi*", "/etc/default/openipmi", "/etc/sysconfig/ipmi",
            "/etc/sensors3.conf", "/etc/sensors.d/", "/etc/watchdog.conf",
            "/etc/default/watchdog", "/etc/sysconfig/watchdog", "/etc/X11/"),
)

BOOT: tuple[NeverRule, ...] = _rules(
    "it configures how this node boots",
    "/etc/default/grub", "/etc/default/grub.d/", "/etc/sysconfig/grub",
    "/etc/grub.d/", "/etc/grub2*.cfg", "/etc/sysconfig/bootloader", "/etc/sysconfig/kernel",
    "/etc/kernel/", "/etc/kernel-img.conf", "/etc/initramfs-tools/", "/etc/dracut.conf",
    "/etc/dracut.conf.d/", "/etc/modprobe.d/", "/etc/modules", "/etc/modules-load.d/",
    "/etc/zipl.conf")

NETWORK: tuple[NeverRule, ...] = _rules(
    "it describes this node's network", "/etc/network/", "/etc/netplan/", "/etc/dhcp/",
    "/etc/dhcpcd.conf", "/etc/NetworkManager/", "/etc/sysconfig/network",
    "/etc/sysconfig/network/", "/etc/sysconfig/network-scripts/", "/etc/nmstate/",
    "/etc/systemd/network/", "/etc/wicked/", "/etc/resolv.conf", "/etc/systemd/resolved.conf",
    "/etc/networks", "/etc/keepalived/", "/etc/wireguard/", "/etc/openvpn/", "/etc/tinc/",
    "/etc/frr/", "/etc/bird*")

CLUSTER: tuple[NeverRule, ...] = (
    *_rules("the cluster's own tools distribute it", "/etc/corosync/", "/etc/pacemaker/",
            "/etc/cluster/", "/etc/drbd.conf", "/etc/drbd.d/", "/etc/booth/", "/etc/pcs/",
            "/etc/crm/", "/etc/pcsd/", "/etc/ha.d/", "/etc/ocfs2/", "/etc/dlm/", "/etc/sanlock/",
            "/var/lib/pcsd/", "/var/lib/pacemaker/",
            "/var/lib/corosync/", "/etc/default/corosync", "/etc/default/pacemaker",
            "/etc/sysconfig/corosync", "/etc/sysconfig/pacemaker"),
    *_rules("it configures this node's watchdog or fencing", "/etc/sysconfig/sbd",
            "/etc/default/sbd"),
    *_rules("it belongs to another replication tool", "/etc/csync2*", "/etc/lsyncd*",
            "/etc/default/lsyncd", "/etc/incron*", "/var/spool/incron/", "/etc/cron.d/csync2"),
)

PACKAGES: tuple[NeverRule, ...] = (
    *_rules("uids and gids differ between the nodes", "/etc/passwd", "/etc/passwd-",
            "/etc/shadow", "/etc/shadow-", "/etc/group", "/etc/group-", "/etc/gshadow",
            "/etc/gshadow-", "/etc/subuid", "/etc/subuid-", "/etc/subgid", "/etc/subgid-",
            "/etc/.pwd.lock"),
    *_rules("it belongs to this node's package management", "/etc/ld.so.cache", "/etc/apt/",
            "/etc/yum.repos.d/", "/etc/yum/", "/etc/dnf/", "/etc/zypp/", "/etc/dpkg/",
            "/etc/alternatives/", "/etc/.updated", "/etc/selinux/", "/etc/rpm/",
            "/etc/ucf.conf", "/etc/ca-certificates.conf.dpkg-*", "/etc/.etckeeper", "/etc/.git/",
            "/etc/.gitignore"),
    *_rules("it enables services at boot, and cluster services must not start at boot",
            "/etc/rc?.d/", "/etc/rc.d/rc?.d/", "/etc/init.d/rc?.d/", "/etc/init.d/boot.d/",
            "/etc/systemd/system/*.wants/", "/etc/systemd/system/*.requires/",
            "/etc/systemd/system/*.upholds/",
            "/etc/systemd/system/default.target", "/etc/systemd/user/*.wants/", "/etc/bm/default",
            "/etc/systemd/system-preset/"),
)

EDITORS: tuple[NeverRule, ...] = _rules(
    # Not every dotfile is a leftover: .pgpass and .my.cnf are configuration.
    "it was left behind by an editor or a package", "*/.*.sw[a-z]", "*/.*.sw[a-z]x", "*/4913",
    "*/.#*", "*/#*#", "*~", "*.dpkg-new", "*.dpkg-tmp", "*.dpkg-old", "*.dpkg-dist",
    "*.dpkg-bak", "*.ucf-new", "*.ucf-old", "*.ucf-dist", "*.rpmnew", "*.rpmsave", "*.rpmorig",
    "*/.ocfs*", "*/.nfs????????*")

NEVER: tuple[NeverRule, ...] = ABSOLUTE + NODE + BOOT + NETWORK + CLUSTER + PACKAGES + EDITORS

USED_BY_SITE = frozenset((
    "/etc/mailname", "/etc/ssl/private/ssl-cert-snakeoil.key",
    "/etc/ssl/certs/ssl-cert-snakeoil.pem", "/etc/pki/tls/private/localhost.key",
    "/etc/pki/tls/certs/localhost.crt"))
"""The patterns in NEVER that profile=site does copy, because the mail server uses these files."""

NEVER_IN_SITE: tuple[NeverRule, ...] = (
    *(rule for rule in NEVER if rule.pattern not in USED_BY_SITE),
    *_rules("Python writes it on each node", "*/__pycache__"),
    *_rules("it is a backup that 'mailha setup' made on this node", "*.before-mailha"),
    *_rules("it is a temporary file or a lock", "/etc/hosts+", "*/.*.[0-9]*.new", *(
        pattern for name in ("passwd", "shadow", "group", "gshadow", "subuid", "subgid")
        for pattern in (f"/etc/{name}+", f"/etc/{name}.lock", f"/etc/{name}.edit",
                        f"/etc/{name}.[0-9]*", f"/etc/n{name}"))),
    *_rules("it controls the administrators' access to this node", "/etc/sudoers*",
            "/etc/sudo*.conf", "/etc/ssh/"),
    # /etc/mailha/site.json excludes only the packages that were installed when setup ran. These
    # two are often installed later, so they need built-in rules.
    *_rules("it belongs to this node's web console", "/etc/cockpit/", "/etc/pam.d/cockpit",
            "/etc/motd.d/cockpit", "/etc/systemd/system/cockpit[.-]*"),
    *_rules("it belongs to this node's metrics exporter", *(
        f"/etc/{directory}/*node[-_]exporter*"
        for directory in ("default", "sysconfig", "init.d", "logrotate.d", "systemd/system"))),
    *_rules("it configures this node's firewall", "/etc/nftables*", "/etc/iptables/", "/etc/ufw/",
            "/etc/default/ufw", "/etc/firewalld/", "/etc/sysconfig/ip*tables*",
            "/etc/sysconfig/nftables.conf"),
    *_rules("it describes this node's operating system", "/etc/issue*", "/etc/motd",
            "/etc/debian_version", "/etc/os-release", "/etc/lsb-release", "/etc/redhat-release",
            "/etc/system-release*"),
    *_rules("mailha or Pacemaker writes it on each node", "/etc/systemd/system/mailha-*",
            "/etc/systemd/system/*.d/*-mailha-*.conf", "/etc/systemd/system/*.d/*pacemaker.conf",
            "/etc/systemd/system/resource-agents-deps.target.d/",
            "/etc/systemd/system/pacemaker.service.d/", "/etc/systemd/system/corosync.service.d/",
            "/etc/systemd/system/sbd.service.d/", "/usr/local/sbin/mailha-keep-address"),
)
"""The rules that profile=site uses in place of NEVER."""

UNIT_DIRECTORY = "/etc/systemd/system/"
LINK_REASON = "it is a link that enables, renames or masks a systemd unit on this node only"
"""Why links directly in UNIT_DIRECTORY are not copied.

A link that masks a unit on one node would otherwise mask it on the other node too.
"""


# The word boundaries of a host name. A dot after the name extends it only if another label follows:
# a final dot ("mail.example.com.") just makes the name absolute.
_WORD_START, _WORD_END = rb"(?<![A-Za-z0-9_.-])", rb"(?![A-Za-z0-9_-]|\.[A-Za-z0-9_])"
_IPV6 = re.compile(rb"(?<![A-Za-z0-9:.])[0-9A-Fa-f]{0,4}:[0-9A-Fa-f:]*:[0-9A-Fa-f.:]*")


class Identity:
    """The fully qualified name of a node and its fixed addresses; either may be missing."""

    def __init__(self, name: str = "", addresses: Iterable[str] = ()) -> None:
        self.name = name.strip(".").lower()
        self.addresses = frozenset(canonical(address) for address in addresses) - {""}
        words = [address.encode("ascii") for address in sorted(self.addresses)
                 if ":" not in address]
        if "." in self.name:
            words.append(self.name.encode("utf-8", "surrogateescape"))
        self._words = [(word, re.compile(_WORD_START + re.escape(word) + _WORD_END))
                       for word in words]
        self._ipv6 = frozenset(address for address in self.addresses if ":" in address)

    def found_in(self, content: bytes) -> str:
        """Return the name or address of this node that occurs in the content, or ""."""
        lowered = content.lower()
        for word, expression in self._words:
            # Try a plain substring search first: it is 100 times faster and rules out most files.
            if word in lowered and expression.search(lowered):
                return word.decode("utf-8", "surrogateescape")
        if self._ipv6 and b":" in content:
            for match in _IPV6.finditer(content):
                token = match.group()
                # An IPv6 address has many spellings, so compare the canonical form.
                text = token.rstrip(b":.").decode("ascii")
                for candidate in (text, token.decode("ascii"), text.rpartition(":")[0]):
                    if canonical(candidate) in self._ipv6:
                        return candidate
        return ""


def read_identity(machine: Machine, floating: Collection[str]) -> Identity:
    """Return this node's identity. DNS is not used, because it may be down.

    floating: the floating addresses. All other local addresses are fixed, except loopback and
        link-local addresses.
    Raises errors.Failed if the addresses cannot be listed.
    """
    floating_set = {canonical(address) for address in floating}
    fixed = {address for address in machine.sockets.local_addresses()
             if address not in floating_set
             and not address.startswith(("127.", "169.254.", "fe80:"))
             and address not in ("::1", "0.0.0.0", "::")}
    return Identity(full_name(machine), fixed)


def full_name(machine: Machine) -> str:
    """Return the fully qualified name of this node without using DNS, or "".

    The host name is used if it includes a domain; otherwise the name is taken from the node's line
    in /etc/hosts.
    """
    name = os.uname().nodename.lower()
    if not machine.root:
        host_name = name
    else:
        host_name = machine.files.text("/etc/hostname").strip().lower() or name
    if "." in host_name:
        return host_name
    for line in machine.files.text("/etc/hosts").lower().splitlines():
        names = line.partition("#")[0].split()[1:]
        if host_name in names:
            for alias in names:
                if alias.startswith(host_name + "."):
                    return alias
    return ""
