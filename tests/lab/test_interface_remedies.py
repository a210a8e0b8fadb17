# SPDX-License-Identifier: GPL-2.0-or-later
"""The remedies for the standby's interface work, on a real interface in a network namespace."""

from __future__ import annotations

import subprocess
import sys

import pytest

FOLLOW_REMEDY = """
import subprocess, sys
from mailha.check.needs import interfaces
from mailha.cluster import cib
from mailha.node.machine import Machine

address, fault = sys.argv[1:]
resources = cib.all_resources(cib.parse(f'''<cib><configuration>
<nodes><node id="2" uname="bob"/></nodes><resources>
<primitive id="ip" class="ocf" provider="heartbeat" type="IPaddr2"><instance_attributes id="i">
<nvpair id="a" name="ip" value="{address}"/><nvpair id="n" name="nic" value="eth0"/>
</instance_attributes></primitive></resources></configuration></cib>'''.encode()))
resources = list(resources)

def run(command):
    subprocess.run(["sh", "-ec", command], check=True, stdout=sys.stderr)
    # Linux reports a carrier up to a second late, unless it is asked for one interface.
    while b"NO-CARRIER" in subprocess.check_output(["ip", "link", "show", "eth0"]):
        pass
    return interfaces.collect(Machine(), resources)

healthy = run('''ip link add eth0 type veth peer name switch
    ip link set switch up; ip link set eth0 up
    ip address add 198.51.100.12/24 dev eth0; ip address add 2001:db8::12/64 dev eth0''')
[finding] = interfaces.find_problems(healthy, run(fault), "bob")
print(finding.found)
assert not list(interfaces.find_problems(healthy, run(finding.remedy), "bob"))
"""


@pytest.mark.parametrize("address, fault, found", [
    ("198.51.100.100", "ip link set eth0 down", "eth0 is down"),
    ("2001:db8::100", "echo 1 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6", "IPv6 is disabled")])
def test_remedy_ends_the_finding(image, address, fault, found):
    assert found in subprocess.check_output(
        ["unshare", "--net", sys.executable, "-c", FOLLOW_REMEDY, address, fault], text=True)
