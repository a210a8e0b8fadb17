# SPDX-License-Identifier: GPL-2.0-or-later
"""Postfix and Dovecot, configured as the usual guides describe, for Dovecot 2.3 and 2.4."""

from __future__ import annotations

from conftest import SUITE
from mailserver.dovecot import FOR_POSTFIX

PASSWORD = "s3cret"

IS_24 = SUITE not in ("bullseye", "bookworm")
"""True for Dovecot 2.4, in which most settings have different names."""


def package_defaults(node, disk):
    """Write the main.cf that Postfix's package creates for an "Internet Site"."""
    (disk / "etc/postfix").mkdir(parents=True, exist_ok=True)
    (disk / "etc/postfix/main.cf").write_text(
        f"compatibility_level = 3.6\nmyhostname = {node}\nmydestination = {node}, localhost\n")


SOCKETS = FOR_POSTFIX + """\
service auth {
  unix_listener /var/spool/postfix/private/auth {
    mode = 0660
    user = postfix
    group = postfix
  }
}
"""
"""For dovecot.conf. Postfix runs in a chroot, so the sockets are in its queue directory."""

START = """
# The image has no links for init scripts, so "enable" would fail on them.
export SYSTEMCTL_SKIP_SYSV=1
systemctl enable dovecot postfix
# Postfix creates its queue at its first start.
systemctl restart postfix
systemctl restart dovecot
"""


def set_mail(driver, path):
    """Return a command that sets the mail format and location in Debian's files."""
    if IS_24:
        # With mail_inbox_path, the inbox would not be a Maildir.
        changes = f"s,^mail_driver = .*,mail_driver = {driver},; s,^mail_path = .*,mail_path = " \
            f"{path},; s,^mail_inbox_path,#&,; s,^mail_home,#&,"
    else:
        changes = f"s,^mail_location = .*,mail_location = {driver}:{path},"
    return f"sed -i '{changes}' /etc/dovecot/conf.d/10-mail.conf"


USERS_FILE = """
sed -i 's/^!include auth-system/#&/; s/^#!include auth-passwdfile/!include auth-passwdfile/' \\
    /etc/dovecot/conf.d/10-auth.conf
""" + ("""
cat >/etc/dovecot/conf.d/auth-passwdfile.conf.ext <<'END'
passdb passwd-file {
  passwd_file_path = /etc/dovecot/users
}
userdb passwd-file {
  passwd_file_path = /etc/dovecot/users
}
END
# This setting would strip the domain from the user name.
sed -i 's/^ *auth_username_format/#&/' /etc/dovecot/conf.d/20-lmtp.conf
""" if IS_24 else "")

VIRTUAL = f"""
groupadd --gid 5000 vmail
useradd --uid 5000 --gid vmail --create-home --home-dir /var/vmail --shell /usr/sbin/nologin vmail
{set_mail("maildir", "~/Maildir")}
{USERS_FILE}
hash=$(doveadm pw -s SHA512-CRYPT -p {PASSWORD})
for user in anna bert; do
    echo "$user@town.example:$hash:5000:5000::/var/vmail/town.example/$user::" >>/etc/dovecot/users
    echo "$user@town.example x" >>/etc/postfix/mailboxes
done
chown root:dovecot /etc/dovecot/users
chmod 640 /etc/dovecot/users
cat >/etc/dovecot/local.conf <<'END'
{SOCKETS}
END
postconf -e myhostname=mail.town.example mydestination=localhost \\
    virtual_mailbox_domains=town.example virtual_mailbox_maps=texthash:/etc/postfix/mailboxes \\
    virtual_transport=lmtp:unix:private/dovecot-lmtp \\
    smtpd_sasl_type=dovecot smtpd_sasl_path=private/auth smtpd_sasl_auth_enable=yes
{START}
"""
"""Virtual users in a file. One system user owns their mail."""

AS_SHIPPED = f"""
useradd --create-home anna
echo anna:{PASSWORD} | chpasswd
echo 'postmaster: anna' >/etc/aliases
postconf -e myhostname=mail.town.example mydestination=town.example,localhost \\
    alias_maps=hash:/etc/aliases
newaliases
{START}
"""
"""A system user, whose inbox in /var/mail is written by Postfix itself."""

