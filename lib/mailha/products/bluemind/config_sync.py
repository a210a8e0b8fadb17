# SPDX-License-Identifier: GPL-2.0-or-later
"""What config-sync carries for BlueMind.

BlueMind's pages on high availability ask for /etc "in real time" and six files; four of those are
in /etc. The sixth is called ca-cert.pem there and cacert.pem in the code (NodeHook.java), so its
directory is taken.
"""

from __future__ import annotations

from mailha.sync.profile import POSTFIX, ConfigurationProfile

_STATE = "BlueMind keeps the state of this node in it"

PROFILE = ConfigurationProfile(
    summary="/etc, the files outside of it that BlueMind's documents name, and /var/lib/bm-ca",
    directories=("/etc", "/var/lib/bm-ca"),
    files=("/usr/share/bm-elasticsearch/config/elasticsearch.yml",),
    never=(
        ("/etc/bm/*.disabled", "it decides which services start on this node"),
        ("/etc/bm/continuous.clone", _STATE),
        ("/etc/bm/continuous.fork", _STATE),
        ("/etc/bm/clone.state.json", _STATE),
        ("/etc/bm/mcast.id.clone", _STATE),
        ("/etc/bm/pg.need.postupgrade", "an upgrade of PostgreSQL is under way on this node"),
        ("/etc/bm/skip.restart", "an upgrade is under way on this node"),
        ("/etc/bm/usage-*.json", _STATE),
        ("/etc/bm/bm.ini.*", "it belongs to one address"),
        ("/etc/init.d/bm-iptables", "BlueMind generates it with the addresses of this node"),
    ),
    packages=("bm-*", "postfix*", "postgresql-[0-9]*", "nginx*", "cyrus-*"),
    naming=("/etc/imapd.conf", "/etc/cyrus.conf", "/etc/nginx/*.conf",
            "/etc/nginx/sites-enabled/*", *POSTFIX),
)
