# SPDX-License-Identifier: GPL-2.0-or-later
"""After a restore, a real MTA bounces no queued message for a user whom the backup lacks."""

import re

import pytest
from exchanging import SUITE, server
from test_exim_deferral import OWN_FILE

from mailserver import recipe

pytestmark = pytest.mark.weekly

RESTORE = """
import subprocess, sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.node.machine import Machine
from mailha.tasks.restore import queues
queues.engine.is_running = lambda machine: False  # the sandbox has no control groups
machine, directories, held = Machine(), sys.argv[2:], []
queues.hold(machine, directories, held.extend)
subprocess.run(["sh", "-ec", sys.argv[1]], check=True, stdout=sys.stderr)
print(queues.release(machine, held, "127.0.0.1"))
"""

RELAY = """begin routers
relay:
  driver = manualroute
  route_list = far.example 192.0.2.1
  transport = relay
"""

DOVECOT = (
    "mail_location = maildir:/mail/%n\nuserdb {\ndriver = passwd\n}\npassdb {\ndriver = pam\n}\n"
    "auth_username_format = %n\n"
    if SUITE in ("bullseye", "bookworm")
    else "dovecot_config_version = 2.4.0\ndovecot_storage_version = 2.4.0\nmail_driver = maildir\n"
    "mail_path = /mail/%{user}\nuserdb passwd {\n}\npassdb pam {\n}\n"
    "auth_username_format = %{user|username}\n"
)

LMTP = """protocols = lmtp
ssl = no
auth_cache_size = 0
log_path = /var/log/dovecot
service lmtp {
  unix_listener lmtp {
    mode = 0666
  }
}
"""

POSTFIX = """
cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf; : >/etc/postfix/main.cf
postconf -F '*/*/chroot=n'
postconf -e compatibility_level=3.6 myhostname=alice.example maillog_file=/var/log/mta \\
    alias_maps= inet_protocols=ipv4 inet_interfaces=127.0.0.1 relayhost=[127.0.0.1]:9 \\
    smtpd_peername_lookup=no virtual_mailbox_domains=example.org defer_transports=lmtp \\
    virtual_transport=lmtp:unix:/run/dovecot/lmtp
useradd anna; useradd carla; install -d -m 777 /mail
{ dovecot; postfix start; } </dev/null >/dev/null 2>&1
for to in anna@example.org carla@example.org dora@far.example; do echo x | sendmail $to; done
await '[ $(find /var/spool/postfix/deferred -type f | wc -l) = 3 ]'
postfix stop; await '! postfix status'; postconf -X defer_transports
"""


def restore(machine, change, queue):
    machine.write("/root/restore", RESTORE)
    return machine.sh(f"python3 /root/restore '{change}' {queue}")


def test_exim_thaws_only_the_mail_that_it_can_deliver(checkout_layer):
    with server(checkout_layer, "", recipe.PIPES["exim"]) as machine:
        text = OWN_FILE.replace("begin routers\n", RELAY)
        text = text.replace("begin transports\n", "begin transports\nrelay:\n  driver = smtp\n")
        machine.write("/etc/exim4/exim4.conf", text)
        machine.sh("""useradd -m anna; useradd -m carla; useradd -m bert
            echo x | exim4 -odq bert@example.org; exim4 -Mf $(exim4 -bp | awk '/</ { print $3 }')
            for to in anna@example.org carla@example.org zoe@any.example dora@far.example; do
                echo x | exim4 -odq $to
            done""")
        warning = restore(machine, "userdel carla", "/var/spool/exim4/input")
        assert "cannot confirm carla@example.org and zoe@any.example" in warning
        frozen = re.findall(r"frozen \*+\n +(\w+)", machine.sh("exim4 -bp"))
        assert sorted(frozen) == ["bert", "carla", "zoe"]
        machine.sh("exim4 -R example.org; test -s /var/mail/anna")
        remedy = warning.split("'")[1]
        machine.sh(f"useradd carla; {remedy}; exim4 -R example.org; test -s /var/mail/carla")
        assert " ** " not in machine.sh("cat /var/log/exim4/mainlog")


def test_postfix_without_a_list_of_users_holds_what_the_mail_server_refuses(checkout_layer):
    with server(checkout_layer, "", recipe.DOVECOT) as machine:
        machine.write("/etc/dovecot/dovecot.conf", DOVECOT + LMTP)
        machine.sh(POSTFIX)
        change = "userdel carla; postfix start </dev/null >/dev/null 2>&1"
        warning = restore(machine, change, "/var/spool/postfix/deferred")
        assert "does not accept 'carla@example.org' now" in warning
        machine.sh("await 'ls /mail/anna/new/*'")
        assert machine.sh("find /var/spool/postfix/hold -type f | wc -l") == "1"
        remedy = warning.split("'")[3].replace("ID", warning.split()[-1])
        machine.sh(f"""useradd carla; doveadm reload; {remedy}; postqueue -f
            await 'ls /mail/carla/new/*'; ! grep status=bounced /var/log/mta""")
