# SPDX-License-Identifier: GPL-2.0-or-later
"""Fencing in `mailha setup`: the questions, and the test of each device."""

from __future__ import annotations

import contextlib
import io
import re
import subprocess
import sys

import pytest
import this_host
from fake_machine import FakeMachine

import sample_sites
from mailha.cluster.fence_agents import (BMC_DEVICE, KEY, SETUP_OFFERS, SetupOffer, method_of,
                                         setup_offer)
from mailha.common import errors
from mailha.console import questions
from mailha.console.terminal import Terminal
from mailha.fencing.failures import missing_library
from mailha.fencing.ipmi import WRONG_PROOF, IpmiLogin
from mailha.node.machine import Machine
from mailha.pair.keys import create_key
from mailha.pair.node import NO_SUCH_PROGRAM, Node, ProgramResult
from mailha.site.hardware import devices
from mailha.site.render import render
from mailha.steps import bmc, fencing, units
from mailha.tasks.setup.fencing_questions import FencingQuestions
from mailha.tasks.setup.new_pair import NewPairSetup
from mailha.tasks.setup.plan import fencing_steps

PARAMETER = '<parameter name="{}" required="{}"><content type="string"{}/>' \
            "<shortdesc>{}</shortdesc></parameter>"


def metadata(*names, required=("action", "ip", "plug", "username"), **defaults):
    """Return the metadata of a ClusterLabs fence agent."""
    return "<resource-agent><parameters>" + "".join(
        PARAMETER.format(name, int(name in required or name in defaults),
                         f' default="{defaults[name]}"' if name in defaults else "", f"the {name}.")
        for name in (*required, *names, *defaults)) + "</parameters></resource-agent>"


HYPERVISOR = metadata("password_script", "ssl_secure", "pve_node_auto", vmtype="qemu",
                      username="root@pam", required=("action", "ip", "plug"))

# A device with an outlet or a virtual machine for each node. It logs its requests to a file.
AGENT = """#!/bin/sh
[ "$*" = "-o metadata" ] && {{ cat <<'END'
{metadata}
END
exit; }}
request=$(cat); printf '%s\\n\\n' "$request" >>{root}/requests
value() {{ printf '%s\\n' "$request" | sed -n "s/^$1=//p"; }}
power={root}/power-$(value ip)-$(value plug)
[ -e "$power" ] || {{ echo "2026-12-24 10:00:00,123 ERROR: no such machine" >&2
    echo "Please use '-h' for usage" >&2; exit 1; }}
case $(value action) in
    status) [ "$(cat "$power")" = on ] || exit 2 ;;
    off) echo off >"$power"; echo x >>{root}/boots-$(readlink "$power.of" || echo none) ;;
    on) echo on >"$power" ;;
esac
"""


class Host(Node):
    """A machine that runs scripts in the local shell, with all its files below a directory."""

    def __init__(self, root, name):
        super().__init__(Machine(), name)
        self._root = root
        self.virtual = "none"

    def attempt(self, argv, **more):
        if argv[0] in ("systemd-run", "systemctl", "sync"):
            return ProgramResult(0, "", "")
        if argv[0] in ("ipmitool", "mailha"):
            return ProgramResult(NO_SUCH_PROGRAM, "", "")
        if argv[0] == "systemd-detect-virt":
            return ProgramResult(int(self.virtual == "none"), self.virtual, "")
        if argv[0] == "getent":
            is_address = argv[-1][0].isdecimal()
            return ProgramResult(0, argv[-1], "") if is_address else ProgramResult(2, "", "")
        places = re.compile("^(?=/usr/sbin|/etc/mailha|/run|/var)")
        return super().attempt([places.sub(str(self._root), word) for word in argv], **more)


