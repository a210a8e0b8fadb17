# SPDX-License-Identifier: GPL-2.0-or-later
"""Cyrus as data: its programs and its files."""

from __future__ import annotations

SOFTWARE = "cyrus"

CONFIGURATION = "/etc/imapd.conf"
"""What a program of Cyrus reads without the option -C."""

SERVICES = "/etc/cyrus.conf"
"""What a master reads without the option -M."""

PARTITIONS = "/etc/cyrus-partitions"
"""Written by BlueMind: the partitions of each domain."""

USER = "cyrus"

MEMORY = ("/run/", "/var/run/", "/dev/shm/")
"""Where what means nothing after a restart may be; Cyrus's documents advise it."""

PROGRAM_DIRECTORIES = ("/usr/lib/cyrus/bin", "/usr/libexec/cyrus-imapd", "/usr/lib/cyrus-imapd",
                       "/usr/libexec/cyrus", "/usr/cyrus/libexec", "/usr/cyrus/bin")
"""Of Debian, of Red Hat and SUSE today and before, of upstream today and before."""

MASTERS = ("master", "cyrus-master", "cyrmaster")
"""Of upstream, BlueMind and Debian (whose cyrmaster is a link to it), of Red Hat and SUSE."""

STOP_TIMEOUT = 90.0
"""Seconds that its processes have to end: what systemd gives to Debian's unit, too."""

DAEMONS = ("imapd", "pop3d", "lmtpd", "timsieved", "httpd", "nntpd", "idled", "notifyd", "smmapd",
           "sync_server", "backupd", "calalarmd", "mupdate", "ptloader", "fud", "promstatsd",
           "proxyd", "pop3proxyd", "lmtpproxyd", "saslperfd")
"""What only a master starts: to keep it running, or for a connection."""

TOOLS = ("squatter", "sync_client", "ctl_cyrusdb", "ctl_conversationsdb", "ctl_deliver",
         "ctl_mboxlist", "ctl_zoneinfo", "ctl_backups", "cyr_expire", "cyr_backup", "cyr_dbtool",
         "cyr_virusscan", "cyr_synclog", "tls_prune", "chk_cyrus", "reconstruct", "quota", "ipurge",
         "ptexpire", "unexpunge", "cvt_cyrusdb", "cvt_xlist_specialuse", "relocate_by_id",
         "restore", "fetchnews", "mbexamine", "arbitron", "dav_reconstruct", "sync_reset",
         "undohash", "rehash", "compile_sieve", "sievec", "masssievec", "deliver", "makedirs",
         "expire", "check")
"""What works on the data for a while and ends: called by a master, or by hand."""

PROGRAMS = frozenset((*DAEMONS, *TOOLS))


def unit(resource: str, ip: str) -> str:
    """Return the unit that runs the instance of a resource. ip: its parameter.

    An instance among several has one of the template in units/. One that is alone on its node is
    the distribution's, under the name that its administrators know.
    """
    return f"mailha-cyrus@{resource}.service" if ip else "cyrus-imapd.service"
