# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` where both machines have the packages, and Dovecot cannot list its users."""

from __future__ import annotations

import pytest

import dovecot_site
from bare_machines import (drill, let_in, letter_arrives, log_in, machines,
                           set_up_unattended)
from dovecot_site import PASSWORD
from mailserver.recipe import DOVECOT
from waiting import wait_for

pytestmark = pytest.mark.matrix     # test_site_town shows a whole site

USER = "anna@town.example"

# A package takes the next free ones.
OTHER_NUMBERS = """
user=$(id -u postfix); group=$(getent group postdrop | cut -d : -f 3)
usermod --uid 300 postfix
groupmod --gid 301 postdrop
find /var/spool/postfix /var/lib/postfix -user $user -exec chown postfix {} +
find /var/spool/postfix /usr/sbin -group $group -exec chgrp postdrop {} +
chmod 2555 /usr/sbin/postdrop /usr/sbin/postqueue
"""

# A file of users for each domain, homes that only a setting names, and attachments apart from them.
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
                  ) as made:
        made.execute("alice", ["sh", "-eux"], timeout=120,
                     input=dovecot_site.VIRTUAL + UNLISTED + dovecot_site.OLD_LETTER)
        made.execute("bob", ["sh", "-eux"], input=OTHER_NUMBERS, timeout=60)
        let_in(made)
        yield made


def has(lab, subject):
    client = log_in(lab, USER, PASSWORD)
    client.select("INBOX")
    return client.search(None, "SUBJECT", f'"{subject}"')[1] != [b""]


def test_two_bare_machines_keep_mail_available(lab):
    done = set_up_unattended(lab)
    assert done.returncode == 0 and "Dovecot runs in the cluster, on alice" in done.stdout
    assert has(lab, "from before")
    lab.execute("alice", ["mountpoint", "/mnt/attachments"], timeout=60)
    letter_arrives(lab, "first", USER, USER, PASSWORD)
    checked = lab.execute("alice", ["mailha", "check"], timeout=60, check=False)
    assert checked.returncode == 0, checked.stdout


def test_the_drill_shows_that_nothing_is_lost(lab):
    said = drill(lab, USER, PASSWORD)
    assert " s  alice fenced\n" in said and " s  first IMAP message accepted again\n" in said
    assert has(lab, "from before")


def test_mail_of_programs_on_the_standby_arrives(lab):
    """There sendmail returned, and nobody ever saw the message."""
    lab.execute("alice", ["sendmail", USER], input="Subject: a disk is failing\n\nx\n", timeout=60)
    wait_for("the message", lambda: has(lab, "a disk is failing"))
