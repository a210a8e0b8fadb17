# SPDX-License-Identifier: GPL-2.0-or-later
"""The candidates.

The meter runs the commands of a `Direct` candidate one after the other, as pacemaker-execd would.
Pacemaker itself runs the monitors of a `Clustered` candidate.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Dict, List, Sequence, Tuple, Union

SERVICES = ("server", "spooler", "dagent", "monitor", "gateway", "ical")
"""The six services of the Kopano group."""

KOPANO_IP, MYSQL_IP = "198.51.100.100", "198.51.100.101"

AGENTS = "/usr/lib/ocf/resource.d"

# The environment that pacemaker-execd 2.1 sets for a recurring monitor, without the parameters.
ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LC_ALL": "C",
    "HA_LOGFACILITY": "daemon", "HA_logfacility": "daemon",
    "HA_debug": "0", "PCMK_debug": "0",
    "OCF_ROOT": "/usr/lib/ocf", "OCF_RA_VERSION_MAJOR": "1", "OCF_RA_VERSION_MINOR": "1",
    "OCF_EXIT_REASON_PREFIX": "ocf-exit-reason:", "OCF_OUTPUT_FORMAT": "text",
    "OCF_RESKEY_crm_feature_set": "3.16.2",
    "OCF_RESKEY_CRM_meta_timeout": "60000", "OCF_RESKEY_CRM_meta_name": "monitor",
    "OCF_RESKEY_CRM_meta_on_node": "alice", "OCF_RESKEY_CRM_meta_on_node_uuid": "1",
    "OCF_RESKEY_CRM_meta_interval": "30000",
}

Command = Tuple[List[str], Dict[str, str]]


@dataclass(frozen=True)
class Direct:
    """Commands that together are one monitor of the group. Each must exit with 0.

    turns: runs per round. Cheap monitors run more often, because a disturbance of a few
    milliseconds distorts their time.
    """

    name: str
    commands: Tuple[Command, ...]
    turns: int = 1


@dataclass(frozen=True)
class Clustered:
    """A resource of the cluster, a group or a primitive, whose monitors Pacemaker repeats.

    monitors: how many recurring monitors it has in all.
    starts: how many processes Pacemaker starts for all of them, an agent being one.
    turns: how often it is watched a round.
    """

    name: str
    resource: str
    monitors: int
    starts: int
    turns: int = 1


Contestant = Union[Direct, Clustered]

IDLE = Clustered("nothing", "", 0, 0)
"""Pacemaker without any recurring monitor. Its cost is subtracted from the clustered candidates."""


def agent(provider: str, kind: str, instance: str = "", action: str = "monitor", level: int = 0,
          **parameters: str) -> Command:
    """Return the command that is an OCF agent's action, its recurring monitor by default.

    level: OCF_CHECK_LEVEL, which Pacemaker passes only where it is not 0.
    """
    return [f"{AGENTS}/{provider}/{kind}", action], {
        **ENVIRONMENT,
        "OCF_RESOURCE_INSTANCE": instance or kind,
        "OCF_RESOURCE_TYPE": kind, "OCF_RESOURCE_PROVIDER": provider,
        **({"OCF_CHECK_LEVEL": str(level)} if level else {}),
        **{f"OCF_RESKEY_{name}": value for name, value in parameters.items()}}


def program(*argv: str, **environment: str) -> Command:
    """Return a command that is not an agent, with an agent's environment."""
    return list(argv), {**ENVIRONMENT, **environment}


TURNS = 3

BARE = Direct("python3 -I -c pass", (program("/usr/bin/python3", "-I", "-c", "pass"),), TURNS)


def filesystem(device: str, directory: str) -> Direct:
    """Return the monitor of the mail disk, which is the baseline for all others."""
    return Direct("ocf:heartbeat:Filesystem monitor", (agent(
        "heartbeat", "Filesystem", device=device, directory=directory, fstype="ext4"),), TURNS)


def validating(deep: Direct) -> Direct:
    """Return a monitor of depth 10 that always has to ask whether the next start would succeed."""
    [(_, environment)] = deep.commands
    record = f"/run/mailha/validated/{environment['OCF_RESOURCE_INSTANCE']}"
    return Direct(f"{deep.name}, validating",
                  (program("/usr/bin/touch", "--date=-1 hour", record), *deep.commands))


MANUAL_NODE = "alice"
"""The benchmark's clusters have no fencing. Without this, a monitor would soon report that."""

FILESYSTEM = filesystem("/dev/san-kopano", "/var/lib/kopano")

KOPANO = Direct("ocf:mailha:kopano monitor", (agent(
    "mailha", "kopano", manual_node=MANUAL_NODE),), TURNS)

KOPANO_DEEP = Direct("ocf:mailha:kopano monitor, depth 10",
                     (agent("mailha", "kopano", level=10, manual_node=MANUAL_NODE),), TURNS)

KOPANO_VALIDATING = validating(KOPANO_DEEP)

GUARD = Direct("ocf:mailha:fencing-guard monitor", (agent(
    "mailha", "fencing-guard", manual_node=MANUAL_NODE),), TURNS)

KOPANO_CLUSTERED = Clustered("ocf:mailha:kopano, run by Pacemaker", "kopano", 1, 1)

SYSTEMD = Clustered("6 × systemd:, run by Pacemaker", "six-systemd", len(SERVICES), 0)

