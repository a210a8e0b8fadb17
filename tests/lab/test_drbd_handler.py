# SPDX-License-Identifier: GPL-2.0-or-later
"""The handler that DRBD calls, in a cluster of each release of Pacemaker.

DRBD itself runs in test_kernels.
"""

from __future__ import annotations

import threading

import pytest

import drbd_records
from ledger import book
from waiting import wait_for

pytestmark = pytest.mark.each_debian

CONFIGURATION = """
primitive drbd_mail ocf:linbit:drbd params drbd_resource=mail \\
    op monitor interval=29s role={0} op monitor interval=31s role={1}
clone drbd_mail_clone drbd_mail meta promotable=true notify=true target-role=Stopped
"""

STATUS = "#!/bin/sh\ncat /run/drbd-status\n"


@pytest.fixture(scope="module")
def lab(make_lab):
    """Return two nodes with a DRBD resource and without a fence device."""
    def provision(node, disk):
        (disk / "usr/sbin").mkdir(parents=True, exist_ok=True)
        (disk / "usr/sbin/drbdsetup").write_text(STATUS)
        (disk / "usr/sbin/drbdsetup").chmod(0o755)

    lab = make_lab(disks={}, provision=[provision])
    old = " 2.0." in lab.execute("alice", ["crm_mon", "--version"], timeout=30).stdout
    roles = ("Master", "Slave") if old else ("Promoted", "Unpromoted")
    lab.execute("alice", ["crm", "-F", "configure", "load", "update", "-"], timeout=90,
                input=CONFIGURATION.format(*roles))
    return lab


def handler(lab, verb):
    """Call the handler on alice as DRBD 8.4 does, and return its exit code."""
    state = "in sync" if verb == "unfence" else "standby dead, writes suspended"
    lab.copy_in("alice", "/run/drbd-status", drbd_records.output(state).encode())
    return lab.execute("alice", ["mailha-drbd", verb],
                       timeout=240, check=False,
                       environment={"DRBD_RESOURCE": "mail", "DRBD_PEER": "bob"}).returncode


def constraints(lab, node):
    return lab.execute(node, ["cibadmin", "--query", "--scope", "constraints"],
                       timeout=30).stdout


def test_fence_constraint_reaches_the_peer_at_once(lab):
    assert handler(lab, "fence") == 4
    assert 'value="alice"' in constraints(lab, "bob")
    assert handler(lab, "unfence") == 0
    assert "drbd-newest" not in constraints(lab, "bob")
    book.add(["command mailha-drbd"])


def test_a_promotion_does_not_wait_for_a_pacemaker_that_was_stopped(lab):
    lab.execute("bob", ["systemctl", "stop", "pacemaker"], timeout=120)
    assert handler(lab, "fence") == 4
    lab.execute("bob", ["systemctl", "start", "pacemaker"], timeout=120)
    lab.wait_online()
    assert 'value="alice"' in constraints(lab, "bob")
    assert handler(lab, "unfence") == 0


def test_writes_wait_until_lost_node_is_confirmed_off(lab):
    answers = []
    lab.poweroff("bob")
    waiting = threading.Thread(target=lambda: answers.append(handler(lab, "fence")))
    waiting.start()
    wait_for("Pacemaker to miss bob", lambda: "bob" not in lab.online("alice"))
    assert "drbd-newest" not in constraints(lab, "alice") and not answers
    lab.execute("alice", ["stonith_admin", "--confirm", "bob"], timeout=60)
    waiting.join()
    assert answers == [7] and 'value="alice"' in constraints(lab, "alice")
