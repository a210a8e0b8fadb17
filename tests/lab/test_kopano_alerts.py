# SPDX-License-Identifier: GPL-2.0-or-later
"""The alerts of a Kopano pair that `mailha setup` has made."""

from __future__ import annotations

import pytest

import kopano_faults
import kopano_site
from alert_relay import AlertRelay
from bare_machines import set_up_unattended
from kopano.provision import USERS
from waiting import wait_for

pytestmark = pytest.mark.weekly


@pytest.fixture(scope="module")
def lab(image):
    with kopano_site.single_server() as lab:
        assert set_up_unattended(lab).returncode == 0
        yield lab


@pytest.mark.parametrize("has_mailbox", [False, True])
def test_lost_database_sends_one_alert(lab, has_mailbox):
    user = USERS[0]
    mailbox = f"test-mailbox: {user.email}\ntest-user: {user.login}\n" \
        f"test-password: {user.password}\n"

    def status(*options):
        return lab.execute("alice", ["mailha", "status", *options], timeout=240, check=False)

    def alerts():
        """Do not wait for the timer: Pacemaker restarts Kopano after a minute."""
        lab.execute("bob", ["mailha", "watch"], timeout=240, check=False)
        return relay.messages

    # Together with the failures of earlier tests, this one would cause a failover.
    lab.execute("bob", ["sh", "-euc", "crm_resource --cleanup; crm_resource --wait"], timeout=240)
    with AlertRelay(lab) as relay:
        for node in lab.plan.nodes:
            lab.copy_in(node, "/etc/mailha/watch.conf", (
                f"alert-to: admin@elsewhere.example\nalert-relay: {relay.address}\n"
                + mailbox * has_mailbox).encode(), 0o600)
        wait_for("a healthy pair", lambda: status("--probe").returncode == 0)
        lab.execute("bob", ["sh", "-euc", kopano_faults.CUT_OFF], timeout=60)
        wait_for("the alert", alerts, timeout=400)
        assert status().returncode in ((4,) if has_mailbox else (1, 4))
        lab.execute("bob", ["sh", "-euc", kopano_faults.LET_IN], timeout=60)
        # The timer would wait an hour before it repeats a refused login.
        wait_for("the repair", lambda: status("--probe").returncode == 0, timeout=600)
        wait_for("the all-clear", lambda: "all clear" in relay.subjects()[-1], timeout=600)
        assert len(relay.messages) == 2, relay.subjects()
