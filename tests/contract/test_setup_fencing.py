# SPDX-License-Identifier: GPL-2.0-or-later
"""The fencing probes of `mailha setup`, with the real agents and simulated devices."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from twonode import image, proxmox, redfish
from twonode.sandbox import Sandbox

LIMIT = 90.0

# Two nodes share one shell. An answers file on stdin answers the questions.
DRIVER = """
import dataclasses, json, sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.console.questions import Questions, parse
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.tasks.setup.fencing_questions import FencingQuestions
from mailha.pair.node import Node
machine = Machine()
hosts = [Node(machine, name) for name in ("alice", "bob")]
questions = Questions(machine, parse(sys.stdin.read()))
chosen = FencingQuestions(machine, Terminal(sys.stderr, sys.stderr), questions, hosts).choose()
print(json.dumps({node: dataclasses.asdict(device) for node, [device] in chosen.items()}))
"""

PREPARE = """
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 30 -subj /CN=lab \\
    -addext subjectAltName=IP:127.0.0.9 -keyout /key -out /certificate
cat /certificate /key >/both
cat /certificate >>/etc/ssl/certs/ca-certificates.crt
printf '#!/bin/sh\\necho power:1\\n' >/chassis
chmod +x /chassis
"""


@pytest.fixture(scope="module")
def machine():
    with Sandbox(image.ensure()) as sandbox:
        sandbox.run(["sh", "-euc", PREPARE], timeout=LIMIT, check=True)
        yield sandbox


def serve(machine, program, *arguments):
    """Start a simulated device, which runs until the sandbox ends."""
    inside = f"/{Path(program).name}"
    machine.path(inside).write_text(Path(program).read_text())
    service = machine.door.popen(["/usr/bin/python3", inside, *arguments],
                                 stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    assert service.stdout.readline() == b"ready\n"


def choose(machine, answers):
    """Return the device of each machine."""
    result = machine.run(["/usr/bin/python3", "-c", DRIVER], input=answers, timeout=LIMIT)
    assert result.returncode == 0, result.stderr
    assert "s3cret" not in result.stdout + result.stderr
    return json.loads(result.stdout)


def test_bmc_is_probed_by_ipmi_and_by_redfish(machine):
    serve(machine, Path(__file__).with_name("bmc_responder.py"), json.dumps(
        {"address": "127.0.0.101", "users": {"fencing": ["s3cret", 3]}}))
    machine.path("/manners").write_text(json.dumps({"user": "fencing", "password": "s3cret"}))
    serve(machine, redfish.__file__, "--address", "127.0.0.102", "--port", "443",
          "--certificate", "/both", "--manners", "/manners")
    devices = choose(machine, "bmc-user: fencing\nbmc-password: s3cret\nbmc.alice: 127.0.0.101\n"
                              "bmc.bob: 127.0.0.102\n")
    assert [device["agent"] for device in devices.values()] == ["fence_ipmi", "fence_bmc_redfish"]
    assert len(devices["bob"]["parameters"]["certificate_sha256"]) == 64


def test_system_is_chosen_if_one_bmc_has_several(machine):
    machine.path("/chassis-manners").write_text(json.dumps(
        {"user": "fencing", "password": "s3cret", "systems": ["Blade.1", "Blade.2"]}))
    serve(machine, redfish.__file__, "--address", "127.0.0.103", "--port", "443",
          "--certificate", "/both", "--manners", "/chassis-manners")
    devices = choose(machine, "bmc-user: fencing\nbmc-password: s3cret\nbmc.alice: 127.0.0.103\n"
                              "bmc.bob: 127.0.0.103\n"
                              "bmc-system.alice: /redfish/v1/Systems/Blade.1\n"
                              "bmc-system.bob: /redfish/v1/Systems/Blade.2\n")
    assert [device["parameters"]["systems_uri"][-7:] for device in devices.values()] == [
        "Blade.1", "Blade.2"]


def test_proxmox_is_probed_for_both_virtual_machines(machine):
    machine.path("/guests").write_text(json.dumps({
        "user": "fencing@pve", "password": "s3cret",
        "guests": {"101": ["mail-a", "one", "/chassis"], "102": ["mail-b", "two", "/chassis"]}}))
    serve(machine, proxmox.__file__, "--address", "127.0.0.9", "--port", "8006",
          "--certificate", "/both", "--manners", "/guests")
    devices = choose(machine, "fencing: proxmox\nfence-ip: 127.0.0.9\nfence-username: fencing@pve\n"
                              "fence-password: s3cret\nfence-plug.alice: 101\nfence-plug.bob: 102\n"
                              "host.alice: one\nhost.bob: two\n")
    assert [(device["agent"], device["plug"]) for device in devices.values()] == [
        ("fence_pve", "101"), ("fence_pve", "102")]
    assert devices["bob"]["parameters"] == {
        "ip": "127.0.0.9", "username": "fencing@pve", "ssl_secure": "1", "pve_node_auto": "1",
        "vmtype": "qemu", "password_script": "/etc/mailha/fencing-password"}
