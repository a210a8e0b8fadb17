# SPDX-License-Identifier: GPL-2.0-or-later
"""Neither Pacemaker's fencing nor the drill resumes a suspended virtual machine."""

from __future__ import annotations

import shlex
import signal
from pathlib import Path

import pytest
from configurations import configuration, device, properties
from fake_pair import serving_pair
from test_task_drill import FENCING_TIME, answer_drill, drill

from mailha.check import safety
from mailha.cluster import cib, resuming
from mailha.node.commands import ChildResult
from mailha.services import contents
from mailha.site.hardware.devices import FencingDevice

EXAMPLES = Path(__file__).parents[2] / "examples/fencing"

OFF = {"pcmk_reboot_action": "off"}

SHARED_LEVEL = (
    '<fencing-topology><fencing-level id="l" target-pattern=".*" index="1" devices="ping,vm"/>'
    "</fencing-topology>"
)


def missing(agent="fence_pve", *, more="", options="", **values):
    pairs = "".join(
        f'<nvpair id="{name}" name="{name}" value="{value}"/>' for name, value in values.items()
    )
    resources = device("vm", agent=agent, parameters=pairs)
    resources += device("ping", agent="fence_heuristics_ping")
    parsed = cib.parse(configuration(resources=resources, more=more, options=options))
    return resuming.missing_parameters(parsed).get("vm", {})


@pytest.mark.parametrize(
    "agent",
    "fence_pve fence_virsh fence_vmware fence_vmware_rest fence_vmware_soap fence_vmware_vcloud "
    "fence_vbox fence_aws fence_azure_arm fence_aliyun fence_skalar fence_lpar external/libvirt "
    "fence_of_tomorrow".split(),
)
def test_agent_that_calls_a_suspended_machine_off_needs_the_setting(agent):
    assert missing(agent) == OFF
    assert missing(agent, pcmk_reboot_action="reboot") == OFF
    assert missing(agent, **OFF) == {}


@pytest.mark.parametrize(
    "agent", "fence_libvirt fence_ipmi fence_apc fence_sbd fence_xenapi fence_cisco_ucs".split()
)
def test_other_agents_keep_rebooting(agent):
    assert missing(agent, more=SHARED_LEVEL) == {}


def test_level_with_several_devices_sends_no_on():
    assert missing(more=SHARED_LEVEL, **OFF) == {"pcmk_on_action": "status"}
    assert missing(more=SHARED_LEVEL, pcmk_on_action="status", **OFF) == {}
    assert missing(more=SHARED_LEVEL, options=properties(stonith_action="off")) == {}


def test_off_that_is_replaced_by_a_reboot_is_reported():
    options = properties(stonith_action="off")
    assert missing(options=options, pcmk_off_action="reboot") == {"pcmk_off_action": "off"}


@pytest.mark.parametrize("name", ["proxmox.crm", "proxmox.pcs.sh", "vmware.crm", "vmware.pcs.sh"])
def test_both_devices_of_the_examples_have_the_setting(name):
    assert (EXAMPLES / name).read_text().count(" pcmk_reboot_action=off ") == 2


class Hypervisor:
    """Stands for fence_pve on the fake pair. Pacemaker's own fencing leaves a machine off.

    orders: "off" and "on", each with whether Pacemaker had fenced the node by then.
    saved: the hibernated machines.
    """

    def __init__(self, pair):
        self._pair = pair
        self.orders = []
        self.saved = set()
        self.refused = ""
        self.is_fencing_broken = False
        self.after_off = lambda: None
        for machine in (pair.alice, pair.bob):
            answer_drill(machine)
            machine.children.answer(["/usr/sbin/fence_pve"], function=self._call)

    def _call(self, ran):
        pair = self._pair
        settings = dict(line.split("=") for line in ran.stdin.decode().splitlines())
        action, node = settings["action"], settings["nodename"]
        if action == "status":
            is_on = pair.machines[node].is_up and node not in self.saved
            return ChildResult(0 if is_on else 2)
        if action == self.refused:
            return ChildResult(1, stderr=b"Failed: Timed out waiting")
        self.orders.append(
            (action, not pair.machines[node].is_up and node not in pair.cluster.lost)
        )
        if action == "on":
            pair.machines[node].power_on()
            return ChildResult(0)
        pair.machines[node].power_off(is_clean=False)
        if not self.is_fencing_broken:
            pair.clock.after(FENCING_TIME, lambda: pair.cluster.confirm_fencing(node))
        self.after_off()
        return ChildResult(0)