class Site:
    """Two machines and their fence device, in a directory.

    Machine 101 is alice and 102 is bob, unless a test swaps them.
    """

    def __init__(self, root, monkeypatch, capsys):
        self.root = root
        self.machine = FakeMachine()
        for name in ("usr/sbin", "etc/mailha", "run"):
            (root / name).mkdir(parents=True)
        self.hosts = [Host(root, name) for name in ("alice", "bob")]
        self._capsys = capsys
        self._output = ""
        self.connect("alice", "101")
        self.connect("bob", "102")
        monkeypatch.setattr(units, "paused", lambda node, listed: contextlib.nullcontext())
        monkeypatch.setattr(fencing, "read_boot_ids", lambda hosts: {
            name: self._read(f"boots-{name}") + "1" for name in hosts})

    def _read(self, name):
        path = self.root / name
        return path.read_text() if path.exists() else ""

    @property
    def output(self):
        """All output so far, without line breaks."""
        self._output += "".join(self._capsys.readouterr())
        return " ".join(self._output.split())

    @property
    def requests(self):
        """The requests to the device, as one dictionary each."""
        return [dict(line.split("=", 1) for line in request.splitlines())
                for request in self._read("requests").split("\n\n") if request]

    def connect(self, node, plug, ip="192.0.2.9"):
        """Connect an outlet of a device to a machine."""
        power = self.root / f"power-{ip}-{plug}"
        power.write_text("on")
        link = power.with_name(f"{power.name}.of")
        link.unlink(missing_ok=True)
        link.symlink_to(node)

    def install(self, agent, text=HYPERVISOR):
        path = self.root / "usr/sbin" / agent
        path.write_text(AGENT.format(root=self.root, metadata=text))
        path.chmod(0o700)

    def questions(self, answers=None):
        parsed = None if answers is None else questions.parse(answers)
        return FencingQuestions(self.machine, Terminal(sys.stdout, sys.stderr),
                                questions.Questions(self.machine, parsed), self.hosts)

    def set_up(self, answers):
        """Answer the questions from a file, and fence each machine as a test."""
        chosen = self.questions(answers).choose()
        call = NewPairSetup(self.machine, Terminal(sys.stdout, sys.stderr),
                            questions.Questions(self.machine, questions.parse(answers)))
        for step in fencing_steps(self.machine, sample_sites.site(fencing=chosen), self.hosts):
            call._test_fencing(step, is_local=False)
        return chosen


def configured(chosen):
    """Return the configuration with these devices, and the agent and parameters of each device."""
    root = render.new_pair(sample_sites.site(active="alice", fencing=chosen), old=False).root
    return root, {
        device.get("id"): (device.get("type"), {pair.get("name"): pair.get("value") for pair in
                                                device.findall("instance_attributes/nvpair")})
        for device in root.findall(".//primitive[@class='stonith']")}


@pytest.fixture
def site(tmp_path, monkeypatch, capsys):
    return Site(tmp_path, monkeypatch, capsys)


PROXMOX = """fencing: proxmox
fence-ip: 192.0.2.9
fence-username: fencing@pve
fence-password: it's "s3cret"
fence-plug.alice: 101
fence-plug.bob: 102
host.alice: one
host.bob: two
"""


def test_virtual_machines_are_fenced_by_their_hypervisor(site):
    site.install("fence_pve")
    chosen = site.set_up(PROXMOX)
    assert "192.0.2.9 102 is the right device for bob" in site.output
    assert [(request["action"], request["plug"]) for request in site.requests] == [
        ("status", "101"), ("status", "102"), ("status", "102"), ("off", "102"), ("on", "102"),
        ("status", "101"), ("off", "101"), ("on", "101")]
    assert "the fenced machine stays off until you power it on" in site.output
    written = configured(chosen)[1]
    assert list(written) == ["fence_alice", "fence_bob"]
    assert written["fence_bob"] == ("fence_pve", {
        "ip": "192.0.2.9", "username": "fencing@pve", "ssl_secure": "1", "pve_node_auto": "1",
        "vmtype": "qemu", "password_script": devices.PASSWORD, "pcmk_host_map": "bob:102",
        "pcmk_delay_base": "3s", "pcmk_reboot_action": "off"})


@pytest.mark.parametrize("answer, agent, action", [
    ("vmware", "fence_vmware_rest", "off"), ("fence_vbox", "fence_vbox", "off"),
    ("fence_of_tomorrow", "fence_of_tomorrow", "off"), ("fence_xenapi", "fence_xenapi", None)])
def test_device_that_could_resume_a_machine_leaves_it_off(site, answer, agent, action):
    site.install(agent)
    written = configured(site.questions(PROXMOX.replace("proxmox", answer)).choose())[1]
    assert [values.get("pcmk_reboot_action") for _, values in written.values()] == [action] * 2


