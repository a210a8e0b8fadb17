# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent of docs/validation-library.md under Pacemaker, with the real slapd and its unit."""

import re

import pytest

from mailserver.recipe import DATABASES
from twonode.package import CHECKOUT
from waiting import wait_for
from whole_sites import sh, succeeds

pytestmark = pytest.mark.weekly

PAGE = (CHECKOUT / "docs/validation-library.md").read_text()
EXAMPLE, INSTALL, _ = re.findall(r"^```\w+\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)

CONFIGURE = """crm configure property stonith-enabled=false
crm configure primitive ldap ocf:local:openldap params require_stonith=false require_mount=false \
    manual_node=alice op start timeout=180 op stop timeout=180 op monitor interval=3 timeout=60
crm_resource --wait"""

ASK = "ldapwhoami -x -H ldap://127.0.0.1"


@pytest.mark.release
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


AGENT = """#!/usr/bin/python3 -IS
import sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.validation import run
run("own", description="A daemon.", package="own", unit="own.service", program="{}", port=7001,
    data_dir="/srv/own")
"""

PERL = """#!/usr/bin/perl
use IO::Socket::INET;
my $listener = IO::Socket::INET->new(LocalAddr => "127.0.0.1:$ARGV[0]", Listen => 9, Reuse => 1);
sleep;
"""

CALL = "OCF_RESOURCE_INSTANCE=own OCF_RESKEY_require_mount=false python3 /root/own"


def test_stop_ends_the_daemon_and_no_foreign_process(make_lab):
    lab = make_lab()

    def install(program, command):
        unit = f"[Service]\nExecStart={command} 7001\n"
        lab.copy_in("alice", "/etc/systemd/system/own.service", unit.encode())
        lab.copy_in("alice", "/root/own", AGENT.format(program).encode())
        sh(lab, "alice", "systemctl daemon-reload")

    lab.copy_in("alice", "/opt/script", PERL.encode())
    sh(lab, "alice", "mkdir /srv/own; chmod +x /opt/script; cp /usr/bin/perl /opt/binary")
    script, binary, run = "/opt/script", "/opt/binary /opt/script", "systemd-run -p Type=exec"
    sh(lab, "alice", f"{run} -u script {script} 7002; {run} -u binary {binary} 7003")
    for program in ("", "/usr/bin/perl", script, "/opt/binary"):
        install(program, binary if program == "/opt/binary" else script)
        sh(lab, "alice", f"{CALL} start && {CALL} monitor && {CALL} stop")
        states = sh(lab, "alice", "systemctl is-active own script binary").split()
        assert states == ["inactive", "active", "active"], program

    sh(lab, "alice", f"{run} -u copy -p WorkingDirectory=/srv/own {binary} 7004; {CALL} stop")
    assert len(sh(lab, "alice", "pgrep -x binary").split()) == 1, "a copy is using the data"

    install("", "/bin/ls")
    assert "see 'journalctl -u own.service'" in sh(lab, "alice", f"! {CALL} start 2>&1")
