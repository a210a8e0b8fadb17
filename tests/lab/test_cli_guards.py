# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha guards` on a node with real systemd, including a real boot."""

from __future__ import annotations

import subprocess
from typing import Callable, Generator

import pytest
import runbooks
from waiting import wait_for

from twonode.enter import CommandFailed
from twonode.lab import Lab, LabError

pytestmark = [pytest.mark.each_debian, pytest.mark.weekly]

SERVER, GATEWAY, CONTROL = "kopano-server.service", "kopano-gateway.service", "control.service"
UNIT = "[Service]\nExecStart={}\nRestart=on-failure\n[Install]\nWantedBy=multi-user.target\n"
PROGRAM = """#!/bin/sh
[ "$1" = -V ] && { echo "kopano-server 11.0.0"; exit; }
exec sleep infinity
"""
CLUSTER = """\
primitive mail ocf:mailha:kopano params services="server gateway" meta target-role=Stopped
primitive one ocf:pacemaker:Dummy
group g-mail one mail meta target-role=Stopped
primitive cloned ocf:mailha:kopano params services=server meta target-role=Stopped
clone cl-mail cloned meta target-role=Stopped
"""

Completed = subprocess.CompletedProcess


class Node:
    """alice, with a mail server and an unguarded control unit, both enabled at boot."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab

    def run(self, *argv: str, check: bool = True) -> Completed[str]:
        """Run a command."""
        return self.lab.execute("alice", argv, timeout=120, check=check)

    def mailha(self, *argv: str) -> Completed[str]:
        """Run mailha, and assert that it reports no internal error."""
        result = self.run("mailha", *argv, check=False)
        assert "Traceback" not in result.stderr \
            and "internal error" not in result.stderr, result.stderr
        return result

    def active(self, unit: str) -> bool:
        """Return True if a unit runs."""
        return self.run("systemctl", "is-active", unit, check=False).stdout.strip() == "active"

    def starts(self, unit: str) -> bool:
        """Return True if `systemctl start` starts a unit. It exits with 0 in either case."""
        self.run("systemctl", "start", unit)
        return self.active(unit)

    def reboot(self) -> None:
        """Reboot the node, and wait until the boot is complete."""
        self.lab.shutdown("alice")
        self.lab.poweron("alice")
        wait_for("the end of the boot", self._has_booted)

    def _has_booted(self) -> bool:
        try:
            state = self.run("systemctl", "is-system-running", check=False).stdout.strip()
        except (LabError, CommandFailed):
            return False
        return state in ("running", "degraded")


@pytest.fixture(scope="module")
def lab(make_lab: Callable[..., Lab]) -> Lab:
    """Return a lab with the resources of these tests in its cluster, none of them started."""
    lab = make_lab(disks={}, post_seconds=1.0)
    lab.copy_in("alice", "/usr/sbin/kopano-server", PROGRAM.encode(), mode=0o755)
    for unit in (SERVER, CONTROL):
        lab.copy_in("alice", f"/etc/systemd/system/{unit}",
                    UNIT.format("/usr/sbin/kopano-server").encode())
    lab.execute("alice", ["sh", "-c", f"systemctl daemon-reload; systemctl enable {SERVER} "
                          f"{CONTROL}"], timeout=60)
    lab.execute("alice", ["crm", "-F", "configure", "load", "update", "-"], timeout=60,
                input=CLUSTER)
    return lab


@pytest.fixture
def node(lab: Lab) -> Generator[Node, None, None]:
    """Return alice without any guard; remove all guards afterwards."""
    alice = Node(lab)
    yield alice
    alice.run("mailha", "guards", "off", "--all", "--force")
    alice.run("sh", "-c", f"systemctl stop {SERVER} {GATEWAY}; rm -rf /run/mailha/active "
              f"/etc/systemd/system/{GATEWAY} /etc/systemd/system/{SERVER}.d/*; "
              "systemctl daemon-reload", check=False)


def test_guard_blocks_manual_start_and_start_at_boot(node: Node) -> None:
    assert node.starts(SERVER)
    node.run("systemctl", "stop", SERVER)
    result = node.mailha("guards", "on", "mail")
    assert (result.returncode, result.stderr) == (0, "")
    assert not node.starts(SERVER)
    node.reboot()
    assert node.active(CONTROL) and not node.active(SERVER)
    show = node.mailha("guards", "show").stdout.splitlines()
    assert [line.split() for line in show if line.startswith(SERVER)] == [
        [SERVER, "mail", "in", "effect", "enabled", "no"]]
    result = node.mailha("guards", "off", "mail")
    assert (result.returncode, result.stderr) == (0,
                                                  "") and "it is enabled at boot" in result.stdout
    assert node.starts(SERVER)
    assert "Restart=on-failure" in node.run("systemctl", "show", SERVER).stdout


def test_ordinary_user_can_show_but_not_remove_guards(node: Node) -> None:
    node.mailha("guards", "on", "mail")
    result = node.run("runuser", "-u", "nobody", "--", "mailha", "guards", "show")
    assert [line.split()[1:4] for line in result.stdout.splitlines()
            if line.startswith(SERVER)] == [["mail", "in", "effect"]]
    result = node.run("runuser", "-u", "nobody", "--", "mailha", "guards", "off", "mail",
                      check=False)
    assert result.returncode == 1 and "needs root" in result.stderr


WHOLE = """\
property stonith-enabled=false
primitive kopano_guard ocf:mailha:fencing-guard meta target-role=Stopped
primitive kopano_services ocf:mailha:kopano meta target-role=Stopped
primitive mysql_guard ocf:mailha:fencing-guard meta target-role=Stopped
primitive mysqld ocf:pacemaker:Dummy meta target-role=Stopped
group kopano kopano_guard kopano_services
group mysql mysql_guard mysqld
"""


def test_runbook_guards_node_before_it_joins(node: Node) -> None:
    shown = runbooks.run(node.lab, "alice", "replace.guards", kopano_services="mail")
    assert [line.split() for line in shown.splitlines() if line.startswith(SERVER)][-1] == [
        SERVER, "mail", "in", "effect", "enabled", "no"]


@pytest.mark.parametrize("block", ["uninstall.delete.crm", "uninstall.delete.pcs"])
def test_runbook_removes_resources_from_cluster(node: Node, block: str) -> None:
    node.lab.execute("alice", ["crm", "-F", "configure", "load", "update", "-"], timeout=60,
                     input=WHOLE)
    runbooks.run(node.lab, "alice", block)
    left = node.run("cibadmin", "--query", "--scope", "resources").stdout
    assert 'id="kopano_' not in left and 'id="mysql' not in left


def test_commands_work_without_running_cluster(node: Node) -> None:
    """This test is last, because a node needs some time to rejoin the cluster."""
    runbooks.run(node.lab, "alice", "uninstall.cluster")
    result = node.mailha("guards", "on", "mail")
    assert result.returncode == 1 and "--services" in result.stderr
    result = node.mailha("guards", "on", "mail", "--services", "server")
    assert result.returncode == 0 and "warning: cannot read the local CIB" in result.stderr
    assert not node.starts(SERVER)
    result = node.mailha("accept-version", "mail")
    assert result.returncode == 0 and "warning" in result.stderr
    node.mailha("accept-version", "--withdraw", "mail")
    assert node.mailha("guards", "off", "--all").returncode == 0
    assert node.starts(SERVER)
