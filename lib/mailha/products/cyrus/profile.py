# SPDX-License-Identifier: GPL-2.0-or-later
"""The names and paths of Cyrus's programs and files."""

from __future__ import annotations

SOFTWARE = "cyrus"

CONFIGURATION = "/etc/imapd.conf"
"""The file that Cyrus programs read unless the -C option is given."""

SERVICES = "/etc/cyrus.conf"
"""The file that the master reads unless the -M option is given."""

PARTITIONS = "/etc/cyrus-partitions"
"""Written by BlueMind: the partitions of each domain."""

USER = "cyrus"

MEMORY = ("/run/", "/var/run/", "/dev/shm/")
"""The in-memory directories. Cyrus's documentation recommends them for transient data."""

PROGRAM_DIRECTORIES = ("/usr/lib/cyrus/bin", "/usr/libexec/cyrus-imapd", "/usr/lib/cyrus-imapd",
                       "/usr/libexec/cyrus", "/usr/cyrus/libexec", "/usr/cyrus/bin")
"""The program directories: Debian's, Red Hat's and SUSE's (new, old), and upstream's (new, old)."""

MASTERS = ("master", "cyrus-master", "cyrmaster")
"""The names of the master.

"master" is used upstream and by BlueMind, and "cyrus-master" by Red Hat and SUSE. "cyrmaster" is a
link in Debian.
"""

STOP_TIMEOUT = 90.0
"""Time allowed for Cyrus's processes to exit, in seconds. Debian's unit allows the same time."""

DAEMONS = ("imapd", "pop3d", "lmtpd", "timsieved", "httpd", "nntpd", "idled", "notifyd", "smmapd",
           "sync_server", "backupd", "calalarmd", "mupdate", "ptloader", "fud", "promstatsd",
           "proxyd", "pop3proxyd", "lmtpproxyd", "saslperfd")
"""The programs that only the master starts, either as permanent daemons or per connection."""

TOOLS = ("squatter", "sync_client", "ctl_cyrusdb", "ctl_conversationsdb", "ctl_deliver",
         "ctl_mboxlist", "ctl_zoneinfo", "ctl_backups", "cyr_expire", "cyr_backup", "cyr_dbtool",
         "cyr_virusscan", "cyr_synclog", "tls_prune", "chk_cyrus", "reconstruct", "quota", "ipurge",
         "ptexpire", "unexpunge", "cvt_cyrusdb", "cvt_xlist_specialuse", "relocate_by_id",
         "restore", "fetchnews", "mbexamine", "arbitron", "dav_reconstruct", "sync_reset",
         "undohash", "rehash", "compile_sieve", "sievec", "masssievec", "deliver", "makedirs",
         "expire", "check")
"""The programs that work on the data and then exit. The master or the administrator runs them."""

PROGRAMS = frozenset((*DAEMONS, *TOOLS))


def unit(resource: str, ip: str) -> str:
    """Return the unit that runs a resource's instance.

    With several instances, each uses the template unit in units/. A single instance uses the
    distribution's unit, which administrators already know.

    ip: the resource's 'ip' parameter.
    """
    return f"mailha-cyrus@{resource}.service" if ip else "cyrus-imapd.service"
