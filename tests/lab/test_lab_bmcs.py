# SPDX-License-Identifier: GPL-2.0-or-later
"""The lab's BMCs: IPMI and SSH control the same power, and the chassis log records both."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from pathlib import Path
from typing import Callable, List

import pytest
from chassis import orders
from waiting import wait_for

from twonode import idracaccess, launcher
from twonode.lab import Lab, LabError

pytestmark = pytest.mark.tools

IPMI_LIMIT = 20.0
"""Seconds that ipmitool may need to give up on a BMC that does not respond."""


@pytest.fixture(scope="module")
def lab(make_lab: Callable[..., Lab]) -> Lab:
    """Return the lab that these tests share; each leaves both nodes with power."""
    return make_lab(post_seconds=1.0)


def ssh(*options: str) -> List[str]:
    """Return an ssh command, without the address, that never prompts."""
    return ["ssh", "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null",
            "-o", "NumberOfPasswordPrompts=1", "-o", "ConnectTimeout=20", *options]


def test_idrac_controls_the_same_power_as_ipmi(lab: Lab) -> None:
    begin = time.time()
    assert "Server power status: ON" in lab.racadm("bob", "serveraction", "powerstatus").stdout
    lab.racadm("bob", "serveraction", "powerdown")
    wait_for("power off", lambda: "is off" in lab.ipmitool("bob", "power", "status").stdout)
    assert "Server power status: OFF" in lab.racadm("bob", "serveraction", "powerstatus").stdout
    lab.ipmitool("bob", "power", "on")
    assert "Server power status: ON" in lab.racadm("bob", "serveraction", "powerstatus").stdout
    lab.wait_online()
    assert orders(lab, "bob", begin) == [
        ("idrac", "power off"), ("power", "off"), ("ipmi", "power on"), ("power", "on")]
    readings = [entry for entry in lab.chassis_log("bob", begin) if entry.what.startswith("read")]
    assert (readings[0].who, readings[0].what) == ("idrac", "read on")
    assert ("idrac", "read off") in [entry[2:] for entry in readings]
    assert orders(lab, "alice", begin) == []


def test_chassis_log_distinguishes_button_node_and_bmc(lab: Lab) -> None:
    begin = time.time()
    lab.poweroff("alice")
    lab.poweron("alice")
    lab.wait_online()
    lab.execute("alice", ["systemctl", "reboot"], timeout=60, check=False)
    wait_for("the reboot", lambda: ("node", "reboots") in orders(lab, "alice", begin))
    wait_for("its end", lambda: orders(lab, "alice", begin)[-1] == ("power", "on"))
    lab.wait_online()
    assert orders(lab, "alice", begin) == [
        ("button", "power off"), ("power", "off"), ("button", "power on"), ("power", "on"),
        ("node", "reboots"), ("power", "off"), ("power", "on")]


def test_the_chassis_log_is_shown_on_the_command_line(lab: Lab) -> None:
    program = Path(__file__).resolve().parents[2] / "lab/lab"
    lab.ipmitool("bob", "power", "status")
    for node, wanted in (([], {"alice", "bob"}), (["bob"], {"bob"})):
        shown = subprocess.run([program, "--name", lab.name, "chassis-log", *node], timeout=60,
                               check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout
        lines = [line.split() for line in shown.splitlines()]
        assert {line[1] for line in lines} == wanted
        assert lines[-1][1:] == ["bob", "ipmi", "read", "on"]


def test_node_has_login_and_host_key_for_the_peer_bmc(lab: Lab) -> None:
    """As an administrator would have set it up: see examples/fencing."""
    result = lab.execute("alice", idracaccess.client_command(
        lab.bmc("bob").address, ["racadm", "serveraction", "powerstatus"]), timeout=60)
    assert "Server power status: ON" in result.stdout
    modes = lab.execute("alice", ["stat", "-c", "%a %U", idracaccess.KEY], timeout=20).stdout
    assert modes == "600 root\n"


def test_bmcs_have_different_host_keys(lab: Lab) -> None:
    """Otherwise one BMC could impersonate the other."""
    shown = lab.client("cat", idracaccess.KNOWN_HOSTS).stdout.splitlines()
    assert [line.split()[0] for line in shown] == [
        lab.bmc("alice").address, lab.bmc("bob").address]
    assert len({line.split()[2] for line in shown}) == 2


def test_idrac_refuses_wrong_key_or_password(lab: Lab) -> None:
    login = lab.bmc("bob")
    script = ("import pexpect, sys\n"
              "s = pexpect.spawn(sys.argv[1], sys.argv[3:], timeout=30, encoding='utf-8')\n"
              "s.expect('assword:')\ns.sendline(sys.argv[2])\n"
              "print(['in', 'refused'][s.expect(['racadm>>', 'denied'])])\n")
    for password, outcome in ((login.password, "in\n"), ("wrong", "refused\n")):
        result = lab.client("python3", "-c", script, "ssh", password,
                            *ssh("-o", "PubkeyAuthentication=no")[1:], "-l", login.user,
                            login.address)
        assert result.stdout == outcome
    lab.client("sh", "-c", "rm -f /tmp/k && ssh-keygen -q -t ed25519 -N '' -f /tmp/k")
    refused = lab.client(*ssh("-o", "BatchMode=yes", "-i", "/tmp/k"), "-l", login.user,
                         login.address, "racadm", check=False)
    assert refused.returncode == 255 and "denied" in refused.stderr


def test_suspended_ipmi_keeps_ssh_and_can_be_resumed(lab: Lab) -> None:
    lab.suspend_ipmi("bob")
    try:
        status = lab.status()["nodes"]["bob"]
        assert status["ipmi_suspended"] and status["bmc_present"] and status["power"] == "on"
        with pytest.raises(subprocess.TimeoutExpired):
            lab.ipmitool("bob", "power", "status", timeout=2)
        assert "ON" in lab.racadm("bob", "serveraction", "powerstatus").stdout
        assert "is on" in lab.ipmitool("alice", "power", "status").stdout
    finally:
        lab.resume_ipmi("bob")
    wait_for("IPMI", lambda: "is on" in lab.ipmitool("bob", "power", "status", check=False,
                                                     timeout=IPMI_LIMIT).stdout)
    assert not lab.status()["nodes"]["bob"]["ipmi_suspended"]


def test_bmc_power_off_ends_and_prevents_ipmi_suspension(lab: Lab) -> None:
    lab.suspend_ipmi("bob")
    lab.bmc_off("bob")
    with pytest.raises(LabError, match="bob's BMC is off"):
        lab.suspend_ipmi("bob")
    lab.bmc_on("bob")
    wait_for("IPMI", lambda: "is on" in lab.ipmitool("bob", "power", "status", check=False,
                                                     timeout=IPMI_LIMIT).stdout)


def test_idrac_session_ends_when_the_bmc_loses_power(lab: Lab) -> None:
    """Otherwise the session would continue, still logged in, when the BMC has power again."""
    address = lab.bmc("bob").address
    session = lab.door("outside").popen(
        [*idracaccess.client_command(address, [])[:1], "-tt", "-o", "ServerAliveInterval=1",
         "-o", "ServerAliveCountMax=2", *idracaccess.client_command(address, [])[1:]],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert session.stdin is not None and session.stdout is not None
    with session:
        shown = b""
        while b"racadm>>" not in shown:
            piece = os.read(session.stdout.fileno(), 4096)
            assert piece, shown
            shown += piece
        lab.bmc_off("bob")
        refused = lab.racadm("bob", "serveraction", "powerstatus", check=False, timeout=300)
        assert refused.returncode == 255
        lab.bmc_on("bob")
        assert session.wait(60) == 255
        session.stdin.close()
    assert "ON" in wait_for("the iDRAC", lambda: lab.racadm(
        "bob", "serveraction", "powerstatus", check=False).stdout)


def test_killed_lab_leaves_no_bmc_running(make_lab: Callable[..., Lab]) -> None:
    new_lab = make_lab()
    supervisor = launcher.supervisor(new_lab.name)
    assert supervisor is not None
    servers = [process for process in processes(supervisor)
               if command(process).startswith(("ipmi_sim", "sshd:"))]
    assert len(servers) == 4
    os.kill(supervisor, signal.SIGKILL)
    wait_for("their end", lambda: not [pid for pid in servers
                                       if command(pid).startswith(("ipmi_sim", "sshd:"))])


def processes(ancestor: int) -> List[int]:
    """Return all descendants of a process."""
    parents = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            parents[int(stat.parent.name)] = int(stat.read_bytes().rpartition(b")")[2].split()[1])
        except OSError:
            continue
    found, ahead = [], [ancestor]
    while ahead:
        parent = ahead.pop()
        below = [pid for pid in parents if parents[pid] == parent]
        found += below
        ahead += below
    return found


def command(process: int) -> str:
    """Return the command line of a process, nothing if it is gone."""
    try:
        return Path(f"/proc/{process}/cmdline").read_bytes().replace(b"\0", b" ").decode()
    except OSError:
        return ""
