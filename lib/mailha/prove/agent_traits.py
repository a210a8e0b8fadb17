# SPDX-License-Identifier: GPL-2.0-or-later
"""Facts about resource agents that the configuration does not show, mainly which ones hold data.

The patterns are fnmatch patterns for the agent's type, such as "IPaddr2". Fence agents are in
mailha.cluster.fence_agents.
"""

from __future__ import annotations

import fnmatch
import re
from typing import Mapping

from mailha.cluster.cloud_agents import ADDRESS_MOVERS

ADDRESSES = ("IPaddr*", "IPv6addr", "aws-vpc*", "gcp-vpc*", *ADDRESS_MOVERS)
"""Agents that manage the addresses that clients connect to."""

FRONT_ENDS = ("apache*", "httpd*", "nginx*", "haproxy*", "squid*", "varnish*", "pound")
"""Agents for servers that only pass on data from other servers."""

FILE_SERVERS = ("nfsserver", "nfs-server*", "nfs-kernel-server*", "smb*", "iSCSITarget")
"""Agents for servers that export their disks."""

STATELESS = (
    # addresses, routes, and their equivalents in clouds
    *ADDRESSES, "IPsrcaddr", "SendArp", "Route", "VIPArip", "portblock", "iface-*",
    "openstack-info", "gcp-pd-move", "dnsupdate",
    # agents that monitor the node or send notifications
    "ping", "pingd", "ethmonitor", "ClusterMon", "MailTo", "SysInfo", "Health*", "NodeUtilization",
    "fencing-guard", "cyrus-storage", "config-sync", "clients",
    # servers without data of their own
    *FRONT_ENDS, "ldirectord", "keepalived*", "conntrackd*", "named*", "bind9*", "ntp*", "chrony*",
    # for tests
    "Dummy", "Stateful", "Delay", "anything")
"""Agents that can run on two nodes at once without data loss. All other agents are assumed to hold
data, because a list of the agents that write to a disk can never be complete.
"""

VIRTUAL_MACHINES = ("VirtualDomain", "Xen*", "lxc", "ManageVE", "vmware")
"""Agents for virtual machines and containers."""

MAIL = ("kopano*", "cyrus*", "bluemind*", "dovecot*", "zarafa*", "zimbra*")
"""Agents for mail servers."""

STORES = (
    # databases and directories
    "*sql*", "*maria*", "galera*", "oracle*", "db2", "informix", "SAPHana*", "SAPDatabase",
    "sybaseASE", "redis*", "mongo*", "slapd*", "etcd*", *MAIL, *VIRTUAL_MACHINES)
"""Agents that store data, even if the configuration contains no disk resource."""

DISKS = ("Filesystem", "drbd", "LVM*", "lvm*", "ZFS*", "zfs*", "Raid1", "mdraid", "iSCSI*",
         "iscsi*", "SCST*", "nvmet*", "AoEtarget", "crypt", "vdo-vol", "gcp-pd-move")
"""Agents that manage disks."""

NETWORK_FILE_SYSTEMS = ("nfs*", "cifs", "smb*", "glusterfs", "ceph*", "fuse*", "davfs*", "9p",
                        "efs", "moosefs", "beegfs")
"""Network file systems, whose server coordinates the clients."""

CLUSTER_FILE_SYSTEMS = ("gfs*", "ocfs*", "gpfs", "lustre", "vxfs")
"""Cluster file systems, whose nodes use locks to share one disk."""

SHARED_FILE_SYSTEMS = (*CLUSTER_FILE_SYSTEMS, *NETWORK_FILE_SYSTEMS)
"""File systems that several nodes may mount at once."""

_EXCLUSIVE_DISKS = {"ZFS": "pool", "Raid1": "raiddev", "mdraid": "md_dev"}
"""Agents for disks that two active nodes would destroy, each with the parameter naming the disk."""

LOCAL_FILE_SYSTEMS = ("tmpfs", "ramfs", "none", "bind", "overlay", "proc", "sysfs")
"""File systems that are local to each node."""

STATELESS_SERVICES = {"kopano": {"gateway", "ical"}}
"""For agents that run several services: the services that hold no data."""

