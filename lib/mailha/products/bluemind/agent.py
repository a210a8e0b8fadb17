# SPDX-License-Identifier: GPL-2.0-or-later
"""The ocf:mailha:bluemind agent: its parameters and actions.

It runs the services of a BlueMind mail server as one resource.
"""

from __future__ import annotations

from typing import Any, Iterable, Mapping

from mailha.agent.declaration import Agent, Parameter
from mailha.agent.values import Path, Paths, Release, Seconds, Words
from mailha.cluster.manual_calls import join_cluster
from mailha.products.bluemind.mailserver import BlueMind
from mailha.products.bluemind.profile import CONFIGURATION_DIRECTORY, DOCUMENTS, RELEASES, SERVICES
from mailha.products.bluemind.validation import findings
from mailha.services import guards, partial, updating
from mailha.services.actions import actions, with_fencing
from mailha.services.parameters import MANUAL_NODE, REQUIRE_MOUNT, require_stonith

DEFAULT_OPTIONAL_SERVICES = " ".join(name for name, service in SERVICES.items() if service.optional)
NONE = "none"

PARAMETERS = (
    Parameter("services", Words(allowed=tuple(SERVICES)), default="",
              short="services that this resource runs",
              long=f"""\
The services that this resource runs, separated by spaces, in any order: {' '.join(SERVICES)}.
By default it runs all services of the installed BlueMind release whose units exist on the node,
except those disabled with /etc/bm/UNIT.disabled. You can split the services over several resources,
but two resources must not name the same service."""),
    Parameter("optional_services", Words(allowed=(*SERVICES, NONE)),
              default=DEFAULT_OPTIONAL_SERVICES,
              reloadable=True,
              short="services whose failure only degrades the resource",
              long=f"""\
The services that mail can work without. While one of them is down, monitor reports "degraded" and
the other services are not restarted. A start does not fail because of such a service. Services that
the resource does not run are ignored. Set to {NONE} if all services are required."""),
    Parameter("version", Release(*sorted({release.first[0] for release in RELEASES})),
              default="auto",
              short="BlueMind release",
              long="""\
The BlueMind release, which determines the services and how they are checked. auto reads the version
of the bm-core package. Specify a release such as 4.9 if BlueMind was not installed as a package.
That release is then compared with the version that last ran on the data."""),
    Parameter("data_dir", Path(), default=DOCUMENTS,
              short="shared directory for the version record",
              long="""\
The directory on the shared disk in which the version that last ran is recorded. It must exist on
every node where bm-core runs."""),
    Parameter("shared_dirs", Paths(), default="", reloadable=True,
              short="directories that must be mounted",
              long="""\
The directories that must be mounted before a start (see require_mount), separated by spaces. The
default is the list that BlueMind's high availability documentation gives for the release, limited
to the directories that the resource's services use. If one were not mounted, BlueMind would
silently create an empty directory."""),
    REQUIRE_MOUNT,
    Parameter("config_dir", Path(), default=CONFIGURATION_DIRECTORY,
              short="BlueMind's configuration directory",
              long="The directory that contains bm.ini, bm-core.tok and mcast.id."),
    Parameter("update_timeout", Seconds(), default="30min", reloadable=True,
              short="how long a package update is tolerated",
              long="""\
How long services may be down during a package update. While the package manager holds its lock and
a BlueMind package is half configured, the resource is "degraded" and is not recovered. 0 disables
this."""),
    require_stonith("BlueMind does not protect\nitself: two servers on the same data destroy it."),
    MANUAL_NODE,
)


def contradictions(parameters: Mapping[str, Any]) -> Iterable[str]:
    """Yield a sentence for each contradiction between parameters."""
    optional = parameters["optional_services"]
    if NONE in optional and len(optional) > 1:
        yield f"optional_services contains both {NONE} and services; use only one of the two"
    if parameters["services"] and set(parameters["services"]) <= set(optional):
        yield ("optional_services contains all services of the resource, so nothing would ever "
               f"be recovered; remove at least one, or set optional_services={NONE}")


AGENT = Agent(
    "bluemind",
    short="Runs the services of a BlueMind mail server",
    long=f"""\
Runs the services of BlueMind 3.x, 4.x and 5.x (bm-core, Cyrus or the core's own IMAP, Postfix,
PostgreSQL, Elasticsearch, nginx and all others) as one resource. Put it last in a group, after
ocf:mailha:fencing-guard, the Filesystem resources for the shared directories, the IPaddr2 resource
for the address in bm.ini, and ocf:mailha:cyrus-storage.

start starts the units in dependency order, and returns when every service is ready. It never starts
bluemind.target. If bm-core is in the state UPGRADE, MAINTENANCE, CLONING or DEMOTED,
start succeeds with a warning. It refuses to start if STONITH does not work, if a disk or the
address is missing, if bm.ini, bm-core.tok or mcast.id is missing, if the node is a clone in
BlueMind's own replication, or if the software is older than the data. Each newer version needs
'mailha accept-version RESOURCE', because BlueMind then upgrades its database irreversibly.

monitor checks units, processes, listening sockets and the state of bm-core (depth 0), and also the
banner of every service and the health of the index (depth 10). It reports "degraded" for an
administrative state, a full disk, an incomplete index, and optional services that are down.

A service that is full, slow or blocked by a firewall is "degraded". If a service dies, or is silent
for five minutes without such a cause, systemd restarts only that service. Pacemaker restarts
the whole resource if bm-core or a database dies, or if another service has died five times within
ten minutes.

After each start of BlueMind 3 or 4, a separate unit repairs the Cyrus mailboxes that a power cut
has damaged. All other mailboxes are available in the meantime. Depth 10 reports "degraded" while a
mailbox is damaged, or if that unit has failed.

stop succeeds when no process is left. PostgreSQL and bm-core are killed only at the end of the
timeout. Other services are killed after 90 s, or after 30 s if they write no data.

{partial.DESCRIPTION}

{updating.DESCRIPTION}

{guards.DESCRIPTION}

Because of the guards, a package update on the standby starts nothing.
Leave the units inside bluemind.target enabled, and also bm-iptables: start runs it and bm-pimp
before the services. The resource does not run other units, such as memcached and telegraf.""",
    parameters=PARAMETERS,
    actions=actions(BlueMind, to_start=900, to_stop=600, to_answer=90),
    check=contradictions,
    findings=with_fencing(findings),
    before=join_cluster,
)
