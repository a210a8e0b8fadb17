# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` and `mailha drill` from two machines with Debian's Postfix and Dovecot."""

from __future__ import annotations

import pytest

import dovecot_site
from bare_machines import (drill, let_in, letter_arrives, log_in, machines,
                           set_up_unattended)
from dovecot_site import PASSWORD
from mailserver.recipe import DOVECOT
from waiting import wait_for

pytestmark = pytest.mark.matrix     # test_setup_cyrus shows the setup, and the drill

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


@pytest.fixture(scope="module")
def lab(image):
    """Two machines with the packages, and users with mail on alice."""
    with machines("d", dovecot_site.package_defaults, disks={"mail": 128}, layers=(DOVECOT,)
                  ) as made:
        made.execute("alice", ["sh", "-eux"], input=dovecot_site.VIRTUAL + dovecot_site.OLD_LETTER,
                     timeout=120)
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
    letter_arrives(lab, "first", USER, USER, PASSWORD)
    checked = lab.execute("alice", ["mailha", "check"], timeout=60, check=False)
    assert checked.returncode == 0, checked.stdout


def test_the_drill_shows_that_nothing_is_lost(lab):
    said = drill(lab, USER, PASSWORD)
    assert " s  alice fenced\n" in said and " s  first message accepted again\n" in said
    assert has(lab, "from before")


def test_letters_of_programs_on_the_standby_node_arrive(lab):
    """There sendmail returned, and nobody ever saw the letter."""
    lab.execute("alice", ["sendmail", USER], input="Subject: a disk is failing\n\nx\n", timeout=60)
    wait_for("the letter", lambda: has(lab, "a disk is failing"))
