# SPDX-License-Identifier: GPL-2.0-or-later
"""Parsing of doveconf's output in Dovecot 2.3 and 2.4, and the mail locations derived from it."""

from __future__ import annotations

import pytest
from fake_machine import FakeMachine

from mailha.cluster import cib
from mailha.common import errors
from mailha.node.sockets import ANY_ADDRESS
from mailha.products.dovecot import doveconf, places
from mailha.products.dovecot.doveconf import Certificate, Settings
from mailha.products.dovecot.validation import disk_of
from mailha.products.dovecot.validation import dangers
from mailha.services.service import Listening

# The output of 2.3.19.1 and 2.4.1 for the same site, without the settings that are not read.
OLD = Settings(r"""
# 2.3.19.1 (9b53102964): /etc/dovecot/dovecot.conf
base_dir = /run/dovecot
listen = *, ::
mail_attachment_dir =
mail_fsync = optimized
mail_home =
mail_location = maildir:~/Maildir:INDEX=/srv/index/%d/%n:ALT=/srv/alt/%u:VOLATILEDIR=/tmp/%u
namespace public {
  location = mdbox:/srv/public
  mailbox "Sent Messages" {
    special_use = \Sent
  }
}
plugin {
  sieve = file:~/sieve;active=~/.dovecot.sieve
  sieve_before = /var/lib/sieve/before.sieve
}
protocols = " imap lmtp sieve"
service imap-login {
  inet_listener imap {
    address =
    port = 143
    ssl = no
  }
  inet_listener imaps {
    address = 203.0.113.100, ::
    port = 993
    ssl = yes
  }
}
service lmtp {
  inet_listener lmtp {
    port = 0
  }
  unix_listener /var/spool/postfix/private/dovecot-lmtp {
    mode = 0600
  }
  unix_listener lmtp {
    mode = 0666
  }
}
service pop3-login {
  inet_listener pop3 {
    port = 110
  }
}
ssl = yes
ssl_cert = </etc/ssl/mail.pem
ssl_key = </etc/ssl/mail.key
ssl_key_password =
userdb {
  args = username_format=%u /etc/dovecot/users
  default_fields = uid=vmail gid=vmail home=/srv/vmail/%d/%n
  driver = passwd-file
}
""")

NEW = Settings(r"""
# 2.4.1-4 (7d8c0e5759): /etc/dovecot/dovecot.conf
dovecot_config_version = 2.4.0
base_dir = /run/dovecot
listen =
mail_alt_path = /srv/alt/%{user}
mail_fsync = optimized
mail_home = /home/%{user | username}
mail_index_path = /srv/index/%{user | domain}/%{user | username}
mail_path = ~/Maildir
ssl_server_cert_file =
protocols {
  imap = yes
  lmtp = yes
  sieve = yes
  pop3 = no
}
namespace public {
  mail_path = /srv/public
}
service imap-login {
  inet_listener imap {
  }
  inet_listener imaps {
    listen = 203.0.113.100, ::
  }
}
service lmtp {
  unix_listener lmtp {
  }
  unix_listener /var/spool/postfix/private/dovecot-lmtp {
    mode = 0600
  }
}
service pop3-login {
  inet_listener pop3 {
  }
}
ssl_server {
  cert_file = /etc/ssl/mail.pem
  key_file = /etc/ssl/mail.key
}
userdb passwd-file {
  passwd_file_path = /etc/dovecot/users
  fields {
    home:default = /srv/vmail/%{user | domain}/%{user | username}
  }
}
sieve_script before {
  type = before
  path = /var/lib/sieve/before.sieve
}
""")

BOTH = pytest.mark.parametrize("settings", [OLD, NEW], ids=["2.3", "2.4"])


@BOTH
def test_both_releases_give_the_same_settings(settings):
    assert settings.protocols() == {"imap", "lmtp", "sieve"}
    assert settings.listens() == [Listening("imap", "*", 143),
                                  Listening("tls", "203.0.113.100", 993)]
    assert settings.unix_listeners() == ["/var/spool/postfix/private/dovecot-lmtp"]
    assert settings.certificates() == [Certificate("/etc/ssl/mail.pem", "/etc/ssl/mail.key", "")]
    assert settings.user_files() == ["/etc/dovecot/users"]
    assert places.homes(settings) == ["/srv/vmail"]
    assert sorted(places.of_settings(settings)) == ["/srv/alt", "/srv/index", "/srv/public"]
    assert not dangers(settings)


@BOTH
@pytest.mark.parametrize("user, expected", [
    ({"home": "/srv/vmail/anna"}, ["/srv/vmail/anna/Maildir"]),
    ({"home": "/srv/x", "mail": "sdbox:/srv/y/anna:INDEX=~/i"}, ["/srv/y/anna", "/srv/x/i"]),
    ({"home": "/srv/x", "mail_path": "/srv/y/anna"}, ["/srv/y/anna"])])
