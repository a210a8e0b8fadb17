# SPDX-License-Identifier: GPL-2.0-or-later
"""The config-sync profile for Kopano: /etc/kopano, as its manual advises, and related services."""

from __future__ import annotations

from mailha.products.postfix import sync_hooks as postfix
from mailha.sync.profile import CERTBOT, ConfigurationProfile, ReloadedService

_APACHE = ReloadedService(("apache2.service", "httpd.service"), (
    "/etc/apache2/", "/etc/httpd/", "/etc/kopano/webapp/", "/etc/kopano/web/"))

PROFILE = ConfigurationProfile(
    summary="/etc/kopano, the configuration of MariaDB, Postfix, certbot and the web server, and\n"
            "Kopano's files in /etc/default and /etc/sysconfig",
    directories=("/etc/kopano", "/etc/mysql", "/etc/my.cnf.d", "/etc/postfix", "/etc/apache2",
                 "/etc/httpd", "/etc/z-push", CERTBOT),
    files=("/etc/my.cnf", *postfix.ALIAS_FILES, "/etc/default/kopano", "/etc/sysconfig/kopano"),
    packages=("kopano-*", "postfix*", "mariadb-server*", "mysql-server*", "apache2*",
              "httpd*", "z-push*"),
    services={"postfix": postfix.SERVICE, "apache": _APACHE},
    tables=(postfix.TABLES,),
    referrers=("/etc/kopano/*.cfg", "/etc/kopano/*/*.cfg", "/etc/mysql/*.cnf",
               "/etc/mysql/*/*.cnf", "/etc/my.cnf", "/etc/my.cnf.d/*",
               "/etc/apache2/sites-enabled/*", "/etc/httpd/conf.d/*", *postfix.MAIN_FILES),
)
