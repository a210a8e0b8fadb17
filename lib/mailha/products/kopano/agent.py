# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:kopano: its parameters and actions.

It runs the services of a Kopano groupware server as one resource.
"""

from __future__ import annotations

from typing import Any, Iterable, Mapping

from mailha.agent.declaration import Agent, Parameter
from mailha.agent.values import Choice, Path, Words
from mailha.products.kopano.mailserver import Kopano
from mailha.products.kopano.profile import (CONFIGURATION_DIRECTORY, DATA_DIRECTORY,
                                            PROGRAM_DIRECTORY, SERVICES, USUAL)
from mailha.products.kopano.validation import findings
from mailha.services.actions import actions
from mailha.services.parameters import MANUAL_NODE, REQUIRE_MOUNT, require_stonith

PARAMETERS = (
    Parameter("services", Words(allowed=tuple(SERVICES)), default=" ".join(USUAL),
              short="services that this resource runs",
              long=f"""\
The services that this resource runs, separated by blanks, in any order: {' '.join(SERVICES)}.
Several resources may share the work, for example one for the server and one with critical=false
for gateway and ical, but two resources must not name the same service."""),
    Parameter("optional_services", Words(allowed=tuple(SERVICES)), default="", reloadable=True,
              short="services whose failure only degrades",
              long="""\
Those of services without which mail goes on. While one of them is down, monitor reports "degraded",
and never restarts the others for it; a start does not fail because of it."""),
    Parameter("data_dir", Path(), default=DATA_DIRECTORY,
              short="directory of Kopano's data",
              long="""\
The directory with Kopano's data: attachments, search index. The version that last ran is recorded
here, too. Kopano would silently make an empty one in place of one that is not mounted."""),
    REQUIRE_MOUNT,
    Parameter("config_dir", Path(), default=CONFIGURATION_DIRECTORY,
              short="directory of Kopano's configuration files",
              long="The directory with server.cfg, gateway.cfg and the others."),
    Parameter("binary_dir", Path(), default=PROGRAM_DIRECTORY,
              short="directory of Kopano's programs",
              long="The directory with kopano-server, kopano-gateway and the others."),
    Parameter("manager", Choice("systemd", "direct"), default="systemd",
              short="who runs the services",
              long="""\
systemd runs the units kopano-SERVICE.service and is right wherever Kopano brought units. direct
lets the agent run the programs itself, for a Kopano without units."""),
    require_stonith("Kopano has no protection of\nits own: two servers on the same data destroy "
                    "it."),
    MANUAL_NODE,
)


def contradictions(parameters: Mapping[str, Any]) -> Iterable[str]:
    """Yield a sentence for each contradiction between parameters."""
    others = [name for name in parameters["optional_services"]
              if name not in parameters["services"]]
    if others:
        yield (f"optional_services names {', '.join(others)}, which services does not; name "
               "there only what the resource runs")
    if set(parameters["services"]) == set(parameters["optional_services"]):
        yield ("optional_services names all services of the resource, so that nothing would ever "
               "be recovered; leave out at least one")
    if parameters["manager"] == "direct":
        unit_only = [name for name in parameters["services"] if not SERVICES[name].program]
        if unit_only:
            yield (f"{', '.join(unit_only)} can only be run by systemd; use manager=systemd, or "
                   "leave it out of services")


AGENT = Agent(
    "kopano",
    short="Runs the services of a Kopano groupware server",
    long="""\
Runs the services of Kopano Core 8.x to 11.x (server, spooler, dagent, monitor, gateway, ical and
others) as one resource. Put it last into a group, after ocf:mailha:fencing-guard, the Filesystem
with /var/lib/kopano and the IPaddr2 with Kopano's address. An order constraint starts the database
first.

start returns when every service serves. It refuses to start without working STONITH, without its
mounted disk or its address, with configuration keys of another release of Kopano, and with software
that is older than the data. A newer release waits for 'mailha accept-version RESOURCE', because
Kopano then upgrades its database, and there is no way back.

monitor checks units, processes and listening sockets (depth 0), the banner of every service and the
database connections of the server's threads (depth 10), and the user plugin (depth 20). If the
database cannot be reached, Kopano is "degraded" and does not fail over. It serves again when the
database is back. If a server thread still cannot use the database a minute later, Kopano is
restarted.

If a service dies or hangs, systemd restarts only that one, within seconds. All other sessions
continue. Pacemaker restarts the whole resource if the server dies, which all others need, or if
another service has died five times within ten minutes.

stop succeeds when no process is left. It sends one SIGTERM to each service, and kills what does not
end within 3 to 90 s. A server that upgrades its database is killed only at the end of the timeout.
The timeouts of start and stop are long, because nothing may interrupt that upgrade.

A guard in each unit lets only the cluster start it. Disable the units to avoid a warning.""",
    parameters=PARAMETERS,
    actions=actions(Kopano, to_start=600, to_stop=600),
    check=contradictions,
    findings=findings,
)
