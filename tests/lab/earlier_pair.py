# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair that the setup of an earlier release has made."""

from __future__ import annotations

import contextlib

import dovecot_site
from bare_machines import let_in, machines, set_up_unattended
from mailserver.sites import FOR_TOWN, INSTALL
from twonode import package
from waiting import wait_for
from whole_sites import check, sh, succeeds

RELEASED = "7455e9c"

# That release needs the packages on both machines. It asks no question about a service that runs on
# both machines, even if the service has data.
PACKAGES = f"{INSTALL} cron postfix dovecot-imapd dovecot-lmtpd redis-server"


@contextlib.contextmanager
def earlier_pair(suffix):
    """Create a pair with the earlier release, and update it through 1.5 to the current one."""
    with machines(suffix, lambda node, disk: None, disks={"mail": 256}, layers=(FOR_TOWN,)) as lab:
        old = package.ensure(lab.plan.suite, commit=RELEASED)
        for node in lab.plan.nodes:
            sh(lab, node, PACKAGES)
            lab.install(node, old)
        sh(lab, "alice", dovecot_site.VIRTUAL + dovecot_site.OLD_MESSAGE)
        let_in(lab)
        assert set_up_unattended(lab, "mail: alice").returncode == 0
        for node in lab.plan.nodes:
            lab.install(node, package.ensure(lab.plan.suite, commit=package.RELEASE_1_5))
        lab.reinstall()
        # dpkg pauses the replication, and Pacemaker keeps that result until the next monitor.
        wait_for("the replication", lambda: succeeds(lab, "alice", "mailha sync push"))
        wait_for("the next monitor", lambda: "degraded" not in check(lab, "alice").stdout)
        yield lab
