# SPDX-License-Identifier: GPL-2.0-or-later
"""The source addresses of a real Exim whose machine keeps its addresses."""

import os

import pytest
from two_machines import ADDRESS

from mailha.products import programs
from mailha.steps import local_mail
from twonode import layer

pytestmark = pytest.mark.weekly


@pytest.fixture(scope="module")
def machine_layers():
    recipe = layer.Recipe("exim", ("exim4-daemon-light",))
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), recipe, print)]


@pytest.mark.parametrize("ip6, value", [("", ADDRESS), ("fd00::7", f"<; {ADDRESS} ; fd00::7")])
def test_exim_is_bound_once(machines, ip6, value):
    node = machines.alice.node
    assert not node.run_editor(programs.BIND_VARIABLES + programs.EXIM.bind, ADDRESS, ip6)
    node.run_editor(programs.CONFIGURE_VARIABLES + programs.EXIM.configure, ADDRESS, "")
    assert f"\ninterface = {value}\n" in node.run(["exim4", "-bP", "transport", "remote_smtp"])


def test_lost_settings_of_exim_are_found_and_restored(machines):
    def run(script):
        arguments = (ADDRESS, "", "fd00::7", "carol")
        return machines.alice.node.run_editor(programs.CONFIGURE_VARIABLES + script, *arguments)

    assert len(run(programs.EXIM.inspect).splitlines()) == len(programs.EXIM.settings)
    assert run(programs.EXIM.configure) == run(programs.EXIM.inspect) == ""
    assert run("exim4 -bP primary_hostname").startswith("primary_hostname = carol")
    assert f"\ninterface = <; {ADDRESS} ; fd00::7\n" in run("exim4 -bP transport remote_smtp")


FIND_MISSING = """
import sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.products import start_needs

for error in start_needs.find_missing(Machine(), "exim4", Unit("exim4.service", "", "", ""), 60):
    print(error.reason)
"""


@pytest.mark.parametrize(
    "setting, reason",
    [
        ("local_interfaces = 0.0.0.0 : ::::0\ndaemon_smtp_ports = smtp : 587", ""),
        ("local_interfaces = 0.0.0.0\ndaemon_smtp_ports = smtp : smpts", "the unknown port smpts"),
        (
            "local_interfaces = <; 0.0.0.0.25 ; 2001:db8::77",
            "2001:db8::77 port 25, which is not an",
        ),
    ],
)
def test_listener_that_would_stop_the_next_start_is_named(machines, setting, reason):
    node = machines.alice.node
    node.write("/etc/exim4/exim4.conf", f"keep_environment =\n{setting}\n")
    found = node.run(["python3", "-c", FIND_MISSING])
    assert reason in found and bool(found) == bool(reason)


def test_address_of_root_on_the_standby_has_the_domain_of_the_site(machines):
    node = machines.alice.node
    node.write(programs.STANDBY_EXIM, "")
    domain = node.run(["exim4", "-bP", "qualify_domain"]).rpartition(" ")[2]
    assert local_mail.root_address(node) == f"root@{domain}"
