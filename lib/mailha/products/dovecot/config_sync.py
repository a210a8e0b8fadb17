# SPDX-License-Identifier: GPL-2.0-or-later
"""What config-sync carries for Dovecot, with the filters that stand beside it on most sites."""

from __future__ import annotations

from mailha.sync.profile import CERTBOT, POSTFIX, ConfigurationProfile

PROFILE = ConfigurationProfile(
    summary="/etc/dovecot, Postfix's, Rspamd's, OpenDKIM's and certbot's configuration, and\n"
            "certificates, keys and users' passwords that Dovecot's names in /etc",
    directories=("/etc/dovecot", "/etc/postfix", "/etc/rspamd", "/etc/opendkim", "/etc/dkimkeys",
                 CERTBOT),
    files=("/etc/opendkim.conf", "/etc/aliases", "/etc/aliases.db", "/etc/default/dovecot"),
    packages=("dovecot-*", "postfix*", "rspamd", "opendkim"),
    naming=("/etc/dovecot/*.conf", "/etc/dovecot/*.ext", "/etc/dovecot/conf.d/*", *POSTFIX),
)
