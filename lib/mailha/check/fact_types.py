# SPDX-License-Identifier: GPL-2.0-or-later
"""The types of the facts whose module also has a rule.

A rule reads a Situation, which holds these facts. So they cannot be defined next to their rules.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from mailha.check.needs.accounts import AccountFacts
from mailha.check.needs.interfaces import InterfaceFacts
from mailha.check.needs.locales import LocaleFacts
from mailha.check.needs.paths import PathFacts
from mailha.check.needs.programs import ProgramFacts
from mailha.check.needs.sudo import SudoAccount
from mailha.site.records.history import BackupResult, Failover

ABSENT, PRESENT, DATA = "absent", "present", "data"
"""The states of a path besides a digest. DATA is a directory of a product that holds files."""


@dataclass
class NeedsFacts:
    """The facts of one node. The interfaces are listed by resource.

    paths, sudo_accounts: None in a pair without a site.
    resolves: see mailha.check.needs.resolver.
    """

    interfaces: dict[str, InterfaceFacts] = field(default_factory=dict)
    accounts: AccountFacts = field(default_factory=AccountFacts)
    programs: ProgramFacts = field(default_factory=ProgramFacts)
    paths: PathFacts | None = None
    sudo_accounts: dict[str, SudoAccount] | None = None
    resolves: bool | None = None
    locales: LocaleFacts | None = None


@dataclass
class SiteFacts:
    """The facts about the site on one node.

    digest: the digest of the node's contents.FILE; "" if the file does not exist.
    unguarded: units that could start outside the cluster.
    units, directories, files: those that neither move with the mail nor belong to the operating
        system.
    gone: units that are in contents.FILE, but have been removed or masked.
    bound: services that listen on one of this node's fixed addresses.
    late_files: files that were written to *.before-mailha after the move, messages first.
    of_system: directories of the operating system that are on the mail disk.
    docker: what setup would refuse in Docker, each with its remedy.
    unmet: see mailha.check.requirements.
    installed: the version of each package; empty if that is unknown.
    listed, plugins: on the active node, Contents.packages and Inventory.plugins.
    sockets: the TCP listeners of each unit: on the active node the site's, elsewhere all others.
    outside: the site's units that are running although the cluster has not started them.
    both: whether each unit in Contents.both is running.
    runs_commands: on the active node, Postfix may deliver mail with a command.
    bypasses_server: in a cluster that was made by hand, the MTA delivers even without Dovecot.
    """

    digest: str = ""
    unguarded: list[str] = field(default_factory=list)
    units: list[str] = field(default_factory=list)
    directories: list[str] = field(default_factory=list)
    files: list[str] = field(default_factory=list)
    gone: list[str] = field(default_factory=list)
    bound: list[str] = field(default_factory=list)
    late_files: list[str] = field(default_factory=list)
    docker: dict[str, str] = field(default_factory=dict)
    unmet: dict[str, list[str]] = field(default_factory=dict)
    installed: dict[str, str] = field(default_factory=dict)
    listed: list[str] = field(default_factory=list)
    plugins: list[str] = field(default_factory=list)
    sockets: dict[str, list[str]] = field(default_factory=dict)
    outside: list[str] = field(default_factory=list)
    both: dict[str, bool] = field(default_factory=dict)
    of_system: list[str] = field(default_factory=list)
    runs_commands: bool = False
    bypasses_server: bool = False


@dataclass
class UsedFile:
    """A file or directory on one of the active node's own disks.

    user: the unit or the resource that uses it.
    state: a digest, PRESENT or DATA.
    package: the package that has installed it, or "".
    is_scratch: see mailha.check.scratch_files.
    """

    user: str
    is_written: bool
    state: str = PRESENT
    package: str = ""
    is_scratch: bool = False


@dataclass
class UsedFacts:
    """What the site uses on one node. It is also the question to another node.

    packages: the versions of the files' packages.
    workspaces, deleted: see mailha.check.used_files.Observation.
    """

    files: dict[str, UsedFile] = field(default_factory=dict)
    packages: dict[str, str] = field(default_factory=dict)
    workspaces: list[str] = field(default_factory=list)
    deleted: dict[str, str] = field(default_factory=dict)


@dataclass
class Reply:
    """What a node has of the things that another node uses.

    states: for each file, a digest, PRESENT or ABSENT.
    packages: the versions of the packages that it has.
    unwritable: see mailha.check.writing.
    damaged: its missing or changed programs of these packages.
    node, active: the node that replies, and the one that uses the files.
    """

    states: dict[str, str] = field(default_factory=dict)
    packages: dict[str, str] = field(default_factory=dict)
    unwritable: dict[str, str] = field(default_factory=dict)
    damaged: dict[str, UsedFile] = field(default_factory=dict)
    node: str = ""
    active: str = ""


@dataclass
class ListenerFacts:
    """The TCP sockets of each unit: of those that the cluster runs here, and of the others."""

    of_site: dict[str, list[str]] = field(default_factory=dict)
    of_others: dict[str, list[str]] = field(default_factory=dict)


@dataclass
class StartProblem:
    """Why a service could not start again or, if not is_certain, why that is unknown.

    resource: the resource whose agent would refuse the start, or "".
    """

    title: str
    reason: str
    remedy: str = ""
    is_certain: bool = False
    resource: str = ""


@dataclass
class Logins:
    """The login-related facts about one node.

    saslauthd: the socket on which Cyrus expects saslauthd; "" if Cyrus does not use it.
    silent: no process is listening on that socket.
    on_demand: the cluster starts saslauthd when this node becomes active.
    users: the system accounts that have a password, each with a digest of the password hash and the
        day it was last changed; None if the mail server does not use system accounts.
    numbers: the uid of each of those accounts, if the accounts own the mail on the disk.
    sasldb: Cyrus's password file.
    realm: the realm that Cyrus uses in that file.
    unread: a newer password file that no program reads.
    strange: the users whose passwords are valid only for this node's host name, which differs from
        the realm that Cyrus uses.
    """

    saslauthd: str = ""
    silent: bool = False
    on_demand: bool = False
    users: dict[str, list[str]] | None = None
    numbers: dict[str, str] = field(default_factory=dict)
    sasldb: str = ""
    realm: str = ""
    unread: str = ""
    strange: list[str] = field(default_factory=list)


@dataclass
class WaitingMail:
    """The oldest message in the queue of the standby's relay.

    unit: the relay.
    reason: why the last attempt has failed, if that is known.
    """

    unit: str
    age: float
    reason: str = ""


@dataclass
class PortFacts:
    """What a stranger can reach while the site runs on one node.

    listening: the tested ports on which the node listens for other machines.
    closed: the closed ports, by floating address.
    error: why the closed ports are unknown.
    rules: the node's firewall as text, for a backup.
    fixed: the closed ports, by fixed address on an interface that faces the outside.
    leaks: the ports that are open although closed_ports.FILE lists them, by address.
    only_ipv4: the ports that this file leaves open for IPv6.
    """

    tested: list[int] = field(default_factory=list)
    listening: list[int] = field(default_factory=list)
    closed: dict[str, list[int]] = field(default_factory=dict)
    error: str = ""
    rules: str = ""
    fixed: dict[str, list[int]] = field(default_factory=dict)
    leaks: dict[str, list[int]] = field(default_factory=dict)
    only_ipv4: list[int] = field(default_factory=list)


@dataclass
class ClientFacts:
    """What hinders the agent on one node. unwoken: the addresses whose clients it cannot wake."""

    lacks_nft: bool = False
    unwoken: list[str] = field(default_factory=list)


@dataclass
class PromotionFacts:
    """What a promotion on one node depends on.

    missing: for each resource, the lines of PROTECTION that its configuration lacks.
    notice_time: the longest time that a resource needs to notice a dead connection, in seconds.
    is_logged: the journal receives the kernel's messages.
    is_log_overrun: the journal has recently missed some of them.
    """

    missing: dict[str, list[str]] = field(default_factory=dict)
    notice_time: float = 0.0
    is_logged: bool = True
    is_log_overrun: bool = False


@dataclass
class SelinuxFacts:
    """The facts about one node; see mailha.node.selinux.

    mode: "" if it is unknown.
    exposed: the mount points of the mail disks on which restorecon would set wrong labels.
    """

    mode: str = ""
    settings: list[str] = field(default_factory=list)
    booleans: dict[str, bool] = field(default_factory=dict)
    exposed: list[str] = field(default_factory=list)


@dataclass
class SystemFacts:
    """The facts of one node.

    networks: the files of systemd-networkd that would remove a floating address.
    host_names: the names that cloud-init would remove from /etc/hosts.
    modules: see kernel_modules.boot_problems().
    """

    networks: list[str] = field(default_factory=list)
    host_names: list[str] = field(default_factory=list)
    modules: dict[str, str] = field(default_factory=dict)


@dataclass
class WatchFacts:
    """The facts about mailha-watch.timer on one node.

    faults: the reason and remedy for each setting that cannot work.
    digest: a digest of the settings that must match on both nodes, excluding secrets; "" if the
        release does not have these settings.
    drill, failover, backup: the last ones that this node knows of.
    served: when mail last flowed on this node.
    """

    faults: list[list[str]] = field(default_factory=list)
    digest: str = ""
    drill: float | None = None
    failover: Failover | None = None
    backup: BackupResult | None = None
    served: float | None = None


class PowerReading(NamedTuple):
    """The power state of an online node, as reported by a device.

    failure: why the state is unknown, or "".
    """

    device: str
    node: str
    is_on: bool
    failure: str = ""
