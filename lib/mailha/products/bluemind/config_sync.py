# SPDX-License-Identifier: GPL-2.0-or-later
"""The config-sync profile for BlueMind.

BlueMind's high availability guide recommends replicating /etc "in real time", as well as six
specific files, four of which are in /etc. The sixth file is called ca-cert.pem in the guide but
cacert.pem in the code (NodeHook.java), so the profile includes its whole directory.
"""

from __future__ import annotations

from mailha.products.postfix import sync_hooks as postfix
from mailha.sync.profile import ConfigurationProfile

_STATE = "BlueMind keeps the state of this node in it"

PROFILE = ConfigurationProfile(
    summary="/etc, /var/lib/bm-ca, and the other files that BlueMind's documentation lists",
    directories=("/etc", "/var/lib/bm-ca"),
    files=("/usr/share/bm-elasticsearch/config/elasticsearch.yml",),
    repositories=("/etc/apt/sources.list.d/bm.list", "/etc/yum.repos.d/bm.repo"),
    never=(
        ("/etc/bm/bm-core.disabled", "BlueMind writes it when it demotes this node"),
        ("/etc/bm/continuous.clone", _STATE),
        ("/etc/bm/continuous.fork", _STATE),
        ("/etc/bm/clone.state.json", _STATE),
        ("/etc/bm/mcast.id.clone", _STATE),
        ("/etc/bm/pg.need.postupgrade", "it marks an upgrade of PostgreSQL on this node"),
        ("/etc/bm/skip.restart", "it marks an upgrade on this node"),
        ("/etc/bm/usage-*.json", _STATE),
        ("/etc/bm/bm.ini.*", "it is specific to one IP address"),
    ),
    packages=("bm-*", "postfix*", "postgresql-[0-9]*", "nginx*", "cyrus-*"),
    tables=(postfix.TABLES,),
    referrers=("/etc/imapd.conf", "/etc/cyrus.conf", "/etc/nginx/*.conf",
               "/etc/nginx/sites-enabled/*", *postfix.MAIN_FILES),
)