LSB = Direct("6 × LSB status", tuple(
    program(f"/etc/init.d/kopano-{service}", "status") for service in SERVICES))

LSB_WITHOUT_SYSTEMD = Direct("6 × LSB status, not redirected", tuple(
    program(f"/etc/init.d/kopano-{service}", "status", SYSTEMCTL_SKIP_REDIRECT="1")
    for service in SERVICES))

OCF_PY = Direct("6 × ocf:heartbeat:dummypy (ocf.py)", tuple(
    agent("heartbeat", "dummypy", f"dummypy-{service}",
          state=f"/run/resource-agents/dummypy-{service}.state") for service in SERVICES))

EIGHT = ("Dummy", "IPaddr2", "Filesystem", "mysql", "pgsql", "postfix", "nginx", "apache")

HEARTBEAT = Direct("8 × ocf:heartbeat", (
    agent("heartbeat", "Dummy"),
    agent("heartbeat", "IPaddr2", ip=KOPANO_IP, cidr_netmask="24", nic="eth0"),
    *FILESYSTEM.commands,
    agent("heartbeat", "mysql", binary="/usr/sbin/mariadbd", config="/etc/mysql/my.cnf",
          pid="/run/mysqld/mysqld.pid", socket="/run/mysqld/mysqld.sock"),
    agent("heartbeat", "pgsql", pgctl="/usr/lib/postgresql/15/bin/pg_ctl",
          pgdata="/var/lib/postgresql/15/main", config="/etc/postgresql/15/main/postgresql.conf",
          socketdir="/run/postgresql"),
    agent("heartbeat", "postfix"),
    agent("heartbeat", "nginx", httpd="/usr/sbin/nginx", configfile="/etc/nginx/nginx.conf"),
    agent("heartbeat", "apache", httpd="/usr/sbin/apache2",
          configfile="/etc/apache2/apache2.conf", statusurl="http://127.0.0.1/server-status"),
))

OURS = (KOPANO, KOPANO_DEEP, KOPANO_VALIDATING, GUARD, KOPANO_CLUSTERED)

PEERS = (SYSTEMD, LSB_WITHOUT_SYSTEMD, LSB, OCF_PY, HEARTBEAT)

ALL: Tuple[Contestant, ...] = (BARE, FILESYSTEM, *OURS, *PEERS)

BLUEMIND = Direct("ocf:mailha:bluemind monitor", (agent(
    "mailha", "bluemind", manual_node=MANUAL_NODE),), TURNS)

BLUEMIND_DEEP = Direct("ocf:mailha:bluemind monitor, depth 10",
                       (agent("mailha", "bluemind", level=10, manual_node=MANUAL_NODE),), TURNS)

CYRUS_ADDRESS, CYRUS_ROOT = "198.51.100.100", "/usr/local/cyrus-server1"

CYRUS = Direct("ocf:mailha:cyrus monitor", (agent(
    "mailha", "cyrus", "server1_cyrus", ip=CYRUS_ADDRESS, instance_root=CYRUS_ROOT,
    manual_node=MANUAL_NODE),), TURNS)

CYRUS_DEEP = Direct("ocf:mailha:cyrus monitor, depth 10", (agent(
    "mailha", "cyrus", "server1_cyrus", level=10, ip=CYRUS_ADDRESS,
    instance_root=CYRUS_ROOT, manual_node=MANUAL_NODE),), TURNS)

CYRUS_STORAGE = Direct("ocf:mailha:cyrus-storage monitor", (agent(
    "mailha", "cyrus-storage", "server1_storage", imapd_conf=f"{CYRUS_ROOT}/etc/imapd.conf"),),
    TURNS)

CLIENTS = Direct("ocf:mailha:clients monitor", (agent(
    "mailha", "clients", "server1_wake", part="wake", directory=CYRUS_ROOT,
    addresses=CYRUS_ADDRESS),), TURNS)


def is_active(units: Sequence[str]) -> Direct:
    """Return the candidate that only queries systemd, once for each unit."""
    return Direct(f"{len(units)} × systemctl is-active", tuple(
        program("/usr/bin/systemctl", "--quiet", "is-active", unit) for unit in units))


@dataclass(frozen=True)
class Field:
    """The candidates of one run.

    filesystem: the baseline. promised: the recurring monitors that must meet the target.
    compared: monitors that are shown only for information.
    """

    contestants: Tuple[Contestant, ...]
    filesystem: Direct
    promised: Tuple[Direct, ...]
    compared: Tuple[Direct, ...]


KOPANO_FIELD = Field(ALL, FILESYSTEM, (KOPANO, GUARD), (KOPANO_DEEP, KOPANO_VALIDATING))


def bluemind_field(disk: Direct, units: Sequence[str]) -> Field:
    """Return the candidates for BlueMind. disk: its filesystem(). units: its services."""
    deep = (BLUEMIND_DEEP, validating(BLUEMIND_DEEP))
    return Field((BARE, disk, BLUEMIND, *deep, is_active(units)), disk, (BLUEMIND,), deep)


def cyrus_field(disk: Direct, units: Sequence[str]) -> Field:
    """Return the candidates for one Cyrus instance. disk: its filesystem(). units: its services."""
    deep = (CYRUS_DEEP, validating(CYRUS_DEEP))
    return Field((BARE, disk, CYRUS, *deep, CYRUS_STORAGE, CLIENTS, is_active(units)), disk,
                 (CYRUS, CYRUS_STORAGE, CLIENTS), deep)
