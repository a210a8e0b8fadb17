# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` with fencing devices other than IPMI BMCs."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from xml.etree import ElementTree

import pytest

from bare_machines import STEPWISE, answer, booted, let_in
from mailha.steps.cluster import DRAFT
from test_setup_cyrus import lab  # noqa: F401
from twonode import bmc, proxmox, redfish
from twonode.plan import BMC_OPERATOR, BMC_PASSWORD, LAN, OUTSIDE_NUMBER
from waiting import wait_for

pytestmark = pytest.mark.weekly

HERE = LAN.address(OUTSIDE_NUMBER)

CERTIFICATE = """
mkdir /made
cd /made
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 30 -subj /CN=lab \\
    -addext subjectAltName=IP:{} -keyout key -out certificate
cat certificate key >both
"""


@pytest.fixture(scope="module")
def hypervisor(lab):  # noqa: F811
    """Run Proxmox on the machine outside the cluster. Both nodes trust its certificate."""
    lab.client("sh", "-euc", CERTIFICATE.format(HERE))
    guests = {str(101 + number): [node, host, f"{bmc.DIRECTORY}/{node}/chassis proxmox"]
              for number, (node, host) in enumerate(zip(lab.plan.nodes, ("one", "two")))}
    lab.client("tee", "/made/proxmox.py", input=Path(proxmox.__file__).read_text())
    lab.client("tee", "/made/manners", input=json.dumps(
        {"user": "fencing@pve", "password": BMC_PASSWORD, "guests": guests}))
    with lab.door("outside") as door:
        service = door.popen(
            ["/usr/bin/python3", "-IS", "/made/proxmox.py", "--address", HERE, "--port", "8006",
             "--certificate", "/made/both", "--manners", "/made/manners"],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    assert service.stdout.readline() == b"ready\n"
    for node in lab.plan.nodes:
        lab.execute(node, ["sh", "-euc", "cat >/usr/local/share/ca-certificates/pve.crt; "
                           "update-ca-certificates"], timeout=60,
                    input=lab.client("cat", "/made/certificate").stdout)
    yield
    service.kill()
    service.wait()


def test_virtual_machines_are_fenced_by_proxmox(lab, hypervisor):  # noqa: F811
    answers = [STEPWISE, ["fencing method", "proxmox"], ["address of the host", HERE],
               ["host on which .* alice", "one"], ["^host on which", "two"],
               ["Login name", "fencing@pve"],
               ["machine alice .VMID", "101"], ["machine bob .VMID", "102"]]
    first = answer(lab, *answers)
    assert "not protected against the failure of a host" in " ".join(first.stdout.split())
    wait_for("alice after the restart", lambda: booted(lab, "alice"))
    output = " ".join(answer(lab, *answers, ["move the mail", "n"]).stdout.split())
    for number, node in (("101", "alice"), ("102", "bob")):
        assert f"{HERE} {number} is the right device for {node}: it has restarted {node}" in output
    lab.execute("alice", ["mailha", "setup", "--undo"], input="\n", timeout=300)


def test_bmc_without_ipmi_is_used_by_redfish(lab, hypervisor):  # noqa: F811
    lab.suspend_ipmi("bob")
    lab.client("tee", "/made/redfish.py", input=Path(redfish.__file__).read_text())
    lab.client("tee", "/made/user",
               input=json.dumps({"user": BMC_OPERATOR, "password": BMC_PASSWORD}))
    with lab.door("outside") as door:
        service = door.popen(
            ["/usr/bin/python3", "-IS", "/made/redfish.py", "--address", lab.bmc("bob").address,
             "--port", "443", "--certificate", "/made/both", "--manners", "/made/user",
             "--chassis", f"{bmc.DIRECTORY}/bob/chassis redfish"],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    assert service.stdout.readline() == b"ready\n"
    let_in(lab)
    answer(lab, STEPWISE)
    wait_for("alice after the restart", lambda: booted(lab, "alice"))
    answer(lab, ["move the mail", "n"])
    service.kill()
    draft = ElementTree.fromstring(lab.execute("alice", ["cat", DRAFT], timeout=60).stdout)
    assert {device.get("id"): device.get("type")
            for device in draft.iterfind(".//primitive[@class='stonith']")} == {
        "fence_bob": "fence_bmc_redfish", "fence_alice": "fence_ipmi"}