def test_machine_that_was_suspended_after_the_questions_is_not_resumed(site):
    site.install("fence_pve")
    chosen = site.questions(PROXMOX).choose()
    (site.root / "power-192.0.2.9-102").write_text("off")
    step = fencing_steps(site.machine, sample_sites.site(fencing=chosen), site.hosts)[0]
    with pytest.raises(errors.Failed, match="102 is off or suspended"):
        step.apply()
    assert {request["action"] for request in site.requests} == {"status"}
    assert not list(site.root.glob(f"run/{fencing.POWER_ON}*"))


def test_password_is_not_in_requests_and_only_root_can_read_it(site):
    site.install("fence_pve")
    site.questions(PROXMOX).choose()
    assert "s3cret" not in str(site.requests) + site.output
    program = site.root / "etc/mailha/fencing-password"
    assert program.stat().st_mode & 0o777 == 0o700
    assert subprocess.run([program], capture_output=True).stdout == b"""it's "s3cret"\n"""


def test_host_failure_risk_is_reported(site):
    site.install("fence_pve")
    site.questions(PROXMOX).choose()
    assert "not protected against the failure of a host" in site.output
    assert "'mailha takeover'" in site.output
    site.questions(PROXMOX.replace("two", "one")).choose()
    assert "machines run on one host" in site.output


def test_swapped_machines_are_detected_and_not_restarted_twice(site):
    site.install("fence_pve")
    site.connect("bob", "101")
    site.connect("alice", "102")
    with pytest.raises(fencing.SwappedDevices, match="102 belongs to alice, not to bob"):
        site.set_up(PROXMOX)
    site.set_up(PROXMOX.replace(".bob: 102", ".bob: 101").replace(".alice: 101", ".alice: 102"))
    assert [request["plug"]
            for request in site.requests if request["action"] == "off"] == ["102", "101"]


def test_device_that_reports_a_running_node_as_off_is_refused(site):
    site.install("fence_pve")
    (site.root / "power-192.0.2.9-102").write_text("off")
    with pytest.raises(errors.Failed, match="102 reports bob as off, but the node is running"):
        site.questions(PROXMOX).choose()
    with pytest.raises(errors.Failed, match="on bob: no such machine$"):
        site.questions(PROXMOX.replace("101", "999")).choose()


def test_two_power_supplies_are_one_level(site):
    site.install("fence_apc", metadata("password_script", "ssh"))
    for node, plug in (("alice", "3"), ("bob", "4")):
        for strip in ("192.0.2.31", "192.0.2.32"):
            site.connect(node, plug, strip)
    chosen = site.set_up("fencing: apc\nfence-ip: 192.0.2.31 192.0.2.32\nfence-username: fencing\n"
                         "fence-password: x\nfence-plug.alice: 3\nfence-plug.bob: 4 4\n")
    assert [(request["action"], request["ip"][-2:]) for request in site.requests][4:8] == [
        ("off", "31"), ("off", "32"), ("on", "31"), ("on", "32")]
    assert "connected to one PDU" not in site.output
    assert {level.get("target"): level.get("devices")
            for level in configured(chosen)[0].iter("fencing-level")} == {
        "alice": "fence_alice,fence_alice_2", "bob": "fence_bob,fence_bob_2"}


def test_kvm_hosts_are_accessed_with_a_shared_key(site):
    this_host.require("ssh-keygen")
    site.install("fence_libvirt", metadata("identity_file", "known_hosts_file", "password_script",
                                           "host_key_checking", required=("action",)))
    site.connect("alice", "mail-a", "192.0.2.1")
    site.connect("bob", "mail-b", "192.0.2.2")
    chosen = site.set_up("fencing: libvirt\nhost.alice: one\nhost.bob: two\n"
                         "fence-ip.alice: 192.0.2.1\nfence-ip.bob: 192.0.2.2\n"
                         "fence-plug.alice: mail-a\nfence-plug.bob: mail-b\n")
    assert re.search("ssh-ed25519 [^ ]+ mailha-fencing", site.output)
    [device] = chosen["bob"]
    assert device.parameters == {
        "ip": "192.0.2.2", "identity_file": KEY, "host_key_checking": "accept-new",
        "known_hosts_file": "/etc/mailha/fencing-known-hosts", "node": "bob"}


