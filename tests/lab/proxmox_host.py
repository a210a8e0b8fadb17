# SPDX-License-Identifier: GPL-2.0-or-later
"""The simulated Proxmox on the machine outside the cluster. Its guests are the lab's nodes."""

from __future__ import annotations

import contextlib
import json
import subprocess
from pathlib import Path

from twonode import bmc, proxmox
from twonode.plan import BMC_PASSWORD, LAN, OUTSIDE_NUMBER

HOST = LAN.address(OUTSIDE_NUMBER)

NUMBERS = {"alice": "101", "bob": "102"}

CERTIFICATE = f"""
mkdir /made
cd /made
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 30 -subj /CN=lab \\
    -addext subjectAltName=IP:{HOST} -keyout key -out certificate
cat certificate key >both
"""

SERVE = (
    f"/usr/bin/python3 -IS /made/proxmox.py --address {HOST} --port 8006 "
    "--certificate /made/both --manners /made/manners"
)

TRUST = "cat >/usr/local/share/ca-certificates/pve.crt; update-ca-certificates"


@contextlib.contextmanager
def serving(lab):
    """Run Proxmox. Both nodes trust its certificate."""
    lab.client("sh", "-euc", CERTIFICATE)
    lab.client("tee", "/made/proxmox.py", input=Path(proxmox.__file__).read_text())
    _configure(lab, saved=[])
    with lab.door("outside") as door:
        service = door.popen(SERVE.split(), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    try:
        assert service.stdout.readline() == b"ready\n"
        certificate = lab.client("cat", "/made/certificate").stdout
        for node in lab.plan.nodes:
            lab.execute(node, ["sh", "-euc", TRUST], timeout=60, input=certificate)
        yield
    finally:
        service.kill()
        service.wait()


def _configure(lab, saved):
    guests = {
        NUMBERS[node]: [node, host, f"{bmc.DIRECTORY}/{node}/chassis proxmox"]
        for node, host in zip(NUMBERS, ("one", "two"))
    }
    login = {"user": "fencing@pve", "password": BMC_PASSWORD}
    manners = json.dumps({**login, "guests": guests, "saved": saved, "orders": "/made/orders"})
    lab.client("sh", "-euc", "cd /made; cat >new; mv new manners", input=manners)


def hibernate(lab, node):
    """Freeze a node, which Proxmox then reports as stopped."""
    _configure(lab, saved=[NUMBERS[node]])
    lab.pause(node)


def discard_memory_and_start(lab, node):
    """Boot a hibernated node."""
    lab.poweroff(node)
    _configure(lab, saved=[])
    lab.poweron(node)


def take_orders(lab):
    """Return the orders that Proxmox has received since the last call, such as "start 101"."""
    return lab.client(
        "sh", "-euc", "cd /made; touch orders; cat orders; rm orders"
    ).stdout.splitlines()
