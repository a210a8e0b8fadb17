# SPDX-License-Identifier: GPL-2.0-or-later
"""What resource agents do that the configuration does not say: above all, whose data are at stake.

Patterns are those of fnmatch, for the agent's type, such as "IPaddr2". Fence agents are in
mailha.cluster.fence_agents.
"""

from __future__ import annotations

import fnmatch
import re
from typing import Mapping

ADDRESSES = ("IPaddr*", "IPv6addr", "awsvip", "awseip", "aws-vpc*", "gcp-vpc*")
"""Agents of what users reach a service by."""

FRONT_ENDS = ("apache*", "httpd*", "nginx*", "haproxy*", "squid*", "varnish*", "pound")
"""Agents of servers that only hand on what others hold."""

FILE_SERVERS = ("nfsserver", "nfs-server*", "nfs-kernel-server*", "smb*", "iSCSITarget")
"""Agents of servers that let others use their disks."""

STATELESS = (
    # addresses, routes, what a cloud has in their place
    *ADDRESSES, "IPsrcaddr", "SendArp", "Route", "VIPArip", "portblock", "iface-*",
    "azure-lb", "gcp-pd-move", "dnsupdate",
    # what looks at the node or talks to people
    "ping", "pingd", "ethmonitor", "ClusterMon", "MailTo", "SysInfo", "Health*", "NodeUtilization",
    "fencing-guard", "cyrus-storage", "config-sync",
    # servers without data of their own
    *FRONT_ENDS, "ldirectord", "keepalived*", "conntrackd*", "named*", "bind9*", "ntp*", "chrony*",
    # for tests
    "Dummy", "Stateful", "Delay", "anything")
"""Agents of what may run on two nodes at once without a byte being lost. All others count as data:
nobody can list whatever writes to a disk."""

MACHINES = ("VirtualDomain", "Xen*", "lxc", "ManageVE", "vmware")

MAIL = ("kopano*", "cyrus*", "bluemind*", "dovecot*", "zarafa*", "zimbra*")
"""Agents of mail servers."""

STORES = (
    # databases and directories
    "*sql*", "*maria*", "galera*", "oracle*", "db2", "informix", "SAPHana*", "SAPDatabase",
    "sybaseASE", "redis*", "mongo*", "slapd*", "etcd*", *MAIL, *MACHINES)
"""Agents of what keeps data, also where the configuration names no disk."""

DISKS = ("Filesystem", "drbd", "LVM*", "lvm*", "ZFS*", "zfs*", "Raid1", "mdraid", "iSCSI*",
         "iscsi*", "SCST*", "nvmet*", "AoEtarget", "crypt", "vdo-vol", "gcp-pd-move")
"""Agents of disks."""

NETWORK_FILE_SYSTEMS = ("nfs*", "cifs", "smb*", "glusterfs", "ceph*", "fuse*", "davfs*", "9p",
                        "efs", "moosefs", "beegfs")
"""File systems of a server that keeps its clients apart."""

CLUSTER_FILE_SYSTEMS = ("gfs*", "ocfs*", "gpfs", "lustre", "vxfs")
"""File systems whose nodes lock each other out of the disk that they share."""

SHARED_FILE_SYSTEMS = (*CLUSTER_FILE_SYSTEMS, *NETWORK_FILE_SYSTEMS)
"""File systems that several nodes may mount at once."""

_OPENED_ONCE = {"ZFS": "pool", "Raid1": "raiddev", "mdraid": "md_dev"}
"""Agents of disks that are destroyed where two nodes have them, and the parameter that names it."""

OF_THE_NODE = ("tmpfs", "ramfs", "none", "bind", "overlay", "proc", "sysfs")
"""File systems that each node has for itself."""

GATEWAYS = {"kopano": {"gateway", "ical"}}
"""Of agents that run several services, those that only hand on what others hold."""

OBSERVERS = ("SAPHanaTopology*", "SAPHanaFilesystem*")
"""Agents that only note what they see. To restart them interrupts nobody."""

WATCHED_BY_OTHERS = ("SAPStartSrv",)
"""Agents of what another resource's monitor restarts: SAPInstance does so with sapstartsrv."""

PROMOTION_SCORES = {"drbd": 10000, "pgsql": 1000, "pgsqlms": 1001, "Stateful": 10, "mysql": 3601,
                    "SAPHana": 150, "SAPHanaController": 150}
"""The score that an agent gives itself for the promoted role.

Without one nothing is ever promoted. With one that is smaller than the agent's own, what stands on
the promoted instance is so sticky that the role never moves.
"""

REPLICA_SCORES = {"SAPHana": 100, "SAPHanaController": 100}
"""The score of an instance that follows a promoted one, where its agent gives it another one."""

OTHER_SCORE = 100

PING = ("ping", "pingd")
"""Agents that count who answers, and note it in an attribute of the node."""

PINGD = "pingd"
"""The name of that attribute, unless the parameter "name" says another."""


def matches(kind: str, patterns: tuple[str, ...]) -> bool:
    """Tell whether an agent is among those."""
    return any(fnmatch.fnmatchcase(kind, pattern) for pattern in patterns)


def holds_data(kind: str, parameters: Mapping[str, str], *, others: bool) -> bool:
    """Tell whether two active ones can destroy something.

    others: whether the cluster has a disk or a database, to which an unknown agent may write.
    """
    services = set(parameters.get("services", "").split())
    if matches(kind, STATELESS) or services and services <= GATEWAYS.get(kind, set()):
        return False
    if kind == "Filesystem":
        return not _is_among(parameters, (*NETWORK_FILE_SYSTEMS, *OF_THE_NODE))
    return others or matches(kind, (*STORES, *DISKS))


def exclusive(kind: str, parameters: Mapping[str, str]) -> str:
    """Return what an agent may have on one node alone: a disk, an address, "" for neither.

    Two resources that have the same are as bad as one that is active twice.
    """
    device = parameters.get("device", "")
    if kind in _OPENED_ONCE:
        return parameters.get(_OPENED_ONCE[kind], "")
    if kind == "Filesystem" and device:
        return "" if _is_among(parameters, (*SHARED_FILE_SYSTEMS, *OF_THE_NODE)) else device
    # Behind a load balancer every server has the address, on an interface that answers nobody.
    if kind in ("IPaddr", "IPaddr2") and parameters.get("nic", "").partition(":")[0] != "lo" \
            and parameters.get("lvs_support", "") not in ("true", "yes", "1", "on"):
        return parameters.get("ip", "")
    return ""


def is_cluster_file_system(kind: str, parameters: Mapping[str, str]) -> bool:
    """Tell whether an agent mounts a file system that is safe only while all nodes lock it."""
    return kind == "Filesystem" and _is_among(parameters, CLUSTER_FILE_SYSTEMS)


def _is_among(parameters: Mapping[str, str], types: tuple[str, ...]) -> bool:
    """Tell whether a mount is of one of these types; without one, its device says more."""
    kind, options = parameters.get("fstype", ""), parameters.get("options", "").split(",")
    if not kind and re.match(r"[\w.\[\]:-]+:/|//", parameters.get("device", "")):
        kind = "nfs"
    return matches(kind, types) or "bind" in options and "bind" in types


def promotion_score(kind: str, *, follows: bool) -> int:
    """Return the score that a healthy instance gives itself for the promoted role.

    follows: whether another one is promoted.
    """
    if follows and kind in REPLICA_SCORES:
        return REPLICA_SCORES[kind]
    return PROMOTION_SCORES.get(kind, OTHER_SCORE)
