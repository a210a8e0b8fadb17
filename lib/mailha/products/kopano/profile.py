# SPDX-License-Identifier: GPL-2.0-or-later
"""The services of Kopano Core 8.x to 11.x, according to its units, manual pages and release notes.

Every daemon runs in the foreground. Since 9.x that is the only mode, and "-F" is still accepted.
All services need the server, and reconnect when it is back. They do not need each other.
"""

from __future__ import annotations

from mailha.services.service import Service, mark_individual_restarts

CONFIGURATION_DIRECTORY = "/etc/kopano"
PROGRAM_DIRECTORY = "/usr/sbin"
DATA_DIRECTORY = "/var/lib/kopano"
SOFTWARE = "kopano"

_NEEDS_SERVER = ("server",)

# Each of these services has a program and a configuration file named after it.
_CORE = (
    # Kopano's own unit allows 60 s for a stop. The server cannot exit while its database hangs.
    # During a database upgrade it is allowed the full timeout of the stop action
    # (Kopano.must_not_interrupt).
    Service("server", "kopano-server.service", touches_data=True, stop_timeout=65,
            blocks_others=True, receives_mail=True),
    # The index is on the data disk, and two writers corrupt it. With "--reindex" the program only
    # sends a request to the running daemon.
    Service("search", "kopano-search.service", _NEEDS_SERVER, touches_data=True,
            tool_options=("-r", "--reindex")),
    # At a stop, the spooler waits up to 60 s for messages that are being sent (ProcessQueue in
    # Spooler.cpp).
    Service("spooler", "kopano-spooler.service", _NEEDS_SERVER, stop_timeout=75),
    # "-l" runs the dagent as an LMTP server in the foreground; its "-F" means something else.
    # Without "-l" or "-d" it delivers one message and exits.
    # At a stop, with process_model = thread, it waits 30 s for idle sessions and leaked threads
    # (busy.py). Killing it earlier is safe, because Postfix retries a delivery that got no reply.
    Service("dagent", "kopano-dagent.service", _NEEDS_SERVER, stop_timeout=5, arguments=("-l",),
            daemon_options=("-l", "--listen", "-d", "--daemonize"), receives_mail=True),
    Service("monitor", "kopano-monitor.service", _NEEDS_SERVER),
    # At a stop, the gateway disconnects its clients at once and then idles for 10 s (measured), so
    # it can be killed early.
    Service("gateway", "kopano-gateway.service", _NEEDS_SERVER, stop_timeout=3),
    Service("ical", "kopano-ical.service", _NEEDS_SERVER),
    Service("presence", "kopano-presence.service", _NEEDS_SERVER),
    Service("spamd", "kopano-spamd.service", _NEEDS_SERVER),
)
# These services come from separate repositories, and the agent runs them only as units.
_UNIT_ONLY = (
    Service("statsd", "kopano-statsd.service"),
    Service("grapi", "kopano-grapi.service", _NEEDS_SERVER),
    Service("kapid", "kopano-kapid.service", _NEEDS_SERVER),
    Service("konnect", "kopano-konnectd.service", _NEEDS_SERVER),
)

SERVICES = {service.name: service for service in mark_individual_restarts((
    *(service._replace(program=f"{PROGRAM_DIRECTORY}/kopano-{service.name}",
                       arguments=service.arguments or ("-F",),
                       configuration=f"{CONFIGURATION_DIRECTORY}/{service.name}.cfg",
                       default_configuration=f"{CONFIGURATION_DIRECTORY}/{service.name}.cfg")
      for service in _CORE), *_UNIT_ONLY))}
"""Every service, as its package installs it."""

DEFAULT_SERVICES = ("server", "spooler", "dagent", "monitor", "gateway", "ical")
"""The default services, as in Kopano's whitepaper."""
