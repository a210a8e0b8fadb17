# SPDX-License-Identifier: GPL-2.0-or-later
"""Complete mail sites, built as administrators do: with apt, on a running machine.

Both nodes get a package archive and no mail software. The script of a site runs on one of them.
"""

from __future__ import annotations

from twonode.layer import Recipe

PASSWORD = "s3cret"

# The packages go into a repository on the node's local disk. One stays, for dpkg to install.
_ARCHIVE = r"""
mkdir -p /srv/debian; cd /srv/debian
python3 - <<'END'
import hashlib, pathlib, shutil, subprocess
with open("Packages", "w") as index:
    for number, deb in enumerate(sorted(pathlib.Path("/var/cache/layer").glob("*.deb"))):
        name = f"{number}.deb"
        shutil.copy(deb, name)
        control = subprocess.check_output(["dpkg-deb", "--field", name], text=True)
        index.write(f"{control}Filename: ./{name}\nSize: {deb.stat().st_size}\n"
                    f"SHA256: {hashlib.sha256(deb.read_bytes()).hexdigest()}\n\n")
        if not deb.name.startswith("sudo_"):
            deb.unlink()
END
cd /
"""
_AS_INSTALLED = """
rm /etc/systemd/system-preset/00-lab.preset
echo 'deb [trusted=yes] file:/srv/debian ./' >/etc/apt/sources.list
echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/quick
apt-get --quiet=2 update
"""

FOR_TOWN = Recipe("town", (
    "sudo", "nftables", "cron", "postfix", "dovecot-imapd", "dovecot-lmtpd", "dovecot-sieve",
    "opendkim", "redis-server", "memcached", "postsrsd", "xfsprogs"),
    before=_ARCHIVE, after=_AS_INSTALLED)
# apt keeps mailha back unless the archive has what it newly recommends, and what that recommends.
FOR_UPDATE = Recipe("update", (
    *FOR_TOWN.packages, "python3-dnspython", "python3-spf", "python3-h2", "python3-httpx",
    "python3-requests-toolbelt"), before=_ARCHIVE, after=_AS_INSTALLED)
FOR_SCHOOL = Recipe("school", ("sudo", "cron", "exim4-daemon-light", "courier-imap"),
                    before=_ARCHIVE, after=_AS_INSTALLED)
FOR_CYRUS = Recipe("cyrus", ("sudo", "postfix", "cyrus-imapd", "sasl2-bin", "libsasl2-modules"),
                   before=_ARCHIVE, after=_AS_INSTALLED)
FOR_WATCHED_TOWN = Recipe("watched", (
    *FOR_TOWN.packages, "cockpit", "cockpit-packagekit", "appstream", "prometheus-node-exporter",
    "prometheus-node-exporter-collectors"), before=_ARCHIVE, after=_AS_INSTALLED)
FOR_WITNESSED_TOWN = Recipe("witnessed", (
    *FOR_TOWN.packages, "sbd", "corosync-qdevice", "corosync-qnetd"),
    before=_ARCHIVE, after=_AS_INSTALLED)
FOR_MANAGED_SHOP = Recipe("managed", (
    "sudo", "postfix", "dovecot-imapd", "dovecot-lmtpd", "network-manager", "firewalld",
    "nftables"), before=_ARCHIVE, after=_AS_INSTALLED)
"""The archive of each site."""

INSTALL = "DEBIAN_FRONTEND=noninteractive apt-get --quiet=2 --yes install >/dev/null"

_POSTFIX = "echo 'postfix postfix/main_mailer_type select Internet Site' | debconf-set-selections"

_RSPAMD_OFFLINE = """\
# The laboratory has no DNS and no Internet, for which Rspamd would wait.
echo 'filters = "chartable"; dns { timeout = 0.1s; retransmits = 1; }' \\
    >/etc/rspamd/local.d/options.inc
for module in rbl asn spf dmarc arc phishing multimap whitelist mime_types mid rspamd_update; do
    echo 'enabled = false;' >/etc/rspamd/local.d/$module.conf
done
echo 'count = 1;' >/etc/rspamd/local.d/worker-normal.inc
echo 'disable_hyperscan = true;' >>/etc/rspamd/local.d/options.inc
"""

