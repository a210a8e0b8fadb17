# SPDX-License-Identifier: GPL-2.0-or-later
"""Metadata and help of the fence agents, and compatibility with fence_ipmilan definitions."""

from __future__ import annotations

from typing import Dict, List

import pytest
from fencing_node import Node, call

import mailha
from mailha.fencing import fence_bmc_redfish, fence_ipmi, fence_libvirt, fence_racadm, metadata
from mailha.fencing.declaration import FenceAgent

AGENTS = [fence_bmc_redfish.AGENT, fence_ipmi.AGENT, fence_libvirt.AGENT, fence_racadm.AGENT]

every_agent = pytest.mark.parametrize("agent", AGENTS, ids=[agent.name for agent in AGENTS])


@pytest.mark.parametrize("action", ["metadata", "meta-data", "manpage", "METADATA"])
def test_metadata_are_shown_whatever_else_is_given(action: str) -> None:
    node = Node()
    result = call(node, {"action": action, "ip": "-x", "delay": "soon", "method": "cycle"})
    assert (result.code, result.stderr) == (0, "")
    assert result.stdout == metadata.text(fence_ipmi.AGENT)
    assert call(node, arguments=("-o", action)).stdout == result.stdout and node.events == []


@every_agent
def test_the_help_has_every_option_and_fits_a_terminal(agent: FenceAgent) -> None:
    for arguments in (("-h",), ("--help",), ("-o", "off", "-h")):
        result = call(Node(), arguments=arguments, agent=agent)
        assert (result.code, result.stderr) == (0, "")
        for option in agent.options:
            assert "--" + option.name.replace("_", "-") in result.stdout
        assert all(len(line) <= 100 for line in result.stdout.splitlines())
    assert call(Node(), {"help": "1", "action": "off"}, agent=agent).stdout == result.stdout


@every_agent
def test_the_version_is_that_of_the_suite(agent: FenceAgent) -> None:
    for result in (call(Node(), arguments=("-V",), agent=agent),
                   call(Node(), {"version": "1"}, agent=agent)):
        assert (result.code, result.stdout) == (0, f"{agent.name} (mailha) {mailha.__version__}\n")


# Definitions that work with fence_ipmilan 4.12.1, on stdin as Pacemaker gives them.
PACEMAKER = ["nodename=bob", "plug=bob"]

DEFINITIONS: Dict[str, List[str]] = {
    "new names": ["ip=192.0.2.7", "username=fencer", "password=sesame", "lanplus=1"],
    "old names": ["ipaddr=192.0.2.7", "login=fencer", "passwd=sesame", "lanplus=true"],
    "mixed names": ["ipaddr=192.0.2.7", "username=fencer", "passwd=sesame", "lanplus=on"],
    "of a manual": ["ip=192.0.2.7", "ipport=623", "username=fencer", "password=sesame",
                    "lanplus=1", "cipher=17", "privlvl=operator", "method=onoff", "delay=0"],
    "of an old manual": ["ipaddr=192.0.2.7", "login=fencer", "passwd=sesame", "lanplus=1",
                         "cipher=3", "privlvl=ADMINISTRATOR", "method=ONOFF", "port=bob"],
    "tuned": ["ip=192.0.2.7", "username=fencer", "password=sesame", "lanplus=1", "power_wait=0",
              "power_timeout=40", "login_timeout=10", "shell_timeout=5", "retry_on=2",
              "stonith_status_sleep=1", "disable_timeout=false"],
    "with a sudo": ["ip=192.0.2.7", "username=fencer", "password=sesame", "lanplus=1",
                    "use_sudo=1", "sudo_path=/usr/bin/sudo", "ipmitool_path=/usr/bin/ipmitool",
                    "ipmitool_timeout=4"],
    "with an old sudo": ["ip=192.0.2.7", "username=fencer", "password=sesame", "lanplus=1",
                         "sudo=1", "debug=/dev/null", "verbose=1"],
    "with a key": ["ip=192.0.2.7", "username=fencer", "password=sesame", "lanplus=1",
                   "hexadecimal_kg=0123456789abcdefABCDEF000000000000000000"],
    "one for all nodes": ["username=fencer", "password=sesame", "lanplus=1", "port_as_ip=1",
                          "plug=192.0.2.7"],
    "quoted": ['ip="192.0.2.7"', 'username="fencer"', 'password="sesame"', 'lanplus="1"'],
    "without a password": ["ip=192.0.2.7", "username=fencer", "lanplus=1"],
    "without a user": ["ip=192.0.2.7", "password=sesame", "lanplus=1"],
    "with a program": ["ip=192.0.2.7", "username=fencer", "lanplus=1",
                       "password_script=/bin/echo sesame"],
    "with an old program": ["ip=192.0.2.7", "login=fencer", "lanplus=1",
                            "passwd_script=/bin/echo 'sesame'"],
    "with a name": ["ip=bob_ipmi.example.com", "username=fencer", "password=sesame", "lanplus=1"],
    "with IPv6": ["ip=2001:db8::7", "username=fencer", "password=sesame", "lanplus=1"],
    "without lanplus": ["ip=192.0.2.7", "username=fencer", "password=sesame"],
    "with a debug file": ["ip=192.0.2.7", "username=fencer", "password=sesame", "lanplus=1",
                          "debug_file=/dev/null", "verbose_level=3", "quiet=1"],
    "with dashes": ["ip=192.0.2.7", "username=fencer", "password=sesame", "lanplus=1",
                    "power-timeout=30", "plug-separator=,"],
    "of an OpenStack guide": ["ipaddr=192.0.2.7", "login=fencer", "passwd=sesame", "lanplus=1",
                              "cipher=1"],
    "of an old cluster.conf": ["ipaddr=192.0.2.7", "login=fencer", "passwd=sesame", "auth=md5",
                               "lanplus=1", "power_wait=4", "delay=5"],
    "for IPMI 1.5": ["ipaddr=192.0.2.7", "login=fencer", "passwd=sesame", "auth=password",
                     "lanplus=0"],
    "with an empty lanplus": ["ipaddr=192.0.2.7", "login=fencer", "passwd=sesame", "lanplus="],
    "with cycle": ["ip=192.0.2.7", "username=fencer", "password=sesame", "method=cycle"],
    "with a pipe": ["ip=192.0.2.7", "username=fencer",
                    "password_script=echo bob sesame | cut -d' ' -f2"],
    "with a comment": ["# by hand", "", "ip=192.0.2.7", "username=fencer", "password=sesame",
                       "lanplus=1", "snmp_version=1", "verbose="],
}


@pytest.mark.parametrize("name", DEFINITIONS)
def test_fence_ipmilan_definition_works_unchanged(
        name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("_socket.getaddrinfo", lambda *words: [])
    node = Node()
    definition = DEFINITIONS[name]
    more = PACEMAKER if not any(line.startswith("plug=") for line in definition) else PACEMAKER[:1]
    for action in ("validate-all", "monitor", "off"):
        result = call(node, stdin="\n".join([*more, *definition, f"action={action}"]).encode())
        assert result.code == 0, result.stderr
        assert action != "monitor" or "WARNING" not in result.stderr, "every minute is too often"
    assert set(node.passwords) == {"" if name == "without a password" else "sesame"}