@pytest.mark.parametrize("comment, is_kept", [("mailha-fencing", False),
                                              ("my-mailha-fencing", True)])
def test_only_the_key_from_setup_is_removed(site, comment, is_kept):
    this_host.require("ssh-keygen")
    create_key(site.hosts[0], KEY, comment)
    devices.remove_secrets(site.hosts[0])
    assert site.hosts[0].exists(KEY) == is_kept


def test_cloud_agent_needs_a_region_and_no_address(site):
    site.install("fence_aws", metadata("region", "secret_key", "filter", "skipShutdown", "username",
                                       required=("action", "plug")))
    for node, plug in (("alice", "i-1"), ("bob", "i-2")):
        site.connect(node, plug, "")
    chosen = site.set_up("fencing: fence_aws\nfence-region: eu-west-1\nhost.alice: a\nhost.bob: b\n"
                         "fence-plug.alice: i-1\nfence-plug.bob: i-2\nfence-skipShutdown: 1\n"
                         "fence-secret_key: s3cret\nfence-regoin: x\n")
    assert chosen["bob"][0].parameters == {"region": "eu-west-1", "skipShutdown": "1"}
    assert "fence-secret_key is ignored: a secret" in site.output
    assert "fence-regoin is ignored: fence_aws has no such" in site.output
    assert b"s3cret" not in site.machine.files.read(questions.REMEMBERED_FILE)


def test_an_optional_user_name_is_asked_for(site, monkeypatch):
    site.install("fence_ilo4", metadata("ip", "username", "password_script", required=("action",)))
    for node, ip in (("alice", "192.0.2.101"), ("bob", "192.0.2.102")):
        site.connect(node, "", ip)
    monkeypatch.setattr("sys.stdin", io.StringIO("fence_ilo4\nfencer\n192.0.2.101\n192.0.2.102\n"))
    monkeypatch.setattr(questions, "read_secret", lambda prompt, otherwise: "s3cret")
    assert site.questions().choose()["bob"][0].parameters["username"] == "fencer"


def test_each_virtual_machine_is_fenced_through_its_host(site):
    site.install("fence_pve")
    site.connect("bob", "102", "192.0.2.10")
    chosen = site.questions(PROXMOX + "fence-ip.bob: 192.0.2.10\n").choose()
    assert [device.place for [device] in chosen.values()] == ["192.0.2.9 101", "192.0.2.10 102"]
    assert "during a backup" in site.output and "through one host" not in site.output
    site.questions(PROXMOX + "fence-ip.bob: 192.0.2.9\n").choose()
    assert "through one host" in site.output


def test_fence_pve_detects_the_host_automatically():
    by_name = setup_offer("fence_pve")
    assert devices.parse(HYPERVISOR, by_name).preset["pve_node_auto"] == "1"
    with pytest.raises(errors.Failed, match="install fence-agents 4.11 or later"):
        devices.parse(metadata("nodename"), by_name)


def test_quotes_in_a_password_are_reported_if_the_device_fails(site):
    site.install("fence_pve")
    with pytest.raises(errors.Failed):
        site.questions(PROXMOX.replace("101", "999")).choose()
    assert "quotes and '#' in fence-password are part of the password" in site.output


def test_no_fence_device_fails_with_a_remedy_and_no_change(site, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("ssh\nfence_scsi\nnone\n"))
    with pytest.raises(questions.FatalError,
                       match="Nothing was changed; on physical servers, enable the BMC"):
        site.questions().choose()
    assert site.output.count("that method is unknown") == 2
    assert not list((site.root / "etc/mailha").iterdir())
    # The next run asks again.
    monkeypatch.setattr("sys.stdin", io.StringIO(""))
    with pytest.raises(questions.EndOfInput):
        site.questions().choose()


@pytest.mark.parametrize("virtual, usual", [("none", "bmc"), ("vmware", "vmware"),
                                            ("kvm", "proxmox")])
