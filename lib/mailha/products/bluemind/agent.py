# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:bluemind: its parameters and actions.

It runs the services of a BlueMind mail server as one resource.
"""

from __future__ import annotations

from typing import Any, Iterable, Mapping

from mailha.agent.declaration import Agent, Parameter
from mailha.agent.values import Path, Paths, Release, Seconds, Words
from mailha.products.bluemind.mailserver import BlueMind
from mailha.products.bluemind.profile import CONFIGURATION_DIRECTORY, DOCUMENTS, RELEASES, SERVICES
from mailha.products.bluemind.validation import findings
from mailha.services.actions import actions
from mailha.services.parameters import MANUAL_NODE, REQUIRE_MOUNT, require_stonith

OPTIONAL = " ".join(name for name, each in SERVICES.items() if each.optional)
NONE = "none"

PARAMETERS = (
    Parameter("services", Words(allowed=tuple(SERVICES)), default="",
              short="services that this resource runs",
              long=f"""\
The services that this resource runs, separated by blanks, in any order: {' '.join(SERVICES)}.
Not set, it runs all services of the installed release of BlueMind whose units exist on the node,
without those that the administrator has disabled with /etc/bm/UNIT.disabled. Several resources may
share the work, but two resources must not name the same service."""),
    Parameter("optional_services", Words(allowed=(*SERVICES, NONE)), default=OPTIONAL,
              reloadable=True,
              short="services whose failure only degrades",
              long=f"""\
Services without which mail goes on. While one of them is down, monitor reports "degraded", and
never restarts the others for it; a start does not fail because of it. Those that the resource does
not run are of no account. Say {NONE} if each of its services matters."""),
    Parameter("version", Release(*sorted({each.first[0] for each in RELEASES})), default="auto",
              short="release of BlueMind",
              long="""\
The release of BlueMind, which decides which services there are and how they are asked. auto reads
the version of the package bm-core. Name one, as in 4.9, where BlueMind did not come as a package;
which version last ran on the data is then compared with this."""),
    Parameter("data_dir", Path(), default=DOCUMENTS,
              short="shared directory for the record of versions",
              long="""\
The directory on the shared disk in which the version that last ran is recorded. It has to be there
wherever bm-core runs."""),
    Parameter("shared_dirs", Paths(), default="", reloadable=True,
              short="directories that must be mounted",
              long="""\
The directories that start insists on to be mounted (see require_mount), separated by blanks. Not
set, they are those that BlueMind's documents on high availability list for the release, as far as
the resource runs a service that uses them. BlueMind would silently make empty ones in place of
those that are not mounted."""),
    REQUIRE_MOUNT,
    Parameter("config_dir", Path(), default=CONFIGURATION_DIRECTORY,
              short="directory of BlueMind's configuration",
              long="The directory with bm.ini, bm-core.tok and mcast.id."),
    Parameter("update_timeout", Seconds(), default="30min", reloadable=True,
              short="how long an update of packages excuses",
              long="""\
For so long missing services are "degraded" rather than recovered while the package manager holds
its lock and a package of BlueMind is half configured. 0 means that nothing is an excuse."""),
    require_stonith("BlueMind has no protection of\nits own: two servers on the same data destroy "
                    "it."),
    MANUAL_NODE,
)


def contradictions(parameters: Mapping[str, Any]) -> Iterable[str]:
    """Yield a sentence for each contradiction between parameters."""
    optional = parameters["optional_services"]
    if NONE in optional and len(optional) > 1:
        yield f"optional_services says {NONE} and names services; say one of the two"
    if parameters["services"] and set(parameters["services"]) <= set(optional):
        yield ("optional_services covers all services of the resource, so that nothing would ever "
               f"be recovered; leave out at least one of them, or say optional_services={NONE}")


AGENT = Agent(
    "bluemind",
    short="Runs the services of a BlueMind mail server",
    long="""\
Runs the services of BlueMind 3.x, 4.x and 5.x (bm-core, Cyrus or the core's own IMAP, Postfix,
PostgreSQL, Elasticsearch, nginx and all others) as one resource. Put it last into a group, after
ocf:mailha:fencing-guard, the Filesystems with the shared directories, the IPaddr2 with the address
in bm.ini, and ocf:mailha:cyrus-storage.

start starts the units in their order, never bluemind.target, and returns when every service serves.
If an administrator has set bm-core to UPGRADE, MAINTENANCE, CLONING or DEMOTED, start succeeds with
a warning. It refuses to start without working STONITH, without its mounted disks or its address,
without bm.ini, bm-core.tok and mcast.id, on a clone of BlueMind's own replication, and with
software that is older than the data. A newer release waits for 'mailha accept-version RESOURCE',
because BlueMind then upgrades its database, and there is no way back.

monitor checks units, processes, listening sockets and the state of bm-core (depth 0), or the
greeting of every service and the health of the index (depth 10). Administrative states, a full
disk, an incomplete index, and optional services that are down are "degraded".

If a service dies or hangs, systemd restarts only that one, within seconds. Pacemaker restarts the
whole resource if bm-core or a database dies, or if another service has died five times within ten
minutes.

After each start of BlueMind 3 or 4 a separate unit repairs the mailboxes of its Cyrus that a power
cut has closed, while all others are served. Depth 10 says "degraded" while one is closed, or if
that unit has failed.

stop succeeds when no process is left. PostgreSQL and bm-core are killed only at the end of the
timeout, the others after 90 s, or after 30 s if they write no data.

A guard in each unit lets only the cluster start it: an update of packages on the standby node
starts nothing. Disable the units to avoid a warning. bm-pimp, bm-iptables, memcached and telegraf
are left to systemd on every node.""",
    parameters=PARAMETERS,
    actions=actions(BlueMind, to_start=900, to_stop=600, to_answer=90),
    check=contradictions,
    findings=findings,
)
