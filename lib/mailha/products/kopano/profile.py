# SPDX-License-Identifier: GPL-2.0-or-later
"""The services of Kopano Core 8.x to 11.x, from its own units, manual pages and release notes.

Every daemon runs in the foreground: from 9.x on there is no other way, and "-F" is still accepted.
All of them reconnect to a server that was down, but answer nobody without it. None of them needs
another one.
"""

from __future__ import annotations

from mailha.services.service import Service, with_leaves

CONFIGURATION_DIRECTORY = "/etc/kopano"
PROGRAM_DIRECTORY = "/usr/sbin"
DATA_DIRECTORY = "/var/lib/kopano"
SOFTWARE = "kopano"

_SERVER = ("server",)

# Each has a program and a configuration file of its name.
_CORE = (
    # Its own unit gives it 60 s. It cannot end while its database hangs. While it upgrades the
    # database it has all the time of the stop (Kopano.must_go_on).
    Service("server", "kopano-server.service", touches_data=True, stop_timeout=65, holds_up=True),
    # The index lies on the data's disk, and two writers ruin it. With "--reindex" it asks the one
    # that runs.
    Service("search", "kopano-search.service", _SERVER, touches_data=True,
            tool_options=("-r", "--reindex")),
    # It waits up to 60 s for messages that are being sent (ProcessQueue in Spooler.cpp).
    Service("spooler", "kopano-spooler.service", _SERVER, stop_timeout=75),
    # "-l" is LMTP in the foreground; "-F" means something else to the dagent, and without "-l" or
    # "-d" it delivers one message. With process_model = thread it waits 30 s for idle sessions and
    # for leaked threads (busy.py). Postfix repeats a delivery that got no answer.
    Service("dagent", "kopano-dagent.service", _SERVER, stop_timeout=5, arguments=("-l",),
            daemon_options=("-l", "--listen", "-d", "--daemonize")),
    Service("monitor", "kopano-monitor.service", _SERVER),
    # With clients connected it cuts them off at once, and then waits 10 s for nothing (measured).
    Service("gateway", "kopano-gateway.service", _SERVER, stop_timeout=3),
    Service("ical", "kopano-ical.service", _SERVER),
    Service("presence", "kopano-presence.service", _SERVER),
    Service("spamd", "kopano-spamd.service", _SERVER),
)
# They come from separate repositories and are started in other ways: only as units.
_UNITS = (
    Service("statsd", "kopano-statsd.service"),
    Service("grapi", "kopano-grapi.service", _SERVER),
    Service("kapid", "kopano-kapid.service", _SERVER),
    Service("konnect", "kopano-konnectd.service", _SERVER),
)

SERVICES = {each.name: each for each in with_leaves((
    *(each._replace(program=f"{PROGRAM_DIRECTORY}/kopano-{each.name}",
                    arguments=each.arguments or ("-F",),
                    configuration=f"{CONFIGURATION_DIRECTORY}/{each.name}.cfg",
                    default_configuration=f"{CONFIGURATION_DIRECTORY}/{each.name}.cfg")
      for each in _CORE), *_UNITS))}
"""Every service, as its package installs it."""

USUAL = ("server", "spooler", "dagent", "monitor", "gateway", "ical")
"""The default group, which is that of Kopano's whitepaper."""
