# SPDX-License-Identifier: GPL-2.0-or-later
"""The order in which the real Postfix and Dovecot take the two locks of an inbox in /var/mail.

If the orders differ, each program can hold one lock and wait for the other.
"""

import os

import pytest
from exchanging import AWAIT
from mailserver.recipe import DOVECOT
from runbooks import from_document
from twonode import layer

SITE = """
useradd --create-home anna; install -o anna -g mail -m 600 /dev/null /var/mail/anna
: >/etc/postfix/main.cf
postconf -e compatibility_level=3.6 myhostname=alice.example maillog_file=/var/log/postfix \
    inet_protocols=ipv4 alias_maps= alias_database=
printf 'ssl = no\\nlisten = 127.0.0.1\\n' >/etc/dovecot/local.conf
dovecot >/dev/null 2>&1
# In Debian 13, "postfix start" needs systemd.
postfix check; /usr/lib/postfix/sbin/master -w
"""

HOLD_KERNEL_LOCK = """
python3 -c '
import fcntl, signal
inbox = open("/var/mail/anna", "a")
fcntl.lockf(inbox, fcntl.LOCK_EX)
open("/root/held", "w").close()
signal.pause()
' >/dev/null 2>&1 &
holder=$!
await test -e /root/held
"""


@pytest.fixture(scope="module")
def machine_layers():
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), DOVECOT, print)]


@pytest.mark.parametrize("writer", ["sendmail anna", "doveadm save -u anna"])
def test_postfix_and_dovecot_do_not_block_each_other_with_the_manuals_setting(machines, writer):
    """Each takes the lock file first, while another process holds the kernel's lock."""
    machines.alice.sh(SITE + from_document("dovecot.md", "mbox_write_locks"))
    machines.alice.sh(f"""{AWAIT}{HOLD_KERNEL_LOCK}
echo 'Subject: minutes' | {writer} >/dev/null 2>&1 &
await test -e /var/mail/anna.lock
kill $holder
await grep minutes /var/mail/anna
""")
    assert machines.alice.sh("doveadm fetch -u anna hdr.subject all") == "hdr.subject: minutes"
