# SPDX-License-Identifier: GPL-2.0-or-later
"""The config-sync profile for Dovecot and the mail filters that most Dovecot sites run."""

from __future__ import annotations

from mailha.products.postfix import sync_hooks as postfix
from mailha.sync.profile import CERTBOT, ConfigurationProfile

PROFILE = ConfigurationProfile(
    summary="/etc/dovecot, the configuration of Postfix, Rspamd, OpenDKIM and certbot, and the\n"
            "certificates, keys and password files in /etc that Dovecot's configuration refers to",
    directories=("/etc/dovecot", "/etc/postfix", "/etc/rspamd", "/etc/opendkim", "/etc/dkimkeys",
                 CERTBOT),
    files=("/etc/opendkim.conf", *postfix.ALIAS_FILES, "/etc/default/dovecot"),
    packages=("dovecot-*", "postfix*", "rspamd", "opendkim"),
    tables=(postfix.TABLES,),
    referrers=("/etc/dovecot/*.conf", "/etc/dovecot/*.ext", "/etc/dovecot/conf.d/*",
               *postfix.MAIN_FILES),
)
