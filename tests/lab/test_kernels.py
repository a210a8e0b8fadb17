# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup, drill and power cuts on two machines with separate kernels and disks, without a SAN.

The DRBD of Debian's kernel mirrors the disks. Messages arrive all the time.
"""

from __future__ import annotations

import re
import smtplib
import threading
import time

import pytest

from bare_machines import (ADDRESS, MAKE_MAILBOX, answer, answer_until_restart, drill, let_in,
                           log_in, machines)
from mailserver.recipe import MAIL
from mirrored import LONG_TIMEOUT, MIN_MESSAGES, active, disable_throttling, wait_for_both_copies
from twonode.kernels import Kernels
from waiting import wait_for

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(7200)]

USER, PASSWORD = "anna", "s3cret"

DRBD = (["disk for the mail", "drbd"], ["disk or partition of alice", "/dev/ubdb"],
        ["disk or partition of bob", "data"])
"""The answers for DRBD. bob uses free space in a volume group."""

ACCOUNT = f"""
echo {PASSWORD} | saslpasswd2 -p -c {USER}
echo {PASSWORD} | saslpasswd2 -p -c cyrus
chown cyrus:mail /etc/sasldb2
export SYSTEMCTL_SKIP_SYSV=1
systemctl enable --now cyrus-imapd
python3 - <<END
{MAKE_MAILBOX.format(user=USER, password=PASSWORD)}
END
"""


def body(number):
    """Return the body of a message."""
    return f"message {number}\r\n" * (1 + number % 50 * 10)


class Sender(threading.Thread):
    """Delivers messages one after the other. accepted: when each one was acknowledged."""

    def __init__(self, lab):
        super().__init__(daemon=True)
        self.accepted, self.stop = {}, threading.Event()
        self._lab = lab

    def run(self):
        """Deliver a few messages per second until `stop` is set."""
        lab, client, number = self._lab, None, 0

        class Client(smtplib.LMTP):
            def _get_socket(self, host, port, timeout):
                return lab.connect(host, port, 20)

        while not self.stop.wait(0.2):
            number += 1
            try:
                client = client or Client(ADDRESS, 24)
                client.sendmail("a@example.org", [USER], "\r\n" + body(number))
                self.accepted[number] = time.monotonic()
            except (OSError, smtplib.SMTPException):
                client = None

    def wait(self, what):
        """Wait until some more messages are acknowledged."""
        before = len(self.accepted)
        wait_for(what, lambda: len(self.accepted) >= before + MIN_MESSAGES, timeout=LONG_TIMEOUT)

    def pause(self, since):
        """Return the longest time without an accepted message since a given time."""
        moments = [since, *(when for when in [*self.accepted.values()] if when > since)]
        return max(later - earlier for earlier, later in zip(moments, moments[1:]))

    def lost(self):
        """Return the acknowledged messages that are missing from the mailbox, or are altered."""
        accepted = set(self.accepted)
        client = log_in(self._lab, USER, PASSWORD)
        assert client.select("INBOX", readonly=True)[0] == "OK"
        parts = client.fetch("1:*", "(BODY[TEXT])")[1]
        stored = {part[1].decode() for part in parts if isinstance(part, tuple)}
        return {number for number in accepted if body(number) not in stored}


@pytest.fixture(scope="module")
def lab(mail_layer):
    """Two machines, and a mailbox on alice."""
    services = re.sub(r"^\s*(nntp|http|pop3)\s.*\n", "",
                      (mail_layer / "etc/cyrus.conf").read_text(), flags=re.M)
    # Accept LMTP from outside, too.
    services = re.sub(r"^(\s*)lmtpunix", r'\1lmtp cmd="lmtpd -a" listen="24" prefork=0\n\g<0>',
                      services, flags=re.M)
    imapd = (mail_layer / "etc/imapd.conf").read_text() + "admins: cyrus\n"

    def provision(node, disk):
        (disk / "etc/cyrus.conf").write_text(services)
        (disk / "etc/imapd.conf").write_text(imapd)

    with machines("k", provision, disks={"mail": 256}, layers=(MAIL,), kind=Kernels) as lab:
        lab.execute("alice", ["sh", "-eux"], input=ACCOUNT, timeout=120)
        # Fill the disk with zeros, like a new disk.
        lab.execute("alice", ["sh", "-c", "cat /dev/zero >/dev/ubdb"], timeout=60, check=False)
        lab.execute("bob", ["vgcreate", "--yes", "data", "/dev/ubdb"], timeout=60)
        let_in(lab)
        yield lab


@pytest.fixture(scope="module")
def sender(lab):
    """Sends messages until the last test has ended."""
    thread = Sender(lab)
    thread.start()
    yield thread
    thread.stop.set()


def serves(lab, address=ADDRESS):
    """Return True if the user can log in."""
    try:
        return log_in(lab, USER, PASSWORD, address).select("INBOX")[0] == "OK"
    except OSError:
        return False


def test_setup_creates_a_working_pair_without_san(lab):
    answer_until_restart(lab, *DRBD)
    result = answer(lab, *DRBD)
    assert result.returncode == 0 and "Cyrus is running in the cluster, on alice" in result.stdout
    assert serves(lab)
    disable_throttling(lab)


def test_drill_loses_no_message(lab):
    drill(lab, USER, PASSWORD)


def test_resync_shows_its_expected_end(lab):
    node = wait_for_both_copies(lab)
    other, = {*lab.plan.nodes} - {node}
    # In DRBD 9, this option is set for each peer.
    lab.execute(other, ["sh", "-euc", "drbdadm disk-options --c-max-rate=1M mail || "
                        "drbdadm peer-device-options --c-max-rate=1M mail; "
                        "drbdadm invalidate mail"], timeout=60)
    pattern = r"no second copy until about \d\d:\d\d"
    wait_for("the attribute", lambda: re.search(pattern, lab.execute(
        node, ["crm_mon", "-1A"], timeout=60).stdout), timeout=LONG_TIMEOUT)
    check_result = lab.execute(node, ["mailha", "check"], timeout=60, check=False).stdout
    assert re.search(pattern, " ".join(check_result.split())), check_result
    lab.execute(other, ["drbdadm", "adjust", "mail"], timeout=60)


def test_power_cut_loses_no_message_and_uses_no_stale_copy(lab, sender):
    node = wait_for_both_copies(lab)
    sender.wait("messages before the cut")
    lab.cut(node, "interconnect")
    sender.wait("messages without the cable")
    begin = time.monotonic()
    lab.poweroff(node)
    sender.wait("messages after the power cut")
    lost = sender.lost()
    print(f"{node}: {sender.pause(begin):.0f} s without mail, "
          f"{len(sender.accepted)} messages acknowledged, {len(lost)} lost")
    # The other copy is stale, so the mail waits for this node.
    assert not lost and active(lab) == node
