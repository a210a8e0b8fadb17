# SPDX-License-Identifier: GPL-2.0-or-later
"""The parameters that all mail agents share, and the timeout for a disk access."""

from __future__ import annotations

from mailha.agent.declaration import Call, Parameter
from mailha.agent.values import Boolean, Name

# The timeout for one access to a disk or a package database is DISK_TIMEOUT_SHARE of the remaining
# time, but at most MAX_DISK_TIMEOUT seconds.
MAX_DISK_TIMEOUT = 20.0
DISK_TIMEOUT_SHARE = 0.15

REQUIRE_MOUNT = Parameter(
    "require_mount", Boolean(), default="true", reloadable=True,
    short="require that data_dir is mounted",
    long="""\
start fails unless data_dir is a mount point or contains the file .mailha-data. If data_dir is a
directory on a larger disk, create that file while the disk is mounted. Set to false only if the
data is on the node's local disk. Data within a directory that site-mounts mounts need no such
file.""")

MANUAL_NODE = Parameter(
    "manual_node", Name(), default="", reloadable=True,
    short="the only node that may run the resource without STONITH",
    long="""\
For manual failover in a cluster without STONITH: the only node that may run the resource. To fail
over, make sure that this node is powered off, then set the name of the other node.""")


def require_stonith(danger: str) -> Parameter:
    """Return the 'require_stonith' parameter.

    danger: one sentence that describes what two active servers would do to the data.
    """
    return Parameter(
        "require_stonith", Boolean(), default="true", reloadable=True,
        short="require that the other nodes can be fenced",
        long=f"""\
start fails unless STONITH is enabled and covers every other node. {danger}
Set to false only if a fencing-guard earlier in the group makes the same check.""")


def disk_timeout(call: Call) -> float:
    """Return the timeout for one access to a disk or a package database, in seconds."""
    return max(1.0, min(MAX_DISK_TIMEOUT, call.time_left() * DISK_TIMEOUT_SHARE))


def optional_services(call: Call) -> tuple[str, ...]:
    """Return the names of the services that the group can start without."""
    names: tuple[str, ...] = call.parameters.get("optional_services", ())
    return names
