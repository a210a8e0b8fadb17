# SPDX-License-Identifier: GPL-2.0-or-later
"""The package layers with real mail software, on top of the image."""

from __future__ import annotations

from twonode.layer import Recipe

# Postfix is installed without main.cf and master.cf, so each user of the layer writes them.
# PostgreSQL gets no initial database, because its data belongs on a shared disk.
_UNCONFIGURED = \
    "echo 'postfix postfix/main_mailer_type select No configuration' | debconf-set-selections"
_BEFORE = f"""
{_UNCONFIGURED}
mkdir -p /etc/postgresql-common/createcluster.d
echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.d/lab.conf
find /etc/systemd/system -type l | sort > /var/cache/enabled
"""

# Only the cluster may be enabled on a node; see image.FINISH. Data of Cyrus and PostgreSQL is
# removed, because below the mount point of a shared disk it would look like real mail data.
_AFTER = r"""
find /etc/systemd/system -type l | sort | comm -23 - /var/cache/enabled | xargs -r rm
rm -f /etc/rc?.d/S* /var/cache/enabled
find /var/lib/postgresql /var/lib/cyrus /var/spool/cyrus /var/spool/sieve -mindepth 1 -delete
mkdir -p /var/spool/sieve
rm -f /etc/nginx/sites-enabled/default /etc/mailname
"""

MAIL = Recipe("mail", (
    "postgresql", "nginx-light", "libnginx-mod-mail",
    "postfix", "cyrus-imapd", "cyrus-pop3d", "cyrus-admin", "cyrus-clients", "cyrus-replication",
    "sasl2-bin", "libsasl2-modules",
), before=_BEFORE, after=_AFTER)

POSTFIX = Recipe("postfix", ("postfix",), before=_UNCONFIGURED, after=r"""
rm -f /etc/systemd/system/*.wants/postfix* /etc/rc?.d/S*postfix
""")
"""Postfix alone, for nodes with another mail server behind it."""

NETWORK = Recipe("network", (
    "postfix", "nftables", "iptables", "ipset", "ufw", "firewalld", "dnsmasq-base",
    "python3-dnspython", "python3-spf"), before=_UNCONFIGURED)
"""Firewalls, a name server and the DNS libraries, for machines that do not boot."""

DOVECOT = Recipe("dovecot", (
    "postfix", "dovecot-imapd", "dovecot-pop3d", "dovecot-lmtpd", "dovecot-managesieved",
    "dovecot-mysql",
), before=_UNCONFIGURED, after=r"""
rm -f /etc/systemd/system/*.wants/postfix* /etc/systemd/system/*.wants/dovecot*
rm -f /etc/rc?.d/S*postfix /etc/rc?.d/S*dovecot /etc/mailname
""")
"""Dovecot with Postfix in front."""

GUARDED_DOVECOT = Recipe("banning", (*DOVECOT.packages, "fail2ban", "opendkim"),
                         before=DOVECOT.before, after=DOVECOT.after)
"""The same with fail2ban and OpenDKIM, for machines that do not boot."""

DATABASES = Recipe("databases", ("slapd", "ldap-utils", "redis-server", "postgresql"))
"""The databases other than MariaDB, for machines that do not boot."""

_PIPE_COMMANDS = ("dovecot-core", "cyrus-imapd", "procmail")

PIPES = {
    "exim": Recipe("exim-pipes", ("exim4-daemon-light", *_PIPE_COMMANDS)),
    "postfix": Recipe("postfix-pipes", ("postfix", *_PIPE_COMMANDS), before=_UNCONFIGURED),
}
"""Each MTA with the programs that it can deliver to, for machines that do not boot."""

IMAPFILTER = Recipe("imapfilter", ("imapfilter",))
"""The program with which docs/spare.md fetches the mail of the old pair."""
