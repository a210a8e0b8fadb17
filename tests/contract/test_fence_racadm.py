# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_racadm against a real OpenSSH server that runs the lab's iDRAC simulator.

The power state is a file. The simulator (twonode/idrac.py) logs each login, command and logout.
"""

from __future__ import annotations

import json
import subprocess
import time
from pathlib import Path

import pytest

from ledger import book
from twonode import idrac as shell

TOP = "/idrac"
PORT = "2022"
PASSWORD = " a'b$\"c\\%d \u00f6 "
"""Contains every character that a shell, a terminal or strip() would damage."""

LIMIT = 60.0

PREPARE = f"""
mkdir -p {TOP} /run/sshd
cd {TOP}
useradd --create-home --shell /bin/sh fencer
chpasswd
for name in host-key key; do
    ssh-keygen -q -t ed25519 -N '' -C '' -f $name
done
cp key.pub authorized-keys
echo "[127.0.0.1]:{PORT} $(cat host-key.pub)" > known-hosts
chmod 777 .
"""

CHASSIS = f"""\
#!/bin/sh
case $1 in
    get) echo "power:$(cat {TOP}/power)" ;;
    set) echo "$3" > {TOP}/power ;;
esac
"""

SSHD = f"""\
ListenAddress 127.0.0.1:{PORT}
HostKey {TOP}/host-key
AuthorizedKeysFile {TOP}/authorized-keys
PasswordAuthentication yes
KbdInteractiveAuthentication no
UsePAM no
UseDNS no
StrictModes no
PidFile none
PrintMotd no
PrintLastLog no
Banner {TOP}/banner
ForceCommand exec /usr/bin/python3 -IS {TOP}/idrac.py --chassis {TOP}/chassis \
--manners {TOP}/manners
"""

OFF = ["login", "powerdown", "powerstatus", "powerstatus", "left"]
"""The iDRAC's log of an off action: one login, one command, two readings, a logout."""


class Idrac:
    """A simulated iDRAC. It works and the power is on, unless behave() configures otherwise."""

    def __init__(self, sandbox):
        self.sandbox = sandbox
        sandbox.run(["sh", "-ec", PREPARE], timeout=LIMIT, input=f"fencer:{PASSWORD}\n", check=True)
        # ssh prints the banner before its prompt. Input that comes too early is echoed, or is read
        # by the shell.
        self.write("banner", "fencer@127.0.0.1's password: ")
        self.write("idrac.py", Path(shell.__file__).read_text())
        self.write("chassis", CHASSIS).chmod(0o755)
        self.write("sshd", SSHD)
        self.server = sandbox.door.popen(["/usr/sbin/sshd", "-D", "-E", f"{TOP}/sshd.log", "-f",
                                          f"{TOP}/sshd"])
        until = time.monotonic() + LIMIT
        while "Server listening" not in self.read("sshd.log"):
            assert time.monotonic() < until and self.server.poll() is None
            time.sleep(0.05)

    def write(self, name, text):
        path = self.sandbox.path(f"{TOP}/{name}")
        path.write_text(text)
        path.chmod(0o666)
        return path

    def read(self, name):
        path = self.sandbox.path(f"{TOP}/{name}")
        return path.read_text() if path.exists() else ""

    def behave(self, on=True, **manners):
        self.write("manners", json.dumps({"log": f"{TOP}/log", **manners}))
        self.write("power", f"{int(on)}\n")
        self.write("log", "")

    @property
    def log(self):
        return [line.split()[-1] for line in self.read("log").splitlines()]

    def start(self, action, **options):
        """Start the agent as Pacemaker does."""
        agent = self.sandbox.door.popen(["/usr/sbin/fence_racadm"], stdin=subprocess.PIPE,
                                        stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        definition = {"action": action, "ip": "127.0.0.1", "ipport": PORT, "username": "fencer",
                      "password": PASSWORD, "known_hosts_file": f"{TOP}/known-hosts", **options}
        agent.stdin.write("".join(f"{name}={value}\n" for name, value in definition.items()
                                  if value is not None).encode())
        agent.stdin.close()
        agent.stdin = None
        return agent

    def fence(self, action, **options):
        """Return the exit code, stdout and stderr of the agent."""
        agent = self.start(action, **options)
        output, errors = agent.communicate(timeout=LIMIT)
        book.add_fencing("fence_racadm", action, agent.returncode)
        return agent.returncode, output.decode(), errors.decode()


@pytest.fixture(scope="module")
def server(sandbox):
    idrac = Idrac(sandbox)
    yield idrac
    idrac.server.kill()
    idrac.server.wait(LIMIT)


@pytest.fixture
def idrac(server):
    server.behave()
    return server


def test_every_action(idrac):
    assert idrac.fence("status") == (0, "Status: ON\n", "")
    assert idrac.log == ["login", "powerstatus", "left"]
    assert idrac.fence("reboot") == (0, "Success: Rebooted\n", "")
    idrac.behave()
    assert idrac.fence("off") == (0, "Success: Powered OFF\n", "")
    assert (idrac.log, idrac.read("power")) == (OFF, "0\n")
    assert idrac.fence("status", password=None, identity_file=f"{TOP}/key") == (
        2, "Status: OFF\n", "")
    assert idrac.fence("on") == (0, "Success: Powered ON\n", "")


@pytest.mark.parametrize("manners", [
    {"prompt": "/admin1-> ", "colours": True, "page": True, "repeats": True},
    {"prompt": "$ ", "echo": False, "motd": "Wait:\nracadm>>\n$$$\nServer power status: OFF\n"}],
    ids=["old", "noisy"])
def test_every_shell_is_understood(idrac, manners):
    idrac.behave(**manners)
    assert idrac.fence("off")[0] == 0 and idrac.log == OFF


def test_lost_session_is_reopened_and_command_repeated(idrac):
    idrac.behave(logins=[{"answers": {"powerstatus": [None, {"cut": True}]}}])
    assert idrac.fence("off")[0] == 0
    assert idrac.log.count("login") == 2 and idrac.log[-3:] == OFF[-3:]


def test_a_wrong_password_is_typed_once(idrac):
    """A second attempt may lock the account, and then all later fencing fails."""
    code, output, errors = idrac.fence("off", password="wr0ng")
    assert (code, output) == (1, "") and "as fencer failed" in errors
    assert idrac.read("sshd.log").count("Failed password for fencer") == 1


def test_no_password_is_sent_if_host_key_is_unknown(idrac):
    code, _, errors = idrac.fence("off", known_hosts_file="/dev/null")
    assert code == 1 and "is not in /dev/null" in errors and idrac.log == []


def test_unresponsive_bmc_fails_and_password_stays_hidden(idrac):
    """While ssh runs, no process has the password in its arguments or environment."""
    idrac.behave(answers={"powerdown": [{"silent": True}]})
    agent = idrac.start("off")
    until = time.monotonic() + LIMIT
    while "powerdown" not in idrac.log:
        assert time.monotonic() < until and agent.poll() is None
        time.sleep(0.05)
    seen = b"".join((process / name).read_bytes() for name in ("cmdline", "environ")
                    for process in idrac.sandbox.path("/proc").glob("[0-9]*"))
    assert b"/usr/bin/ssh\0" in seen and PASSWORD.strip().encode() not in seen
    _, errors = agent.communicate(timeout=LIMIT)
    assert agent.returncode == 1
    assert b"did not complete `racadm serveraction powerdown` within" in errors
