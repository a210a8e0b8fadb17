# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent of docs/validation-library.md under Pacemaker, with the real slapd and its unit."""

import re

import pytest

from mailserver.recipe import DATABASES
from twonode.package import CHECKOUT
from waiting import wait_for
from whole_sites import sh, succeeds

pytestmark = pytest.mark.release

PAGE = (CHECKOUT / "docs/validation-library.md").read_text()
EXAMPLE, INSTALL, _ = re.findall(r"^```\w+\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)

CONFIGURE = """crm configure property stonith-enabled=false
crm configure primitive ldap ocf:local:openldap params require_stonith=false require_mount=false \
    manual_node=alice op start timeout=180 op stop timeout=180 op monitor interval=3 timeout=60
crm_resource --wait"""

ASK = "ldapwhoami -x -H ldap://127.0.0.1"


def test_cluster_starts_recovers_and_stops_the_daemon(make_lab):
    lab = make_lab(layers=(DATABASES,))
    for node in lab.plan.nodes:
        lab.copy_in(node, "/root/openldap", EXAMPLE.encode())
        sh(lab, node, f"systemctl stop slapd; cd /root\n{INSTALL}")
    sh(lab, "alice", CONFIGURE)
    assert sh(lab, "alice", ASK) == "anonymous"
    assert "value=0" in sh(lab, "alice", "crm_failcount --query --resource ldap")
    sh(lab, "alice", "kill -KILL $(pidof slapd)")
    wait_for("the recovery", lambda: succeeds(lab, "alice", ASK))
    sh(lab, "alice", "crm resource stop ldap; crm_resource --wait; systemctl start slapd")
    assert not succeeds(lab, "alice", "pidof slapd")
    sh(lab, "alice", f"mailha guards off ldap; systemctl start slapd; {ASK}")
