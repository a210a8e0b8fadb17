# SPDX-License-Identifier: GPL-2.0-or-later
"""Mailboxes that a power cut has closed: IMAP and LMTP say "Mailbox has an invalid format"."""

from __future__ import annotations

import os
import random
import subprocess
import time

import pytest
from cyrus_disk import CyrusDisk

CLOSED = "Mailbox has an invalid format"
CUTS = int(os.environ.get("POWER_CUTS", "15"))


@pytest.fixture(scope="module")
def cyrus(image, mail_layer):
    """Return a machine with two users, of whom anna has read a letter."""
    with CyrusDisk(image, layers=[mail_layer]) as made:
        made.make()
        made.start()
        made.add("anna", "ben.b@example.com", "carl")
        for user in ("anna", "ben.b@example.com"):
            assert not made.deliver(user, 3)
        made.read("anna", "INBOX", "1", "+FLAGS", r"(\Seen Work)")
        yield made


def test_a_closed_mailbox_is_opened_with_its_flags(cyrus):
    before = cyrus.read("anna")
    cyrus.tear("user/anna")
    cyrus.tear("user/ben.b@example.com")
    assert cyrus.read("anna") == CLOSED and CLOSED in cyrus.deliver("anna", 1)
    said = cyrus.mailboxes()
    assert said.returncode == 1 and set(said.stdout.split()) == {"user/anna",
                                                                 "user/ben.b@example.com"}
    said = cyrus.mailboxes("--repair")
    assert said.returncode == 0, said
    assert "user/anna was damaged by a power cut, and is repaired" in said.stdout
    assert cyrus.read("anna") == before and len(cyrus.read("ben.b@example.com")[1]) == 3
    assert not cyrus.deliver("anna", 1)
    assert cyrus.mailboxes().returncode == 0


def test_no_letter_is_forgotten_while_the_disk_with_old_ones_is_away(cyrus):
    assert not cyrus.deliver("carl", 2, lines=1000)     # so large that they are archived at once
    before = cyrus.read("carl")
    cyrus.tear("user/carl")
    cyrus.sh("mount -t tmpfs none /mail/archive")
    said = cyrus.mailboxes("--repair")
    cyrus.sh("umount /mail/archive")
    assert said.returncode == 1 and "2 of its 2 messages have no file" in said.stdout
    assert cyrus.mailboxes("--repair").returncode == 0 and cyrus.read("carl") == before


# Delivers until it is killed, and prints the number of each letter that Cyrus has acknowledged.
SEND = """
import itertools, os, random, smtplib, sys, time
numbers = itertools.count()
while True:
    try:
        with smtplib.LMTP("127.0.0.1", 24, "x") as client:
            while True:
                number = f"{os.getpid()}-{next(numbers)}"
                client.sendmail("a@example.com", [random.choice(sys.argv[1:])],
                                f"Subject: {number}\\r\\n\\r\\n{os.urandom(450).hex()}\\r\\n")
                print(number, flush=True)
    except (OSError, smtplib.SMTPException):
        time.sleep(0.3)
"""

# Prints the subjects of all letters of some users, and ends with an error if a mailbox is closed.
SUBJECTS = """
import imaplib, sys
for user in sys.argv[1:]:
    client = imaplib.IMAP4("127.0.0.1")
    client.login(user, "x")
    said = client.select("INBOX", readonly=True)
    if said != ("OK", [b"0"]):
        assert said[0] == "OK", (user, said)
        for each in client.fetch("1:*", "(BODY.PEEK[HEADER.FIELDS (SUBJECT)])")[1]:
            print(each[1].split()[1].decode() if each != b")" else "", end=" ")
"""


@pytest.mark.matrix
def test_every_mailbox_opens_after_each_power_cut(image, mail_layer, tmp_path):
    """Six senders deliver to 20 users all the time. One cut of ten or so closes a mailbox."""
    users = [f"user{number}" for number in range(20)]
    mended = 0
    with CyrusDisk(image, layers=[mail_layer]) as cyrus:
        cyrus.make()
        cyrus.start()
        cyrus.add(*users)
        sent = [open(tmp_path / str(number), "w+") for number in range(6)]
        senders = [cyrus.door.popen(["python3", "-c", SEND, *users], stdout=each,
                                    stdin=subprocess.DEVNULL) for each in sent]
        for number in range(CUTS):
            time.sleep(3 + 2 * random.random())         # until the kernel writes some of it
            cyrus.cut()
            cyrus.start()
            said = cyrus.mailboxes("--repair")
            assert said.returncode == 0, said
            mended += said.stdout.count("was damaged by a power cut")
            cyrus.python(SUBJECTS, *users).check_returncode()
            print(f"cut {number + 1}: {mended} mailboxes mended so far", flush=True)
        for each in senders:
            each.kill()
            each.wait()
        acknowledged = {line for each in tmp_path.iterdir() for line in each.read_text().split()}
        there = set(cyrus.python(SUBJECTS, *users).stdout.split())
        assert acknowledged and not acknowledged - there
        print(f"none of {len(acknowledged)} acknowledged letters is missing")
