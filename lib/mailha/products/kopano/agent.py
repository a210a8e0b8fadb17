# SPDX-License-Identifier: GPL-2.0-or-later
"""The ocf:mailha:kopano agent: its parameters and actions.

It runs the services of a Kopano groupware server as one resource.
"""

from __future__ import annotations

from typing import Any, Iterable, Mapping

from mailha.agent.declaration import Agent, Parameter
from mailha.agent.values import Choice, Path, Words
from mailha.cluster.manual_calls import join_cluster
from mailha.products.kopano.mailserver import Kopano
from mailha.products.kopano.profile import (CONFIGURATION_DIRECTORY, DATA_DIRECTORY,
                                            DEFAULT_SERVICES, PROGRAM_DIRECTORY, SERVICES)
from mailha.products.kopano.validation import findings
from mailha.services import guards, partial, updating
from mailha.services.actions import actions, with_fencing
from mailha.services.parameters import MANUAL_NODE, REQUIRE_MOUNT, require_stonith

PARAMETERS = (
    Parameter("services", Words(allowed=tuple(SERVICES)), default=" ".join(DEFAULT_SERVICES),
              short="services that this resource runs",
              long=f"""\
The services that this resource runs, separated by spaces, in any order: {' '.join(SERVICES)}.
You can split them over several resources, for example one for the server and one with
critical=false for gateway and ical. Two resources must not name the same service."""),
    Parameter("optional_services", Words(allowed=tuple(SERVICES)), default="", reloadable=True,
              short="services whose failure only degrades the resource",
              long="""\
The services that mail can work without. While one of them is down, monitor reports "degraded" and
the other services are not restarted. A start does not fail because of such a service."""),
    Parameter("data_dir", Path(), default=DATA_DIRECTORY,
              short="Kopano's data directory",
              long="""\
The directory that holds Kopano's attachments and search index. The version that last ran is also
recorded here. If it were not mounted, Kopano would silently create an empty one."""),
    REQUIRE_MOUNT,
    Parameter("config_dir", Path(), default=CONFIGURATION_DIRECTORY,
              short="Kopano's configuration directory",
              long="The directory that contains server.cfg, gateway.cfg and the other .cfg files."),
    Parameter("binary_dir", Path(), default=PROGRAM_DIRECTORY,
              short="Kopano's program directory",
              long="The directory that contains kopano-server and the other Kopano programs."),
    Parameter("manager", Choice("systemd", "direct"), default="systemd",
              short="what runs the services",
              long="""\
With systemd, the services run as the kopano-SERVICE.service units. Use this if your installation
has units. With direct, the agent runs the programs itself. Use this if it has none."""),
    require_stonith("Kopano does not protect\nitself: two servers on the same data destroy it."),
    MANUAL_NODE,
)


def contradictions(parameters: Mapping[str, Any]) -> Iterable[str]:
    """Yield a sentence for each contradiction between parameters."""
    unknown = [name for name in parameters["optional_services"]
               if name not in parameters["services"]]
    if unknown:
        yield (f"optional_services contains {', '.join(unknown)}, but services does not; list "
               "only services that the resource runs")
    if set(parameters["services"]) == set(parameters["optional_services"]):
        yield ("optional_services contains all services of the resource, so nothing would ever "
               "be recovered; remove at least one")
    if parameters["manager"] == "direct":
        unit_only = [name for name in parameters["services"] if not SERVICES[name].program]
        if unit_only:
            yield (f"{', '.join(unit_only)} can only be run by systemd; use manager=systemd, or "
                   "remove it from the 'services' parameter")


AGENT = Agent(
    "kopano",
    short="Runs the services of a Kopano groupware server",
    long=f"""\
Runs the services of Kopano Core 8.x to 11.x (server, spooler, dagent, monitor, gateway, ical and
others) as one resource. Put it last in a group, after ocf:mailha:fencing-guard, the Filesystem
resource for /var/lib/kopano and the IPaddr2 resource for Kopano's address. Use an order constraint
to start the database first.

start returns when every service is ready. It refuses to start if STONITH does not work, if the disk
or the address is missing, if the configuration contains keys from a different Kopano release, or if
the software is older than the data. A newer release needs 'mailha accept-version RESOURCE', because
Kopano then upgrades its database irreversibly.

monitor checks units, processes and listening sockets (depth 0), the banner of every service and the
database connections of the server's threads (depth 10), and the user plugin (depth 20). If the
database cannot be reached, Kopano is "degraded" and does not fail over. It works again when the
database is back. If a server thread still cannot use the database a minute later, Kopano is
restarted.

A service that is full, slow or blocked by a firewall is "degraded". If a service dies, or is silent
for five minutes without such a cause, systemd restarts only that service. All other sessions
continue. Pacemaker restarts the whole resource if the server dies, because all other services need
it, or if another service has died five times within ten minutes.

stop succeeds when no process is left. It sends one SIGTERM to each service, and kills a service
that does not exit within 3 to 90 s. A server that is upgrading its database is killed only at the
end of the timeout. The start and stop timeouts are long, so that an upgrade is not interrupted.

{partial.DESCRIPTION}

{guards.DESCRIPTION}
Disable the units to avoid a warning.

{updating.DESCRIPTION}""",
    parameters=PARAMETERS,
    actions=actions(Kopano, to_start=600, to_stop=600),
    check=contradictions,
    findings=with_fencing(findings),
    before=join_cluster,
)
