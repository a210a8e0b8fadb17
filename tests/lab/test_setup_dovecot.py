# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` where both machines have the packages, and Dovecot cannot list its users."""

from __future__ import annotations

import pytest

import dovecot_site
from bare_machines import drill, let_in, log_in, machines, message_arrives, set_up_unattended
from dovecot_site import PASSWORD
from mailserver.recipe import DOVECOT

pytestmark = pytest.mark.weekly

USER = "anna@town.example"

# A package takes the next free uid and gid, so they can differ between the nodes.
OTHER_IDS = """
user=$(id -u postfix); group=$(getent group postdrop | cut -d : -f 3)
usermod --uid 300 postfix
groupmod --gid 301 postdrop
find /var/spool/postfix /var/lib/postfix -user $user -exec chown postfix {} +
find /var/spool/postfix /usr/sbin -group $group -exec chgrp postdrop {} +
chmod 2555 /usr/sbin/postdrop /usr/sbin/postqueue
"""

# One passwd file for each domain, homes that only a setting names, and a separate directory for
# attachments.
UNLISTED = """
mkdir -p /etc/vmail/town.example; cut -d : -f 1,2 /etc/dovecot/users >/etc/vmail/town.example/passwd
install -d -o vmail -g vmail /srv/vmail /mnt/attachments
sed -i 's/^!include auth-passwdfile/#&/' /etc/dovecot/conf.d/10-auth.conf
cat >>/etc/dovecot/local.conf <<'END'
mail_home = /srv/vmail/%2.256Nu/%u
mail_location = mdbox:~/mdbox
mail_attachment_dir = /mnt/attachments
passdb {
  driver = passwd-file
  args = /etc/vmail/%d/passwd
}
userdb {
  driver = static
  args = uid=5000 gid=5000
}
END
systemctl restart dovecot
"""


@pytest.fixture(scope="module")
def lab(image):
    """Two machines with the packages, and users with mail on alice."""
    with machines("d", dovecot_site.package_defaults, disks={"mail": 128}, layers=(DOVECOT,)
                  ) as lab:
        lab.execute("alice", ["sh", "-eux"], timeout=120,
                    input=dovecot_site.VIRTUAL + UNLISTED + dovecot_site.OLD_MESSAGE)
        lab.execute("bob", ["sh", "-eux"], input=OTHER_IDS, timeout=60)
        let_in(lab)
        yield lab


def has(lab, subject):
    client = log_in(lab, USER, PASSWORD)
    client.select("INBOX")
    return client.search(None, "SUBJECT", f'"{subject}"')[1] != [b""]


def test_setup_creates_a_working_pair(lab):
    result = set_up_unattended(lab)
    assert result.returncode == 0 and "Dovecot is running in the cluster, on alice" in result.stdout
    assert has(lab, "from before")
    lab.execute("alice", ["mountpoint", "/mnt/attachments"], timeout=60)
    message_arrives(lab, "first", USER, USER, PASSWORD)
    check_result = lab.execute("alice", ["mailha", "check"], timeout=60, check=False)
    assert check_result.returncode == 0, check_result.stdout


def test_drill_loses_no_message(lab):
    output = drill(lab, USER, PASSWORD)
    assert " s  alice fenced\n" in output and " s  first IMAP message accepted again\n" in output
    assert has(lab, "from before")
