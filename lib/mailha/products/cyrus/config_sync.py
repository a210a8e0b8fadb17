# SPDX-License-Identifier: GPL-2.0-or-later
"""The config-sync profile for Cyrus."""

from __future__ import annotations

from mailha.products.postfix import sync_hooks as postfix
from mailha.sync.profile import CERTBOT, ConfigurationProfile

PROFILE = ConfigurationProfile(
    summary="imapd.conf, cyrus.conf, the configuration of Postfix, saslauthd and certbot, and\n"
            "related files",
    directories=("/etc/postfix", "/etc/sasl2", CERTBOT),
    files=("/etc/imapd.conf", "/etc/cyrus.conf", "/etc/cyrus-partitions",
           "/etc/cyrus-admins", "/etc/cyrus-annotations", "/etc/cyrus-hsm",
           "/etc/saslauthd.conf", "/etc/default/saslauthd", "/etc/sysconfig/saslauthd",
           "/etc/default/cyrus-imapd", "/etc/sysconfig/cyrus-imapd", *postfix.ALIAS_FILES,
           "/etc/sasldb2"),
    packages=("cyrus-*", "postfix*", "sasl2-bin"),
    tables=(postfix.TABLES,),
    referrers=("/etc/imapd.conf", "/etc/cyrus.conf", "/etc/saslauthd.conf", "/etc/sasl2/*.conf",
               *postfix.MAIN_FILES),
)