_TOWN_DOVECOT_23 = """\
!include conf.d/auth-passwdfile.conf.ext
mail_location = maildir:~/Maildir
mail_plugins = acl mail_crypt
protocol lmtp {
  mail_plugins = acl mail_crypt sieve
}
plugin {
  sieve = file:/var/sieve/%u/scripts;active=/var/sieve/%u/active.sieve
  sieve_before = /var/lib/dovecot/sieve/before
  acl = vfile
  acl_shared_dict = file:/var/lib/dovecot/shared/list
  mail_crypt_global_private_key = </var/lib/keys/private.pem
  mail_crypt_global_public_key = </var/lib/keys/public.pem
  mail_crypt_save_version = 2
}"""

_USERS_DOVECOT_24 = """\
passdb passwd-file {
  passwd_file_path = /etc/dovecot/users
}
userdb passwd-file {
  passwd_file_path = /etc/dovecot/users
}
mail_driver = maildir
mail_home =
mail_path = ~/Maildir
mail_inbox_path = .
protocol lmtp {
  auth_username_format = %{user}
}"""
"""Virtual users in a file, with Maildir."""

_TOWN_DOVECOT_24 = _USERS_DOVECOT_24 + """
mail_plugins = acl mail_crypt
protocol lmtp {
  mail_plugins = acl mail_crypt sieve
}
sieve_script personal {
  path = /var/sieve/%{user}/scripts
  active_path = /var/sieve/%{user}/active.sieve
}
sieve_script all {
  type = before
  path = /var/lib/dovecot/sieve/before
}
acl_driver = vfile
acl_sharing_map {
  dict file {
    path = /var/lib/dovecot/shared/list
  }
}
crypt_global_public_key_file = /var/lib/keys/public.pem
crypt_global_private_key main {
  crypt_private_key_file = /var/lib/keys/private.pem
}"""

POSTFIX_UNIT = "$(systemctl show --property=Type postfix | grep -q oneshot " \
    "&& echo postfix@- || echo postfix)"
"""Shell text for the unit of Postfix's default instance. Debian 13 has renamed it."""

POSTFIX_OUT_UNIT = f"postfix@$([ {POSTFIX_UNIT} = postfix ] && echo out || echo postfix-out)"
"""The same for the instance postfix-out."""

