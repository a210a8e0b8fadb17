# SPDX-License-Identifier: GPL-2.0-or-later
"""Two machines with a kernel and a disk each, without a SAN: setup, drill, power cuts.

The disks are mirrored by the DRBD of Debian's kernel. Letters arrive all the while.
"""

from __future__ import annotations

import re
import smtplib
import threading
import time

import pytest

from bare_machines import (ADDRESS, MAKE_MAILBOX, answer, answer_until_restart, drill, let_in,
                           log_in, machines)
from kernels import Kernels
from mailserver.recipe import MAIL
from mirrored import PATIENCE, SOME, active, hurry, wait_for_both_copies
from waiting import wait_for

pytestmark = [pytest.mark.kernels, pytest.mark.timeout(7200)]

USER, PASSWORD = "anna", "s3cret"

DRBD = (["disk for the mail", "drbd"], ["disk or partition of alice", "/dev/ubdb"],
        ["disk or partition of bob", "data"])
"""Bob has free space in a volume group."""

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


def letter(number):
    """Return the text of a letter."""
    return f"letter {number}\r\n" * (1 + number % 50 * 10)


class Letters(threading.Thread):
    """Letters that are delivered one after the other. taken: when each was acknowledged."""

    def __init__(self, lab):
        super().__init__(daemon=True)
        self.taken, self.ends = {}, threading.Event()
        self._lab = lab

    def run(self):
        """Deliver a few in a second until it is to end."""
        lab, client, number = self._lab, None, 0

        class Client(smtplib.LMTP):
            def _get_socket(self, host, port, timeout):
                return lab.connect(host, port, 20)

        while not self.ends.wait(0.2):
            number += 1
            try:
                client = client or Client(ADDRESS, 24)
                client.sendmail("a@example.org", [USER], "\r\n" + letter(number))
                self.taken[number] = time.monotonic()
            except (OSError, smtplib.SMTPException):
                client = None

    def wait(self, what):
        """Wait until some more letters were acknowledged."""
        before = len(self.taken)
        wait_for(what, lambda: len(self.taken) >= before + SOME, timeout=PATIENCE)

    def pause(self, since):
        """Return the longest time without a letter since a moment."""
        moments = [since, *(each for each in [*self.taken.values()] if each > since)]
        return max(later - earlier for earlier, later in zip(moments, moments[1:]))

    def lost(self):
        """Return the letters that were acknowledged and are not in the mailbox as they were."""
        taken = set(self.taken)
        client = log_in(self._lab, USER, PASSWORD)
        assert client.select("INBOX", readonly=True)[0] == "OK"
        said = client.fetch("1:*", "(BODY[TEXT])")[1]
        there = {each[1].decode() for each in said if isinstance(each, tuple)}
        return {number for number in taken if letter(number) not in there}


@pytest.fixture(scope="module")
def lab(mail_layer):
    """Two machines, and a mailbox on alice."""
    services = re.sub(r"^\s*(nntp|http|pop3)\s.*\n", "",
                      (mail_layer / "etc/cyrus.conf").read_text(), flags=re.M)
    # Letters come from outside, too.
    services = re.sub(r"^(\s*)lmtpunix", r'\1lmtp cmd="lmtpd -a" listen="24" prefork=0\n\g<0>',
                      services, flags=re.M)
    imapd = (mail_layer / "etc/imapd.conf").read_text() + "admins: cyrus\n"

    def provision(node, disk):
        (disk / "etc/cyrus.conf").write_text(services)
        (disk / "etc/imapd.conf").write_text(imapd)

    with machines("k", provision, disks={"mail": 256}, layers=(MAIL,), kind=Kernels) as made:
        made.execute("alice", ["sh", "-eux"], input=ACCOUNT, timeout=120)
        # Zeros all over, as a new disk has them.
        made.execute("alice", ["sh", "-c", "cat /dev/zero >/dev/ubdb"], timeout=60, check=False)
        made.execute("bob", ["vgcreate", "--yes", "data", "/dev/ubdb"], timeout=60)
        let_in(made)
        yield made


@pytest.fixture(scope="module")
def letters(lab):
    """Letters that arrive until the last test has ended."""
    sender = Letters(lab)
    sender.start()
    yield sender
    sender.ends.set()


def serves(lab, address=ADDRESS):
    """Tell whether the user can log in."""
    try:
        return log_in(lab, USER, PASSWORD, address).select("INBOX")[0] == "OK"
    except OSError:
        return False


def test_two_bare_machines_without_a_san_keep_mail_available(lab):
    answer_until_restart(lab, *DRBD)
    done = answer(lab, *DRBD)
    assert done.returncode == 0 and "Cyrus runs in the cluster, on alice" in done.stdout
    assert serves(lab)
    hurry(lab)


def test_the_drill_shows_that_nothing_is_lost(lab):
    drill(lab, USER, PASSWORD)


def test_it_is_shown_until_when_there_is_no_second_copy(lab):
    node = wait_for_both_copies(lab)
    other, = {*lab.plan.nodes} - {node}
    # With 9 the option is one for each other node.
    lab.execute(other, ["sh", "-euc", "drbdadm disk-options --c-max-rate=1M mail || "
                        "drbdadm peer-device-options --c-max-rate=1M mail; "
                        "drbdadm invalidate mail"], timeout=60)
    shown = r"no second copy until about \d\d:\d\d"
    wait_for("the attribute", lambda: re.search(shown, lab.execute(
        node, ["crm_mon", "-1A"], timeout=60).stdout), timeout=PATIENCE)
    checked = lab.execute(node, ["mailha", "check"], timeout=60, check=False).stdout
    assert re.search(shown, " ".join(checked.split())), checked
    lab.execute(other, ["drbdadm", "adjust", "mail"], timeout=60)


@pytest.mark.parametrize("cable", [True, False, False, False, True, False, False, False, False,
                                   False])
def test_a_power_cut_loses_no_letter_and_no_old_copy_is_used(lab, letters, cable):
    node = wait_for_both_copies(lab)
    letters.wait("letters before the cut")
    if cable:
        lab.cut(node, "interconnect")
        letters.wait("letters without the cable")
    begin = time.monotonic()
    lab.poweroff(node)
    letters.wait("letters after the power cut")
    lost = letters.lost()
    print(f"{node}{', the cable first' if cable else ''}: {letters.pause(begin):.0f} s without "
          f"mail, {len(letters.taken)} letters acknowledged, {len(lost)} lost")
    # The other copy is old without the cable.
    assert not lost and (active(lab) == node) == cable
    lab.heal(node, "interconnect")
