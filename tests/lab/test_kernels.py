# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup and a drill with Cyrus, on two machines with their own kernels and disks, without a SAN.

The DRBD of Debian's kernel mirrors the disks.
"""

from __future__ import annotations

import re

import pytest

from bare_machines import (ADDRESS, MAKE_MAILBOX, answer, answer_until_restart, drill, let_in,
                           log_in, machines)
from mailserver.recipe import MAIL
from mirrored import LONG_TIMEOUT, disable_throttling, wait_for_both_copies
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


@pytest.fixture(scope="module")
def lab(mail_layer):
    """Two machines, and a mailbox on alice."""
    services = re.sub(r"^\s*(nntp|http|pop3)\s.*\n", "",
                      (mail_layer / "etc/cyrus.conf").read_text(), flags=re.M)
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