TOWN = f"""
{_POSTFIX}
{INSTALL} cron postfix dovecot-imapd dovecot-lmtpd dovecot-sieve opendkim redis-server postsrsd
useradd --uid 5000 --user-group --shell /usr/sbin/nologin vmail
install -d -o vmail -g vmail /var/vmail /mnt/second /var/sieve /var/lib/dovecot/shared

# Mail in two places, filters and shared folders beside it, and keys outside of /etc.
mkdir -p /var/lib/keys /var/lib/dovecot/sieve/before
echo 'keep;' >/var/lib/dovecot/sieve/before/all.sieve
openssl ecparam -name prime256v1 -genkey | openssl pkey -out /var/lib/keys/private.pem
openssl pkey -in /var/lib/keys/private.pem -pubout -out /var/lib/keys/public.pem
for user in anna bert $(seq -f user%g 23) zoe; do
    [ $user = zoe ] && top=/mnt/second || top=/var/vmail
    echo "$user@town.example:{{PLAIN}}{PASSWORD}:5000:5000::$top/$user::" >>/etc/dovecot/users
    echo "$user@town.example x" >>/etc/postfix/mailboxes
done
sed -i 's/^!include auth-system/#&/' /etc/dovecot/conf.d/10-auth.conf
case $(dovecot --version) in
    2.3.*) echo '{_TOWN_DOVECOT_23}' ;;
    *) echo '{_TOWN_DOVECOT_24}' ;;
esac >/etc/dovecot/local.conf
cat >>/etc/dovecot/local.conf <<'END'
haproxy_trusted_networks = 192.0.2.9
service imap-login {{
  inet_listener proxied {{
    port = 10143
    haproxy = yes
  }}
}}
service lmtp {{
  unix_listener /var/spool/postfix/private/dovecot-lmtp {{
    user = postfix
  }}
}}
END

# A filter with its socket in the queue, and one with a secret that its package has made.
install -d -o opendkim -g postfix -m 750 /var/spool/postfix/opendkim
adduser --quiet postfix opendkim
printf '%s\\n' 'Mode v' 'AlwaysAddARHeader yes' 'UserID opendkim' 'UMask 007' \\
    'Socket local:/var/spool/postfix/opendkim/socket' 'PidFile /run/opendkim/opendkim.pid' \\
    >/etc/opendkim.conf
if [ -e /etc/postsrsd.conf ]; then      # version 2
    sed -i 's/^domains = .*/domains = {{ "town.example" }}/' /etc/postsrsd.conf
else
    sed -i 's/^#\\?SRS_DOMAIN=.*/SRS_DOMAIN=town.example/' /etc/default/postsrsd
fi

# A directory is bound into Postfix's chroot, as the guides do it for saslauthd.
mkdir -p /run/logins /var/spool/postfix/var/run/logins
echo '/run/logins /var/spool/postfix/var/run/logins none bind 0 0' >>/etc/fstab
mount /var/spool/postfix/var/run/logins

# Postfix has the name of its node, and sends by a second instance that holds all mail back.
sed 's/ alice$/ alice.town.example alice/' /etc/hosts >/run/hosts; cat /run/hosts >/etc/hosts
postconf -e myhostname=alice.town.example mydestination=localhost inet_protocols=ipv4 \\
    virtual_mailbox_domains=town.example virtual_mailbox_maps=texthash:/etc/postfix/mailboxes \\
    virtual_transport=lmtp:unix:private/dovecot-lmtp smtpd_milters=unix:opendkim/socket \\
    milter_default_action=tempfail 'relayhost=[127.0.0.1]:10026'
postmulti -e init; postmulti -I postfix-out -e create
postconf -c /etc/postfix-out -e master_service_disable= defer_transports=smtp inet_protocols=ipv4 \\
    myhostname=out.town.example
postconf -c /etc/postfix-out -MX smtp/inet
postconf -c /etc/postfix-out -M '127.0.0.1:10026/inet=127.0.0.1:10026 inet n - n - - smtpd'
postmulti -i postfix-out -e enable

# A service and a job of the administrator's own.
mkdir -p /opt/notices /var/lib/notices; echo 'open today' >/var/lib/notices/index.html
printf '#!/bin/sh\\nexec python3 -m http.server -d /var/lib/notices 8080\\n' >/opt/notices/run
chmod 755 /opt/notices/run
printf '[Service]\\nExecStart=/opt/notices/run\\n[Install]\\nWantedBy=multi-user.target\\n' \\
    >/etc/systemd/system/notices.service
echo '* * * * * root hostname >/var/lib/notices/job' >/etc/cron.d/notices
systemctl enable --quiet --now notices {POSTFIX_OUT_UNIT}
systemctl restart opendkim postsrsd dovecot {POSTFIX_UNIT}
"""
"""Postfix and Dovecot with virtual users, and parts that their settings do not reveal."""

SCHOOL = f"""
echo 'courier-base courier-base/webadmin-configmode boolean false' | debconf-set-selections
{INSTALL} cron exim4-daemon-light courier-imap
for user in anna bert; do
    adduser --quiet --disabled-password --gecos '' $user
    runuser -u $user maildirmake /home/$user/Maildir
    echo $user:{PASSWORD} | chpasswd
done
sed -i "s/^dc_eximconfig_configtype=.*/dc_eximconfig_configtype='internet'/
    s/^dc_other_hostnames=.*/dc_other_hostnames='town.example'/
    s/^dc_local_interfaces=.*/dc_local_interfaces=''/
    s/^dc_localdelivery=.*/dc_localdelivery='maildir_home'/" /etc/exim4/update-exim4.conf.conf
update-exim4.conf
systemctl enable --quiet --now courier-authdaemon courier-imap courier-imap-ssl
systemctl restart exim4
"""
"""Exim and Courier, for which mailha has no agents, with system users and mail in /home."""

FOR_FIRM = Recipe("firm", ("sudo", "postfix", "dovecot-imapd", "dovecot-lmtpd", "rspamd",
                           "postgrey"), before=_ARCHIVE, after=_AS_INSTALLED)

