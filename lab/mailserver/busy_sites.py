# SPDX-License-Identifier: GPL-2.0-or-later
"""Sites whose mail is in files that change in place. Each has USERS and "probe"."""

from __future__ import annotations

from mailserver.sites import FOR_CYRUS, INSTALL, PASSWORD
from twonode.layer import Recipe

DOMAIN = "busy.example"

USERS = [f"clerk{number}" for number in range(1, 9)]

_POSTFIX = f"""
postconf -e myhostname=mail.{DOMAIN} 'mydestination={DOMAIN}, localhost' inet_protocols=ipv4
echo 'postmaster: probe' >/etc/aliases; newaliases
for user in probe {" ".join(USERS)}; do
    useradd --create-home --skel /dev/null --shell /usr/sbin/nologin $user
    echo $user:{PASSWORD} | chpasswd --crypt-method SHA256 --sha-rounds 1000
done
"""

_ANSWERS = "echo 'postfix postfix/main_mailer_type select Internet Site' | debconf-set-selections"

CYRUS = rf"""
{_ANSWERS}
{INSTALL} {" ".join(FOR_CYRUS.packages)}
{_POSTFIX}
postconf -e mailbox_transport=lmtp:unix:/run/cyrus/socket/lmtp; postconf -F lmtp/unix/chroot=n
sed -i -E '/^\s*(nntp|http|pop3)\s/d' /etc/cyrus.conf
sed -i 's/^sasl_pwcheck_method:.*/sasl_pwcheck_method: saslauthd/; $a admins: cyrus' /etc/imapd.conf
adduser --quiet postfix mail; adduser --quiet cyrus sasl
echo cyrus:{PASSWORD} | chpasswd
echo START=yes >>/etc/default/saslauthd
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --quiet cyrus-imapd postfix
systemctl restart saslauthd cyrus-imapd postfix@-
until ss -Hltn 'sport = 143' | grep -q .; do sleep 0.1; done
python3 - probe {" ".join(USERS)} <<'END'
import imaplib, sys
client = imaplib.IMAP4("127.0.0.1")
client.login("cyrus", "{PASSWORD}")
for user in sys.argv[1:]:
    assert client.create(f"user.{{user}}")[0] == "OK"
END
"""
"""Postfix and Cyrus. Its archive is sites.FOR_CYRUS."""

MBOX = rf"""
{_ANSWERS}
{INSTALL} postfix dovecot-imapd
{_POSTFIX}
cat >/etc/dovecot/local.conf <<'END'
mbox_write_locks = dotlock fcntl
disable_plaintext_auth = no
END
systemctl restart dovecot postfix@-
"""
"""Postfix and Dovecot with Debian 12's mbox in /var/mail and ~/mail. Its archive is FOR_TOWN."""

FOR_WEBMAIL = Recipe(
    "webmail",
    (
        *("sudo", "postfix", "dovecot-imapd", "dovecot-lmtpd"),
        *("libapache2-mod-php", "roundcube-core", "roundcube-sqlite3"),
    ),
    before=FOR_CYRUS.before,
    after=FOR_CYRUS.after,
)

CONTACTS = "/var/lib/dbconfig-common/sqlite3/roundcube/roundcube"

WEBMAIL = rf"""
{_ANSWERS}
echo 'roundcube-core roundcube/database-type select sqlite3' | debconf-set-selections
{INSTALL} {" ".join(FOR_WEBMAIL.packages)}
{_POSTFIX}
postconf -e mailbox_transport=lmtp:unix:private/dovecot-lmtp
cat >/etc/dovecot/local.conf <<'END'
mail_location = mdbox:~/mdbox
mdbox_rotate_size = 100k
auth_username_format = %Ln
disable_plaintext_auth = no
service lmtp {{
  unix_listener /var/spool/postfix/private/dovecot-lmtp {{
    user = postfix
  }}
}}
END
echo '$config["imap_host"] = "127.0.0.1:143";' >>/etc/roundcube/config.inc.php
echo 'Alias /roundcube /var/lib/roundcube/public_html' >/etc/apache2/conf-enabled/webmail.conf
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --quiet apache2
systemctl restart dovecot postfix@- apache2
"""
"""Postfix, Dovecot with mdbox, and Roundcube, which keeps its data in the SQLite file CONTACTS."""
