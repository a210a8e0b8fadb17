# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_libvirt, run from the source, with a stand-in for ssh and one for virsh.

The states and the errors are those of libvirt 9.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from ledger import book

AGENT = Path(__file__).resolve().parents[2] / "fence/fence_libvirt"

# The remote command is the last argument, as with the real ssh.
SSH = """#!/bin/sh
for last; do :; done
echo "Authenticated to 127.0.0.9 using publickey" >&2
PATH={0}:$PATH exec sh -c "$last"
"""

VIRSH = r"""#!/bin/sh
cd {0}
state=$(cat state)
[ "$1 $2" = "--connect qemu:///system" ] || exit 9
[ "$3" = uri ] && exec echo "$2"
[ "$4" != --force-boot ] || {{ rm -f saved; set -- $1 $2 $3 $5 $6; }}
[ "$4 $5" = "-- mail-bob" ] || {{ echo "error: failed to get domain '$5'" >&2; exit 1; }}
echo $3 >>commands
case "$LC_ALL $3 $state" in
    "C dominfo "*) printf '%-15s %s\n' Name: mail-bob State: "$state" Persistent: yes \
        "Managed save:" $([ -e saved ] && echo yes || echo no) ;;
    *" dominfo running") echo "Status: laufend" ;;
    *" managedsave-remove "*) rm -f saved ;;
    *" destroy shut off") printf "%s\n" "error: Failed to destroy domain 'mail-bob'" \
        "error: Requested operation is not valid: domain is not running" >&2; exit 1 ;;
    *" destroy "*) [ -e unresponsive ] || echo "shut off" >state ;;
    *" start "*) echo running >state ;;
esac
echo
"""


class Host:
    """A KVM host with the virtual machine mail-bob, in a directory."""

    def __init__(self, directory):
        self._directory = directory
        for name, text in (("ssh", SSH), ("virsh", VIRSH), ("key", "private"), ("commands", "")):
            (directory / name).write_text(text.format(directory))
            (directory / name).chmod(0o700)
        self.state = "running"

    @property
    def state(self):
        return (self._directory / "state").read_text().strip()

    @state.setter
    def state(self, state):
        (self._directory / "state").write_text(f"{state}\n")

    @property
    def commands(self):
        return (self._directory / "commands").read_text().split()

    def fence(self, action, **more):
        """Call the agent as Pacemaker does; return its exit code and stderr."""
        options = {"ip": "127.0.0.9", "identity_file": self._directory / "key", "node": "bob",
                   "known_hosts_file": self._directory / "key", "ssh_path": self._directory / "ssh",
                   "nodename": "bob", "plug": "mail-bob", "action": action, **more}
        result = subprocess.run(
            [AGENT], input="".join(f"{name}={value}\n" for name, value in options.items() if value),
            capture_output=True, encoding="utf-8", timeout=60,
            env={"PATH": os.defpath, "PCMK_service": "pacemaker-fenced"})
        assert "Traceback" not in result.stderr
        book.add_fencing(AGENT.name, action, result.returncode)
        return result.returncode, result.stderr


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


@pytest.mark.parametrize("state", ["running", "in shutdown", "pmsuspended", "paused", "shut off"])
def test_off_destroys_the_machine_in_every_state(host, state):
    """fence_virsh 4.12 reports "Already OFF" for the second and third state, and does nothing."""
    host.state = state
    assert host.fence("off") == (0, "")
    assert host.state == "shut off" and "destroy" in host.commands
    assert host.commands[-2:] == ["dominfo", "dominfo"], "two readings"


def test_reboot_starts_the_machine_again(host):
    assert host.fence("reboot") == (0, "")
    assert host.state == "running" and "start" in host.commands


@pytest.mark.parametrize("action", ["off", "reboot", "on"])
def test_a_saved_virtual_machine_is_never_resumed(host, tmp_path, action):
    """The saved machine still has its disks mounted."""
    host.state = "shut off"
    (tmp_path / "saved").touch()
    assert host.fence("status")[0] == 0 and (tmp_path / "saved").exists()
    assert host.fence(action) == (0, "")
    assert not (tmp_path / "saved").exists()
    assert host.state == ("shut off" if action == "off" else "running")


def test_only_shut_off_counts_as_off(host):
    assert host.fence("status")[0] == 0
    host.state = "in shutdown"
    assert host.fence("status")[0] == 0
    host.state = "shut off"
    assert host.fence("status")[0] == 2
    host.state = "ausgeschaltet"
    code, errors = host.fence("status")
    assert code == 1 and 'does not report the state of the virtual machine mail-bob' in errors


def test_machine_on_another_host_does_not_count_as_off(host):
    code, errors = host.fence("off", plug="mail-alice")
    assert code == 1 and "failed to get domain 'mail-alice'" in errors


def test_monitor_needs_no_machine_name(host):
    assert host.fence("monitor", plug="", nodename="") == (0, "")


def test_request_for_another_node_is_refused(host):
    assert host.fence("off", nodename="alice")[0] == 1 and host.commands == []