FIRM = f"""
{_POSTFIX}
{INSTALL} postfix dovecot-imapd dovecot-lmtpd rspamd postgrey
useradd --uid 5000 --user-group --shell /usr/sbin/nologin vmail
install -d -o vmail -g vmail /var/vmail
for user in anna bert full probe; do
    [ $user = full ] && limit=userdb_quota_rule=*:bytes=1 || limit=
    echo "$user@firm.example:{{PLAIN}}{PASSWORD}:5000:5000::/var/vmail/$user::$limit" \\
        >>/etc/dovecot/users
    echo "$user@firm.example x" >>/etc/postfix/mailboxes
done
echo 'sales@firm.example anna@firm.example' >/etc/postfix/virtual
echo 'spam.example REJECT' >/etc/postfix/senders
postmap /etc/postfix/mailboxes /etc/postfix/virtual /etc/postfix/senders
sed -i 's/^!include auth-system/#&/; s/^#\\(!include auth-passwdfile\\)/\\1/' \\
    /etc/dovecot/conf.d/10-auth.conf
cat >/etc/dovecot/local.conf <<'END'
mail_location = maildir:~/Maildir
mail_plugins = quota
quota_full_tempfail = yes
plugin {{
  quota = maildir
  quota_grace = 0
}}
service lmtp {{
  unix_listener /var/spool/postfix/private/dovecot-lmtp {{
    user = postfix
  }}
}}
END

{_RSPAMD_OFFLINE}
echo 'POSTGREY_OPTS="--inet=127.0.0.1:10023 --delay=60"' >/etc/default/postgrey

postconf -e myhostname=mail.firm.example mydestination=localhost inet_protocols=ipv4 \\
    mynetworks=127.0.0.0/8 virtual_mailbox_domains=firm.example \\
    virtual_mailbox_maps=hash:/etc/postfix/mailboxes virtual_alias_maps=hash:/etc/postfix/virtual \\
    virtual_transport=lmtp:unix:private/dovecot-lmtp smtpd_milters=inet:127.0.0.1:11332 \\
    "smtpd_recipient_restrictions=permit_mynetworks, reject_unauth_destination, \\
check_sender_access hash:/etc/postfix/senders, check_policy_service inet:127.0.0.1:10023"
systemctl restart rspamd postgrey dovecot postfix@-
"""
"""Postfix and Dovecot behind Rspamd and greylisting, with quotas. The mailbox "full" is full."""

FOR_OFFICE = Recipe("office", (
    "sudo", "cron", "postfix", "dovecot-imapd", "dovecot-lmtpd", "mariadb-server", "postgresql",
    "redis-server", "slapd", "restic", "nftables"), before=_ARCHIVE, after=_AS_INSTALLED)

OFFICE = f"""
{_POSTFIX}
echo 'slapd slapd/domain string office.example' | debconf-set-selections
{INSTALL} {" ".join(FOR_OFFICE.packages)}
useradd --uid 5000 --user-group --shell /usr/sbin/nologin vmail
install -d -o vmail -g vmail /var/vmail
for user in anna bert; do
    echo "$user@office.example:{{PLAIN}}{PASSWORD}:5000:5000::/var/vmail/$user::" \\
        >>/etc/dovecot/users
    echo "$user@office.example x" >>/etc/postfix/mailboxes
done
sed -i 's/^!include auth-system/#&/; s/^#\\(!include auth-passwdfile\\)/\\1/' \\
    /etc/dovecot/conf.d/10-auth.conf
cat >/etc/dovecot/local.conf <<'END'
mail_location = maildir:~/Maildir
disable_plaintext_auth = no
service lmtp {{
  unix_listener /var/spool/postfix/private/dovecot-lmtp {{
    user = postfix
  }}
}}
END
postconf -e myhostname=mail.office.example mydestination=localhost inet_protocols=ipv4 \\
    virtual_mailbox_domains=office.example virtual_mailbox_maps=texthash:/etc/postfix/mailboxes \\
    virtual_transport=lmtp:unix:private/dovecot-lmtp
systemctl restart dovecot postfix@-

mariadb-install-db --user=mysql >/dev/null
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --quiet --now mariadb
contacts="CREATE TABLE contacts (name text); INSERT INTO contacts VALUES ('Carla')"
mariadb -e "CREATE DATABASE webmail; USE webmail; $contacts"
cd /; runuser -u postgres -- psql -qc 'CREATE DATABASE calendar'
runuser -u postgres -- psql -qc "$contacts" calendar
redis-cli set contact Carla
"""
"""Postfix and Dovecot next to four kinds of databases, with restic for the backup."""