OBSERVERS = ("SAPHanaTopology*", "SAPHanaFilesystem*")
"""Agents that only record a state. Restarting them does not interrupt any service."""

MONITORED_BY_OTHERS = ("SAPStartSrv",)
"""Agents that need no monitor, because another resource's monitor restarts their service.

For example, SAPInstance restarts sapstartsrv.
"""

PROMOTION_SCORES = {"drbd": 10000, "pgsql": 1000, "pgsqlms": 1001, "Stateful": 10, "mysql": 3601,
                    "SAPHana": 150, "SAPHanaController": 150}
"""The promotion score that each agent sets.

Without a score, nothing is promoted. If the simulated score were lower than the real one, the
stickiness of the dependent resources would outweigh it, and the promoted role would never move.
"""

REPLICA_SCORES = {"SAPHana": 100, "SAPHanaController": 100}
"""The promotion score of a replica, for agents that give replicas a different score."""

DEFAULT_PROMOTION_SCORE = 100

PING = ("ping", "pingd")
"""Agents that count the reachable hosts and store the result in a node attribute."""

PINGD = "pingd"
"""The default name of a ping agent's node attribute. The "name" parameter overrides it."""


def matches(kind: str, patterns: tuple[str, ...]) -> bool:
    """Return True if an agent's type matches one of the patterns."""
    return any(fnmatch.fnmatchcase(kind, pattern) for pattern in patterns)


def holds_data(kind: str, parameters: Mapping[str, str], *, has_storage: bool) -> bool:
    """Return True if two active instances can destroy data.

    has_storage: True if the cluster has a disk or a database that an unknown agent might write to.
    """
    services = set(parameters.get("services", "").split())
    if matches(kind, STATELESS) or services and services <= STATELESS_SERVICES.get(kind, set()):
        return False
    if kind == "Filesystem":
        return not _has_type(parameters, (*NETWORK_FILE_SYSTEMS, *LOCAL_FILE_SYSTEMS))
    return has_storage or matches(kind, (*STORES, *DISKS))


def exclusive_disk_or_address(kind: str, parameters: Mapping[str, str]) -> str:
    """Return the disk or the address that only one node may use at a time, or "".

    Two resources with the same value are as dangerous as one resource that is active twice.
    """
    device = parameters.get("device", "")
    if kind in _EXCLUSIVE_DISKS:
        return parameters.get(_EXCLUSIVE_DISKS[kind], "")
    if kind == "Filesystem" and device:
        return "" if _has_type(parameters, (*SHARED_FILE_SYSTEMS, *LOCAL_FILE_SYSTEMS)) else device
    # Behind a load balancer, all servers have the address without announcing it, so it is shared.
    if kind in ("IPaddr", "IPaddr2") and parameters.get("nic", "").partition(":")[0] != "lo" \
            and parameters.get("lvs_support", "") not in ("true", "yes", "1", "on"):
        return parameters.get("ip", "")
    return ""


def is_cluster_file_system(kind: str, parameters: Mapping[str, str]) -> bool:
    """Return True if an agent mounts a file system that is safe only while all nodes use locks."""
    return kind == "Filesystem" and _has_type(parameters, CLUSTER_FILE_SYSTEMS)


def _has_type(parameters: Mapping[str, str], types: tuple[str, ...]) -> bool:
    """Return True if a mount is of one of these types. Without fstype, infer it from the device."""
    kind, options = parameters.get("fstype", ""), parameters.get("options", "").split(",")
    if not kind and re.match(r"[\w.\[\]:-]+:/|//", parameters.get("device", "")):
        kind = "nfs"
    return matches(kind, types) or "bind" in options and "bind" in types


def promotion_score(kind: str, *, follows: bool) -> int:
    """Return the promotion score of a healthy instance.

    follows: True if this instance is a replica, that is, another instance is promoted.
    """
    if follows and kind in REPLICA_SCORES:
        return REPLICA_SCORES[kind]
    return PROMOTION_SCORES.get(kind, DEFAULT_PROMOTION_SCORE)