def test_the_usual_device_is_proposed(site, monkeypatch, virtual, usual):
    site.hosts[0].virtual = virtual
    monkeypatch.setattr("sys.stdin", io.StringIO(""))
    with pytest.raises(questions.EndOfInput):
        site.questions().choose()
    assert f"[{usual}]:" in site.output


def test_answers_file_without_a_fencing_answer_means_bmcs(site):
    site.hosts[0].virtual = "kvm"
    site.install(bmc.IPMI)
    for node, ip in (("alice", "192.0.2.101"), ("bob", "192.0.2.102")):
        site.connect(node, "", ip)
    chosen = site.set_up("bmc-user: fencing\nbmc-password: x\nbmc.alice: 192.0.2.101\n"
                         "bmc.bob: 192.0.2.102\n")
    written = configured(chosen)[1]
    assert written["fence_alice"] == ("fence_ipmi", {
        "ip": "192.0.2.101", "username": "fencing", "privlvl": "operator",
        "password_script": devices.BMC_PASSWORD, "node": "alice", "pcmk_host_list": "alice",
        "race_delay": "8s"})


def test_a_wrong_password_is_tried_once(site):
    """A BMC locks a user out after a few failed logins."""
    error = IpmiLogin("192.0.2.101", 623, b"fencing", b"x").refused(WRONG_PROOF).reason
    site.install(bmc.IPMI)
    path = site.root / "usr/sbin" / bmc.IPMI
    path.write_text(f"#!/bin/sh\ncat >>{site.root}/requests\necho >>{site.root}/requests\n"
                    f"echo \"{error}; check password\" >&2\nexit 1\n")
    with pytest.raises(errors.Failed, match="has another password for user 'fencing'"):
        bmc.probe(site.hosts[0], "bob", "192.0.2.101", "fencing")
    assert len(site.requests) == 1


@pytest.mark.parametrize("python", ["/usr/bin/python3", "/opt/mailha/bin/python3"])
def test_missing_library_is_not_reported_as_a_wrong_password(site, monkeypatch, python):
    """Regression: the remedy for a missing python3-cryptography was to correct the password."""
    with monkeypatch.context() as patch:
        patch.setattr("sys.executable", python)
        error = missing_library("cryptography", ImportError(name="cryptography"))
    path = site.root / "usr/sbin" / bmc.IPMI
    path.write_text(f"#!/bin/sh\necho '{error}' >&2\nexit 1\n")
    path.chmod(0o755)
    with pytest.raises(errors.Failed, match="on bob: .*cryptography is not installed") as failure:
        bmc.probe(site.hosts[1], "alice", "192.0.2.101", "fencing")
    assert failure.value.remedy == error.remedy


def test_bmc_uuid_matches_in_every_byte_order():
    machine = "00112233-4455-6677-8899-aabbccddeeff"
    for sent in ("00112233445566778899aabbccddeeff", "33221100554477668899aabbccddeeff",
                 "ffeeddccbbaa99887766554433221100"):
        assert bmc.matches_uuid(sent, machine)
    assert not bmc.matches_uuid("a123456789abcdefa123456789abcd01", machine)
    assert not bmc.matches_uuid("00112233445566778899aabbccddeeff", "Not Settable")


# The metadata of fence agents

@pytest.mark.parametrize("text, error", [
    (metadata("snmp_version"), "shows its password to every user"),
    (metadata(required=("ip", "api_key")), "requires the secret 'api_key'"),
    (metadata(required=("apikey",)), "requires the secret 'apikey'"),
    (metadata(required=("clientSecret",)), "requires the secret 'clientSecret'"),
    ("no XML", "cannot read the metadata")])
def test_an_agent_that_would_show_a_secret_is_refused(text, error):
    with pytest.raises(errors.Failed, match=error):
        devices.parse(text, SetupOffer("x", "fence_x"))


def test_only_power_fence_agents_can_be_chosen():
    assert setup_offer("fence_ilo4") and not setup_offer("fence_ilo4").plug
    assert setup_offer("fence_rhevm").plug
    for wrong in ("fence_scsi", "fence_dummy", "fence_ssh", "fence_sbd", "rm -r", ""):
        assert setup_offer(wrong) is None
    for answer, offer in SETUP_OFFERS.items():
        assert answer == "bmc" or offer.plug and method_of(offer.agent).kind != BMC_DEVICE
