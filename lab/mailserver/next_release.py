# SPDX-License-Identifier: GPL-2.0-or-later
"""A site on Debian 12 in which much changes with Debian 13, and the packages of that release."""

from __future__ import annotations

import hashlib
import subprocess
import tempfile
from pathlib import Path

from mailserver.dovecot import FOR_POSTFIX
from mailserver.sites import FOR_TOWN, INSTALL, PASSWORD
from twonode import aptsources, layer
from twonode.lab import Lab
from twonode.layer import Recipe

OLD, NEW = "bookworm", "trixie"

_PACKAGES = (
    "sudo cron postfix postfix-pgsql postgresql dovecot-imapd dovecot-lmtpd dovecot-pgsql "
    "php-fpm php-cli roundcube-core roundcube-mysql"
)

# The image's other packages would only make the upgrade longer.
_SLIM = f"""
apt-cache depends --recurse --important {_PACKAGES} python3-cryptography >/tmp/needed
apt-mark manual $(apt-mark showauto | grep -Fxf /tmp/needed)
apt-get --yes -o APT::AutoRemove::RecommendsImportant=0 -o APT::AutoRemove::SuggestsImportant=0 \\
    purge --autoremove pcs fence-agents python3-pytest python3-hypothesis man-db groff-base strace
"""

FOR_CLUB = Recipe("club", tuple(_PACKAGES.split()), FOR_TOWN.before, FOR_TOWN.after + _SLIM)

CLUB = f"""
cd /
mariadb-install-db --user=mysql >/dev/null
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --quiet --now mariadb apache2
echo 'postfix postfix/main_mailer_type select Internet Site' | debconf-set-selections
{INSTALL} {_PACKAGES}
useradd --uid 5000 --user-group --shell /usr/sbin/nologin vmail
install -d -o vmail -g vmail /var/vmail

runuser -u postgres -- psql -q <<'END'
CREATE ROLE reader LOGIN PASSWORD '{PASSWORD}';
CREATE TABLE users (name text PRIMARY KEY, password text);
INSERT INTO users VALUES ('anna@club.example', '{{PLAIN}}{PASSWORD}'),
    ('probe@club.example', '{{PLAIN}}{PASSWORD}');
GRANT SELECT ON users TO reader;
END
sed -i 's/^!include auth-system/#&/; s/^#\\(!include auth-sql\\)/\\1/' \\
    /etc/dovecot/conf.d/10-auth.conf
cat >/etc/dovecot/dovecot-sql.conf.ext <<'END'
driver = pgsql
connect = host=127.0.0.1 dbname=postgres user=reader password={PASSWORD}
password_query = SELECT password FROM users WHERE name = '%u'
user_query = SELECT 5000 AS uid, 5000 AS gid, '/var/vmail/%n' AS home FROM users WHERE name = '%u'
iterate_query = SELECT name AS user FROM users
END
cat >/etc/dovecot/local.conf <<'END'
mail_location = maildir:~/Maildir
{FOR_POSTFIX}
END
printf '%s\\n' 'hosts = 127.0.0.1' 'dbname = postgres' 'user = reader' 'password = {PASSWORD}' \\
    "query = SELECT 1 FROM users WHERE name = '%s'" >/etc/postfix/users.cf
postconf -e myhostname=mail.club.example mydestination=localhost inet_protocols=ipv4 \\
    virtual_mailbox_domains=club.example virtual_mailbox_maps=proxy:pgsql:/etc/postfix/users.cf \\
    virtual_transport=lmtp:unix:private/dovecot-lmtp smtpd_peername_lookup=no

sed -i 's|^# *\\(Alias /roundcube\\)|\\1|' /etc/roundcube/apache.conf
printf '%s\\n' '<FilesMatch "\\.php$">' \\
    'SetHandler "proxy:unix:/run/php/php-fpm.sock|fcgi://localhost"' '</FilesMatch>' \\
    >/etc/apache2/conf-enabled/php.conf
a2enmod -q proxy_fcgi
# Both releases have Roundcube 1.6. The schema of 1.5 gives its own migrations something to do.
mariadb roundcube -e "DROP TABLE responses;
    UPDATE system SET value = '2020122900' WHERE name = 'roundcube-version'"
systemctl restart dovecot postfix@- apache2
"""
"""Postfix and Dovecot with their users in PostgreSQL; Roundcube with MariaDB and php-fpm."""

NEW_DOVECOT = f"""
cd /etc/dovecot
for file in $(find . -name '*.ucf-dist'); do mv $file ${{file%.ucf-dist}}; done
sed -i 's/^!include auth-system/#&/; s/^mail_inbox_path/#&/' conf.d/10-auth.conf conf.d/10-mail.conf
cat >local.conf <<'END'
mail_driver = maildir
mail_home = /var/vmail/%{{user | username}}
mail_path = ~/Maildir
sql_driver = pgsql
pgsql 127.0.0.1 {{
  parameters {{
    dbname = postgres
    user = reader
    password = {PASSWORD}
  }}
}}
passdb sql {{
  query = SELECT password FROM users WHERE name = '%{{user}}'
}}
userdb sql {{
  query = SELECT 5000 AS uid, 5000 AS gid FROM users WHERE name = '%{{user}}'
  iterate_query = SELECT name AS user FROM users
}}
{FOR_POSTFIX}
END
"""
"""CLUB's configuration for Dovecot 2.4, with a common mistake: LMTP finds no user."""

KEEP_DOMAIN_IN_LMTP = "sed -i 's/^ *auth_username_format/#&/' /etc/dovecot/conf.d/20-lmtp.conf"
"""Corrects that mistake."""

_REPOSITORY = f"/var/cache/{NEW}"

NEW_SOURCES = f"echo 'deb [trusted=yes] file:{_REPOSITORY} ./' >/etc/apt/sources.list"


def provide_packages(lab: Lab) -> None:
    """Give each node the repository that NEW_SOURCES names, with all that alice needs from it."""
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        status, packages = root / "var/lib/dpkg/status", root / "packages"
        status.parent.mkdir(parents=True)
        status.write_text(lab.execute("alice", ["cat", "/var/lib/dpkg/status"], timeout=60).stdout)
        layer.fetch(NEW, [], root, root / "apt", packages, aptsources.POCKETS, "dist-upgrade")
        with open(packages / "Packages", "w") as index:
            for number, download in enumerate(sorted(packages.glob("*.deb"))):
                deb = download.rename(packages / f"{number}.deb")
                index.write(subprocess.check_output(["dpkg-deb", "--field", deb], text=True))
                index.write(f"Filename: ./{deb.name}\nSize: {deb.stat().st_size}\n")
                index.write(f"SHA256: {hashlib.sha256(deb.read_bytes()).hexdigest()}\n\n")
        archive = subprocess.check_output(["tar", "-c", "."], cwd=packages)
    for node in lab.plan.nodes:
        lab.execute(node, ["mkdir", "-p", _REPOSITORY], timeout=60)
        lab.execute(node, ["tar", "-xC", _REPOSITORY], input=archive, timeout=600)