_VIRTUAL_USERS = f"""
useradd --uid 5000 --user-group --shell /usr/sbin/nologin vmail
install -d -o vmail -g vmail /var/vmail
case $(dovecot --version) in
    2.3.*) echo 'mail_location = maildir:~/Maildir' ;;
    *) echo '{_USERS_DOVECOT_24}' ;;
esac >/etc/dovecot/local.conf
cat >>/etc/dovecot/local.conf <<'END'
service lmtp {{
  unix_listener /var/spool/postfix/private/dovecot-lmtp {{
    user = postfix
  }}
}}
END
postconf -e myhostname=mail.shop.example mydestination=localhost inet_protocols=ipv4 \\
    virtual_mailbox_domains=shop.example virtual_transport=lmtp:unix:private/dovecot-lmtp
"""

SHOP = f"""
{_POSTFIX}
{INSTALL} postfix dovecot-imapd dovecot-lmtpd
{_VIRTUAL_USERS}
echo 'anna@shop.example:{{PLAIN}}{PASSWORD}:5000:5000::/var/vmail/anna::' >/etc/dovecot/users
echo 'anna@shop.example x' >/etc/postfix/mailboxes
sed -i 's/^!include auth-system/#&/; s/^#\\(!include auth-passwdfile\\)/\\1/' \\
    /etc/dovecot/conf.d/10-auth.conf
postconf -e virtual_mailbox_maps=texthash:/etc/postfix/mailboxes
systemctl restart dovecot {POSTFIX_UNIT}
"""
"""Postfix and Dovecot with one virtual user. The archives for TOWN contain its packages."""

FOR_GUARDED_SHOP = Recipe("guarded", (
    "sudo", "postfix", "dovecot-imapd", "dovecot-lmtpd", "postgrey", "rsyslog", "fail2ban",
    "nftables"), before=_ARCHIVE, after=_AS_INSTALLED)

GUARDED_SHOP = f"""
{INSTALL} rsyslog nftables postgrey
{SHOP}
echo 'probe@shop.example:{{PLAIN}}{PASSWORD}:5000:5000::/var/vmail/probe::' >>/etc/dovecot/users
echo 'probe@shop.example x' >>/etc/postfix/mailboxes
printf '%s\\n' 'service auth {{' 'unix_listener /var/spool/postfix/private/auth {{' \\
    'user = postfix' '}}' '}}' >>/etc/dovecot/local.conf
echo 'POSTGREY_OPTS="--inet=127.0.0.1:10023 --delay=60 --auto-whitelist-clients=0"' \\
    >/etc/default/postgrey
postconf -e mynetworks=127.0.0.0/8 smtpd_sasl_type=dovecot smtpd_sasl_path=private/auth \\
    "smtpd_recipient_restrictions=permit_mynetworks, permit_sasl_authenticated, \\
reject_unauth_destination, reject_unauth_pipelining, check_policy_service inet:127.0.0.1:10023"
login='inet n - y - - smtpd -o smtpd_sasl_auth_enable=yes'
postconf -M "submission/inet=submission $login -o smtpd_tls_security_level=encrypt" \\
    "submissions/inet=submissions $login -o smtpd_tls_wrappermode=yes"
systemctl restart rsyslog postgrey dovecot postfix@-

mkdir -p /etc/fail2ban; touch /var/log/mail.log
printf '%s\\n' '[DEFAULT]' 'banaction = nftables' '[sshd]' 'enabled = false' \\
    >/etc/fail2ban/jail.local
printf '[%s]\\nenabled = true\\nlogpath = /var/log/mail.log\\n' postfix postfix-sasl dovecot \\
    >>/etc/fail2ban/jail.local
{INSTALL} fail2ban
systemctl restart fail2ban
"""
"""SHOP with a test mailbox, the ports 587 and 465, greylisting and fail2ban."""

FOR_PROVIDER = Recipe("provider", (
    "sudo", "cron", "postfix", "postfix-mysql", "dovecot-imapd", "dovecot-lmtpd", "dovecot-mysql",
    "rspamd", "redis-server", "libapache2-mod-php", "roundcube-core", "roundcube-mysql"),
    before=_ARCHIVE, after=_AS_INSTALLED)