SYSTEM = f"""
for user in anna bert; do useradd --create-home $user; done
printf '%s:{PASSWORD}\\n' anna bert | chpasswd
{set_mail("mdbox", "~/mdbox")}
cat >/etc/dovecot/local.conf <<'END'
{"" if IS_24 else "auth_username_format = %Ln"}
{SOCKETS}
END
postconf -e myhostname=mail.town.example mydestination=town.example,localhost \\
    mailbox_transport=lmtp:unix:private/dovecot-lmtp
newaliases
{START}
"""
"""System users, with their mail in their home directories."""


_USER = "SELECT email AS user, 5000 AS uid, 5000 AS gid, CONCAT('/var/vmail/', email) AS home " \
    "FROM users WHERE email = "
_PASSWORD = "SELECT email AS user, password FROM users WHERE email = "

_SQL = f"""
cat >/etc/dovecot/conf.d/auth-sql.conf.ext <<'END'
sql_driver = mysql
mysql 127.0.0.1 {{
  user = mail
  password = {PASSWORD}
  dbname = mail
}}
passdb sql {{
  query = {_PASSWORD}'%{{user}}'
}}
userdb sql {{
  query = {_USER}'%{{user}}'
  iterate_query = SELECT email AS user FROM users
}}
END
sed -i 's/^ *auth_username_format/#&/' /etc/dovecot/conf.d/20-lmtp.conf
""" if IS_24 else f"""
cat >/etc/dovecot/dovecot-sql.conf.ext <<'END'
driver = mysql
connect = host=127.0.0.1 dbname=mail user=mail password={PASSWORD}
password_query = {_PASSWORD}'%u'
user_query = {_USER}'%u'
iterate_query = SELECT email AS user FROM users
END
"""

DATABASE = f"""
groupadd --gid 5000 vmail
useradd --uid 5000 --gid vmail --create-home --home-dir /var/vmail --shell /usr/sbin/nologin vmail
install -d -o vmail -g vmail /var/vmail_index
mariadb-install-db --user=mysql >/dev/null
systemctl start mariadb
hash=$(doveadm pw -s SHA512-CRYPT -p {PASSWORD})
mariadb <<END
CREATE DATABASE mail;
GRANT SELECT ON mail.* TO mail@127.0.0.1 IDENTIFIED BY '{PASSWORD}';
CREATE TABLE mail.users (email VARCHAR(100) PRIMARY KEY, password VARCHAR(200));
INSERT INTO mail.users VALUES ('anna@town.example', '$hash'), ('bert@town.example', '$hash');
END
{set_mail("sdbox", "~/sdbox") if IS_24 else
 set_mail("sdbox", "~/sdbox:INDEX=/var/vmail_index/%u")}
sed -i 's/^!include auth-system/#&/; s/^#!include auth-sql/!include auth-sql/' \\
    /etc/dovecot/conf.d/10-auth.conf
{_SQL}
cat >/etc/dovecot/local.conf <<'END'
{"mail_index_path = /var/vmail_index/%{user}" if IS_24 else ""}
{SOCKETS}
END
postconf -e myhostname=mail.town.example mydestination=localhost \\
    virtual_mailbox_domains=town.example virtual_transport=lmtp:unix:private/dovecot-lmtp
{START}
systemctl enable mariadb
"""
"""Users in a MariaDB on the same machine, and the indexes in a separate directory."""


def replicator(other):
    """Return a script that enables replication in Dovecot 2.3, as its documentation describes."""
    return f"""
cat >/etc/dovecot/conf.d/99-replicator.conf <<'END'
mail_plugins = $mail_plugins notify replication
doveadm_password = {PASSWORD}
doveadm_port = 12345
service replicator {{
  process_min_avail = 1
}}
service aggregator {{
  fifo_listener replication-notify-fifo {{
    user = vmail
  }}
  unix_listener replication-notify {{
    user = vmail
  }}
}}
service doveadm {{
  inet_listener {{
    port = 12345
  }}
}}
plugin {{
  mail_replica = tcp:{other}
}}
END
systemctl restart dovecot
"""


OLD_MESSAGE = "printf 'Subject: from before\\r\\n\\r\\nx\\r\\n' | doveadm save -u anna@town.example"
