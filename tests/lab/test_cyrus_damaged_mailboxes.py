# SPDX-License-Identifier: GPL-2.0-or-later
"""Mailboxes damaged by a power cut: IMAP and LMTP reply "Mailbox has an invalid format"."""

from __future__ import annotations

import os
import random
import subprocess
import time

import pytest
from cyrus_disk import CyrusDisk

DAMAGED = "Mailbox has an invalid format"
CUTS = int(os.environ.get("POWER_CUTS", "15"))


@pytest.fixture(scope="module")
def cyrus(image, mail_layer):
    """Return a machine with mail for two users. anna has read one message."""
    with CyrusDisk(image, layers=[mail_layer]) as machine:
        machine.make()
        machine.start()
        machine.add("anna", "ben.b@example.com", "carl")
        for user in ("anna", "ben.b@example.com"):
            assert not machine.deliver(user, 3)
        machine.read("anna", "INBOX", "1", "+FLAGS", r"(\Seen Work)")
        yield machine


def test_damaged_mailbox_is_repaired_with_its_flags(cyrus):
    before = cyrus.read("anna")
    cyrus.tear("user/anna")
    cyrus.tear("user/ben.b@example.com")
    assert cyrus.read("anna") == DAMAGED and DAMAGED in cyrus.deliver("anna", 1)
    result = cyrus.mailboxes()
    assert result.returncode == 1 and set(result.stdout.split()) == {"user/anna",
                                                                     "user/ben.b@example.com"}
    result = cyrus.mailboxes("--repair")
    assert result.returncode == 0, result
    assert "user/anna was damaged by a power cut, and has been repaired" in result.stdout
    assert cyrus.read("anna") == before and len(cyrus.read("ben.b@example.com")[1]) == 3
    assert not cyrus.deliver("anna", 1)
    assert cyrus.mailboxes().returncode == 0


def test_repair_refuses_while_archive_disk_is_missing(cyrus):
    assert not cyrus.deliver("carl", 2, lines=1000)     # so large that they are archived at once
    before = cyrus.read("carl")
    cyrus.tear("user/carl")
    cyrus.sh("mount -t tmpfs none /mail/archive")
    result = cyrus.mailboxes("--repair")
    cyrus.sh("umount /mail/archive")
    assert result.returncode == 1 and "2 of its 2 messages have no file" in result.stdout
    assert cyrus.mailboxes("--repair").returncode == 0 and cyrus.read("carl") == before


# Delivers until it is killed, and prints the number of each message that Cyrus has acknowledged.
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

# Prints the subjects of all messages of some users, and fails if a mailbox is damaged.
SUBJECTS = """
import imaplib, sys
for user in sys.argv[1:]:
    client = imaplib.IMAP4("127.0.0.1")
    client.login(user, "x")
    reply = client.select("INBOX", readonly=True)
    if reply != ("OK", [b"0"]):
        assert reply[0] == "OK", (user, reply)
        for item in client.fetch("1:*", "(BODY.PEEK[HEADER.FIELDS (SUBJECT)])")[1]:
            print(item[1].split()[1].decode() if item != b")" else "", end=" ")
"""


@pytest.mark.weekly
def test_every_mailbox_opens_after_each_power_cut(image, mail_layer, tmp_path):
    """Six senders deliver to 20 users all the time. About one cut in ten damages a mailbox."""
    users = [f"user{number}" for number in range(20)]
    repaired = 0
    with CyrusDisk(image, layers=[mail_layer]) as cyrus:
        cyrus.make()
        cyrus.start()
        cyrus.add(*users)
        sent = [open(tmp_path / str(number), "w+") for number in range(6)]
        senders = [cyrus.door.popen(["python3", "-c", SEND, *users], stdout=file,
                                    stdin=subprocess.DEVNULL) for file in sent]
        for number in range(CUTS):
            time.sleep(3 + 2 * random.random())         # until the kernel writes some of it
            cyrus.cut()
            cyrus.start()
            result = cyrus.mailboxes("--repair")
            assert result.returncode == 0, result
            repaired += result.stdout.count("was damaged by a power cut")
            cyrus.python(SUBJECTS, *users).check_returncode()
            print(f"cut {number + 1}: {repaired} mailboxes repaired so far", flush=True)
        for sender in senders:
            sender.kill()
            sender.wait()
        acknowledged = {line for path in tmp_path.iterdir() for line in path.read_text().split()}
        stored = set(cyrus.python(SUBJECTS, *users).stdout.split())
        assert acknowledged and not acknowledged - stored
        print(f"none of {len(acknowledged)} acknowledged messages is missing")