@pytest.fixture
def pair():
    fencing = {
        node: [FencingDevice("fence_pve", node, {"ip": "192.0.2.9"}, plug)]
        for node, plug in (("alice", "101"), ("bob", "102"))
    }
    pair = serving_pair(fencing=fencing, recipient="")
    pair.hypervisor = Hypervisor(pair)
    pair.alice.write("/root/answers", "", 0o600)
    return pair


def findings(pair, name):
    with pair.alice.process():
        report = safety.run_checks(pair.alice, [], login=True)
    return [finding for finding in report.findings if finding.check == name]


def remove_setting(pair):
    for element in pair.cluster.cib.xpath("//nvpair[@name='pcmk_reboot_action']"):
        element.getparent().remove(element)
    assert len(findings(pair, "fence-resumes")) == 2


@pytest.mark.parametrize("has_site_list", [True, False])
def test_setup_adds_the_setting_to_a_running_pair(pair, has_site_list):
    remove_setting(pair)
    if not has_site_list:
        for machine in (pair.alice, pair.bob):
            machine.files.remove(contents.FILE)
    result = pair.run("setup --answers /root/answers")
    assert result.code == 0 and "you must power on a machine" in " ".join(result.out.split())
    assert not findings(pair, "fence-resumes") and pair.cluster.active == "alice"


def test_printed_remedy_adds_the_setting(pair):
    remove_setting(pair)
    for finding in findings(pair, "fence-resumes"):
        with pair.alice.process():
            pair.alice.execute(*shlex.split(finding.remedy))
    assert not findings(pair, "fence-resumes")


def test_status_says_how_to_start_a_fenced_machine(pair):
    pair.bob.power_off(is_clean=False)
    pair.cluster.confirm_fencing("bob")
    text = " ".join(pair.run("status").out.split())
    assert "a fenced node stays off: power it on" in text
    assert "first discard its saved memory" in text


def test_drill_powers_the_machine_on_after_the_fencing(pair):
    code, text = drill(pair)
    assert code == 0 and "not tested" not in text, text
    assert pair.hypervisor.orders == [("off", False), ("on", True)]
    assert pair.cluster.active == "bob" and pair.cluster.online == {"alice", "bob"}


def test_drill_powers_the_machine_on_after_ctrl_c(pair):
    pair.hypervisor.after_off = lambda: signal.raise_signal(signal.SIGINT)
    assert drill(pair)[0] != 0
    assert pair.hypervisor.orders == [("off", False), ("on", True)]


def test_drill_powers_the_machine_on_if_the_fencing_fails(pair):
    pair.hypervisor.is_fencing_broken = True
    drill(pair)
    assert pair.hypervisor.orders == [("off", False), ("on", False)]


def test_drill_does_not_resume_a_machine_that_was_suspended_after_its_check(pair, monkeypatch):
    run_checks = safety.run_checks

    def check_and_suspend(*arguments, **options):
        report = run_checks(*arguments, **options)
        pair.hypervisor.saved.add("alice")
        return report

    monkeypatch.setattr(safety, "run_checks", check_and_suspend)
    code, text = drill(pair)
    assert code == 3 and "reports alice as off" in text
    assert not pair.hypervisor.orders


def test_drill_sends_no_on_after_a_refused_off(pair):
    pair.hypervisor.refused = "off"
    code, text = drill(pair)
    assert code == 3 and "first discard its saved memory" in text
    assert not pair.hypervisor.orders


def test_drill_reports_a_refused_on(pair):
    pair.hypervisor.refused = "on"
    assert "the drill cannot power on alice again" in drill(pair)[1]
