# SPDX-License-Identifier: GPL-2.0-or-later
"""Small configurations for ``mailha prove``, and helpers that run it."""

from __future__ import annotations

import json
from typing import Any, Dict, Optional, Set

from twonode.sandbox import Sandbox

LIMIT = 300.0

NODES = "node 1: alice\nnode 2: bob\n"
THREE = NODES + "node 3: carol\n"
DATABASE = """
primitive disk Filesystem params device=/dev/sdb directory=/srv op monitor interval=20s
primitive db pgsql op monitor interval=20s
group service disk db meta priority=1
"""
ADDRESS = "primitive address IPaddr2 params ip=192.0.2.10 op monitor interval=10s\n"
BMCS = """
primitive bmc_alice stonith:fence_bmc_redfish \\
    params ip=192.0.2.1 pcmk_host_list=alice pcmk_delay_base=5s
primitive bmc_bob stonith:fence_ipmilan params ip=192.0.2.2 pcmk_host_list=bob
location one bmc_alice -inf: alice
location two bmc_bob -inf: bob
"""
STRIP = """
primitive strip stonith:fence_apc \\
    params ip=192.0.2.3 pcmk_host_map="alice:1;bob:2" pcmk_delay_max=5s
"""
DEFAULTS = """
property stonith-enabled=true
rsc_defaults resource-stickiness=200 migration-threshold=3 failure-timeout=10min
"""
UNFENCED = DEFAULTS.replace("true", "false")
DRBD = """
primitive mirror ocf:linbit:drbd params drbd_resource=r0 op monitor interval=30s {roles}
clone mirrors mirror meta promotable=true promoted-max=1 notify=true
primitive disk Filesystem params device=/dev/drbd0 directory=/srv op monitor interval=20s
colocation with inf: disk mirrors:Master
order after Mandatory: mirrors:promote disk:start
"""
WEBSITE = ADDRESS + """
primitive mirror ocf:linbit:drbd params drbd_resource=r0 \\
    op monitor interval=29s role=Master op monitor interval=31s role=Slave
clone mirrors mirror meta promotable=true notify=true
primitive disk Filesystem params device=/dev/drbd0 directory=/srv op monitor interval=20s
primitive web apache op monitor interval=20s
colocation one inf: disk mirrors:Master
colocation two inf: web disk
colocation three inf: web address
order four Mandatory: mirrors:promote disk:start
order five Mandatory: disk web
order six Mandatory: address web
"""
REMOTE = """
primitive carol ocf:pacemaker:remote params server=192.0.2.3 op monitor interval=30s
location there service 1000: carol
"""
GUEST = """
primitive machine VirtualDomain params config=/etc/dave.xml op monitor interval=30s \\
    meta remote-node=dave
primitive inside apache op monitor interval=10s
location within inside 1000: dave
"""
TICKET = "rsc_ticket geo town: service loss-policy=fence\n"
PING = """
primitive gateway ocf:pacemaker:ping params host_list=192.0.2.254 op monitor interval=10s
clone gateways gateway
location reachable service rule {rule}
"""


def prove(machine: Sandbox, text: str, *options: str, code: Optional[int]) -> Dict[str, Any]:
    """Return the JSON document about a configuration."""
    machine.path("/draft").write_text(text)
    result = machine.run(["mailha", "prove", "--json", "/draft", *options], timeout=LIMIT)
    assert result.returncode in ((0, 1) if code is None else (code,)), result.stdout + result.stderr
    document: Dict[str, Any] = json.loads(result.stdout)
    return document


def found(document: Dict[str, Any]) -> Set[str]:
    """Return severity, cause and faults of each finding, except cold-start: every pair has it."""
    return {f"{finding['severity']} {finding['cause']} {' '.join(finding['fault'])}"
            for finding in document["findings"] if finding["cause"] != "cold-start"}


def dangers(machine: Sandbox, text: str) -> Set[str]:
    """Return severity and cause of each finding for a configuration, without hints."""
    return {" ".join(finding.split()[:2]) for finding in found(prove(machine, text, code=None))
            if not finding.startswith("hint")}