def test_user_database_sets_the_mail_location(settings, user, expected):
    paths = places.of_user(settings, user)
    assert paths[:len(expected)] == expected and {"/srv/alt", "/srv/index",
                                                  "/srv/public"} <= {*paths}


def test_system_user_gets_the_configured_mail_location():
    anna = {"home": "/home/anna"}
    assert places.of_user(Settings("mail_location = maildir:/var/mail/%u\n"), anna) \
        == ["/var/mail"]
    assert places.of_user(Settings("mail_location = mbox:~/mail:INBOX=/var/mail/%u\n"), anna) \
        == ["/home/anna/mail", "/var/mail"]
    assert places.of_user(Settings("mail_location =\n"), anna) \
        == ["/home/anna/Maildir", "/home/anna/mail"]


def test_inline_certificate_is_not_a_file():
    settings = Settings("ssl = yes\nssl_cert = -----BEGIN CERTIFICATE-----\nssl_key = </etc/key\n")
    assert settings.certificates() == []


@pytest.mark.parametrize("top, service, listener, protocol, host", [
    ("", "", "haproxy = yes", "tcp", "*"),
    ("", "inet_listener_haproxy = yes", "", "tcp", "*"),
    ("inet_listener_haproxy = yes", "", "haproxy = no", "imap", "*"),
    ("listen = *", "listen = 127.0.0.1", "", "imap", "127.0.0.1"),
    ("listen = mail.town.example", "", "", "imap", ANY_ADDRESS),
    ("listen = [::1]", "", "", "imap", "::1")])
def test_expected_listeners_follow_the_configuration(top, service, listener, protocol, host):
    settings = Settings(f"protocols = imap\n{top}\nservice imap-login {{\n{service}\n"
                        f"inet_listener imap {{\n{listener}\n}}\n}}")
    assert settings.listens() == [Listening(protocol, host, 143)]


def test_only_sockets_of_service_lmtp_get_a_banner_check():
    settings = Settings("protocols = lmtp\nservice auth {\nunix_listener /run/lmtp-auth {\n}\n}\n"
                        "service lmtp {\nunix_listener lmtp {\nmode = 0\n}\n"
                        "unix_listener in {\n}\nunix_listener named {\npath = /run/mta\n}\n}")
    assert settings.lmtp_sockets() == ["/run/dovecot/in", "/run/mta"]


def test_user_file_is_ignored_if_another_userdb_exists():
    assert Settings("userdb {\ndriver = sql\nargs = /etc/sql\n}\nuserdb {\ndriver = passwd-file\n"
                    "args = /etc/dovecot/users\n}\n").user_files() == []


def test_setting_that_loses_mail_at_a_power_cut_is_reported():
    settings = Settings("mail_fsync = optimized\nprotocol lmtp {\n  mail_fsync = never\n}\n")
    assert dangers(settings)[0][0] == "mail_fsync = never"


def test_configuration_error_is_reported_with_its_line():
    machine = FakeMachine()
    with pytest.raises(errors.NotInstalled, match="Dovecot is not installed"):
        doveconf.read(machine, 5.0)
    machine.children.answer(["doveconf"], code=89, stderr=b"""\
doveconf: Error: managesieve-login: dump-capability process returned 89
doveconf: Fatal: Error in configuration file /etc/dovecot/local.conf line 7: Unknown setting: foo
""")
    with pytest.raises(errors.NotAllowedHere, match="local.conf line 7: Unknown setting: foo"):
        doveconf.read(machine, 5.0)


def test_version_record_is_on_the_first_disk_before_dovecot():
    def disk(name, directory, kind="ext4"):
        return (f'<primitive id="{name}" class="ocf" provider="heartbeat" type="Filesystem">'
                f'<instance_attributes id="{name}-i"><nvpair id="{name}-d" name="directory" '
                f'value="{directory}"/><nvpair id="{name}-f" name="fstype" value="{kind}"/>'
                "</instance_attributes></primitive>")

    dovecot = '<primitive id="dovecot_imapd" class="ocf" provider="mailha" type="dovecot"/>'
    cluster = cib.parse(f"""<configuration><nodes><node id="1" uname="alice"/></nodes>
        <resources>{disk("web", "/srv/web")}
        <group id="dovecot">{disk("mail", "/srv/mail")}{disk("bind", "/var/vmail", "none")}
        {dovecot}</group></resources></configuration>""".encode())
    assert disk_of(cluster, "dovecot_imapd") == ["/srv/mail"]
    assert disk_of(cluster, "other") == []