PROVIDER = f"""
mariadb-install-db --user=mysql >/dev/null
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --quiet --now mariadb apache2
{_POSTFIX}
{INSTALL} {" ".join(FOR_PROVIDER.packages)}
{_VIRTUAL_USERS}
mariadb <<'END'
CREATE DATABASE accounts; USE accounts;
CREATE TABLE users (name varchar(100) PRIMARY KEY, password text);
INSERT INTO users VALUES ('anna@shop.example', '{{PLAIN}}{PASSWORD}');
GRANT SELECT ON accounts.* TO reader@'127.0.0.1' IDENTIFIED BY '{PASSWORD}';
END
sed -i 's/^!include auth-system/#&/; s/^#\\(!include auth-sql\\)/\\1/' \\
    /etc/dovecot/conf.d/10-auth.conf
cat >/etc/dovecot/dovecot-sql.conf.ext <<'END'
driver = mysql
connect = host=127.0.0.1 dbname=accounts user=reader password={PASSWORD}
password_query = SELECT password FROM users WHERE name = '%u'
user_query = SELECT 5000 uid, 5000 gid, '/var/vmail/%n' home FROM users WHERE name = '%u'
iterate_query = SELECT name user FROM users
END
printf '%s\\n' 'hosts = 127.0.0.1' 'dbname = accounts' 'user = reader' 'password = {PASSWORD}' \\
    "query = SELECT 1 FROM users WHERE name = '%s'" >/etc/postfix/users.cf
{_RSPAMD_OFFLINE}
postconf -e virtual_mailbox_maps=mysql:/etc/postfix/users.cf smtpd_milters=inet:127.0.0.1:11332
sed -i 's|^# *\\(Alias /roundcube\\)|\\1|' /etc/roundcube/apache.conf
systemctl restart rspamd dovecot postfix@- apache2
"""
"""Postfix and Dovecot with their users in MariaDB, Rspamd, Redis, and Roundcube behind Apache."""

SHOP_WITH_LDA = f"""
{SHOP}
printf 'service %s {{\\nunix_listener %s {{\\nuser = vmail\\n}}\\n}}\\n' \\
    auth auth-userdb stats stats-writer >>/etc/dovecot/local.conf
lda='user=vmail argv=/usr/lib/dovecot/dovecot-lda -d ${{recipient}}'
postconf -M "lda/unix=lda unix - n n - - pipe $lda"
postconf -e virtual_transport=lda lda_destination_recipient_limit=1
systemctl restart dovecot postfix@-
"""
"""SHOP, whose Postfix delivers through a pipe."""

FOR_COLLEGE = Recipe("college", (
    "sudo", "exim4-daemon-light", "cyrus-imapd", "sasl2-bin", "libsasl2-modules"),
    before=_ARCHIVE, after=_AS_INSTALLED)

COLLEGE = f"""
{INSTALL} exim4-daemon-light cyrus-imapd sasl2-bin libsasl2-modules
sed -i '/^\\s*\\(nntp\\|http\\|pop3\\)\\s/d' /etc/cyrus.conf
echo 'autocreate_post: yes' >>/etc/imapd.conf
adduser --quiet --disabled-password --gecos '' anna
echo {PASSWORD} | saslpasswd2 -p -c anna; chown cyrus:mail /etc/sasldb2
cat >/etc/exim4/conf.d/transport/30_local_cyrus <<'END'
cyrus:
  driver = pipe
  command = /usr/sbin/cyrdeliver $local_part_data
  user = cyrus
  current_directory = /
  message_prefix =
END
printf '%s = 0\\n' smtp_accept_queue_per_connection smtp_accept_max_per_connection \\
    >/etc/exim4/conf.d/main/00_local
sed -i "s/^dc_eximconfig_configtype=.*/dc_eximconfig_configtype='internet'/
    s/^dc_other_hostnames=.*/dc_other_hostnames='college.example'/
    s/^dc_local_interfaces=.*/dc_local_interfaces=''/
    s/^dc_use_split_config=.*/dc_use_split_config='true'/
    s/^dc_localdelivery=.*/dc_localdelivery='cyrus'/" /etc/exim4/update-exim4.conf.conf
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --quiet cyrus-imapd
systemctl restart cyrus-imapd exim4
"""
"""Exim, which delivers to Cyrus with cyrdeliver."""
