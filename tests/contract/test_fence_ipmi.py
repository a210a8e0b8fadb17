# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_ipmi against BMCs on loopback: one that works, and many faulty ones.

tests/unit/test_fencing_transition.py tests how power-off is verified; this file tests IPMI. It
still checks each success in the BMC's log: two true readings of "off" in one session, at least
half a second apart.
"""

from __future__ import annotations

import json
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from xml.etree import ElementTree

import pytest
import runbooks
import sample_sites

from mailha.pair.cluster import MODIFY
from mailha.site.hardware.devices import BMC_PASSWORD
from mailha.site.render import render_fencing
from mailha.site.render.patch import Patch
from mailha.steps.bmc import probe

AGENT = "/usr/sbin/fence_ipmi"
LIBRARY = "/usr/lib/ocf/lib/mailha"

LIMIT = 120.0
"""Seconds after which a program counts as hung. All timeouts of the agent are shorter."""

PARALLEL = 12
"""The number of agents that run in parallel. They mostly wait."""

# Configuration of ipmi_sim, a BMC that works
SIMULATOR = {
    "lan.conf": """\
name "bob"
set_working_mc 0x20
startlan 1
  addr 127.0.0.1 6230
  priv_limit admin
  allowed_auths_admin none md2 md5 straight
  guid a123456789abcdefa123456789abcd02
endlan
chassis_control "/simulator/chassis"
user 1 true "" "test" user 10 none md2 md5 straight
user 2 true "admin" "secret" admin 10 none md2 md5 straight
""",
    "emulation": """\
mc_setbmc 0x20
mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02
sel_enable 0x20 1000 0x0a
mc_enable 0x20
""",
    "chassis": """\
#!/bin/sh
case $1 in
    get) echo "power:$(cat /simulator/power)" ;;
    set) echo "$3" > /simulator/power ;;
esac
""",
    "power": "1\n"}


class Bmc:
    """A faulty BMC; see DEFAULTS in bmc_responder.py."""

    ports = iter(range(7000, 8000))

    def __init__(self, sandbox, faults):
        self.sandbox = sandbox
        self.port = next(self.ports)
        self.log = sandbox.path(f"/tmp/bmc-{self.port}.log")
        self.address = faults.get("address", "127.0.0.1")
        self.child = sandbox.door.popen(
            ["python3", "/responder.py", json.dumps({
                "port": self.port, "log": f"/tmp/bmc-{self.port}.log", **faults})],
            stdout=subprocess.PIPE)
        assert self.child.stdout.readline() == b"ready\n"

    def events(self, *names):
        """Return the logged events: all, or those with these names."""
        lines = map(json.loads, self.log.read_text().splitlines())
        return [line for line in lines if not names or line["event"] in names]

    def fence(self, action, **options):
        return fence(self.sandbox, self.definition(action, **options))

    def definition(self, action, **options):
        return {"action": action, "ip": self.address, "ipport": self.port, "username": "admin",
                "password": "secret", "nodename": "bob", **options}

    def stop(self):
        self.child.kill()
        self.child.wait()
        self.child.stdout.close()


def as_lines(definition):
    return "".join(f"{name}={value}\n" for name, value in definition.items())


def fence(sandbox, definition):
    """Return the exit code and stderr of the agent."""
    result = sandbox.run([AGENT], input=as_lines(definition), timeout=LIMIT,
                         environment={"PCMK_service": "pacemaker-fenced"})
    assert "Traceback" not in result.stderr and "secret" not in result.stderr + result.stdout
    return result.returncode, result.stderr


def assert_proven(events):
    """Assert two true readings of "off" in one session, 0.5 s apart, with no power-on between."""
    ups = [event["time"] for event in events if event["event"] == "on"
           or event["event"] == "command" and event["control"] == 1]
    downs = [event for event in events if event["event"] == "read" and not event["reported"]
             and not event["power"]]
    assert any(second["session"] == first["session"] and second["time"] - first["time"] >= 0.49
               and not any(first["time"] <= moment <= second["time"] for moment in ups)
               for first in downs for second in downs), f"success without proof: {events}"


@pytest.fixture(scope="module")
def host(sandbox):
    """The sandbox, with the BMC simulator installed."""
    responder = Path(__file__).with_name("bmc_responder.py")
    sandbox.path("/responder.py").write_bytes(responder.read_bytes())
    return sandbox


@pytest.fixture
def make_bmc(host):
    """Return a function that starts a BMC. The BMC is stopped after the test."""
    bmcs = []
    yield lambda **faults: bmcs.append(Bmc(host, faults)) or bmcs[-1]
    for bmc in bmcs:
        bmc.stop()


FENCED = {
    **{f"a fifth of all datagrams is lost {seed}": {"loss": 0.2, "seed": seed}
       for seed in range(5)},
    "slower than the first retransmission": {"slow": 0.7},
    "steps of the login are slow and sessions few": {
        "slots": 4, "slow_steps": {"16": 1.5, "18": 1.5, "20": 1.5}},
    "ignores a repeated last login step": {"last_step_once": True},
    "replies twice": {"twice": True},
    "resets after the command": {"reset_after": "command"},
    "forgets the session after a reading": {"forget_after": "read"},
    "busy for a while": {"command_code": 0xc0, "command_code_times": 3, "reading_code": 0xc3,
                         "reading_code_times": 3,
                         "capabilities_code": 0xd2, "capabilities_code_times": 2,
                         "privilege_code": 0xc0, "privilege_code_times": 2},
    "no free session for a while": {"no_room": 3},
    "refuses off when already off": {"power": False, "refuse_off_when_off": True},
    "reports off too early": {"false_readings": [False], "off_takes": 1.0},
    "does not answer the logout": {"ignore_close": True},
    # Supermicro X11 boards reply "invalid role" if suite 17 is disabled.
    "supports only the other cipher suite": {"open_status": {"17": 0x09}},
    "keeps 16 bytes of a password": {"users": {"admin": ["twenty characters...", 4]},
                                     "password_bytes": 16},
    "has a Kg key": {"kg": "00112233445566778899aabbccddeeff"},
    "IPv6": {"address": "::1"}}
"""BMCs with which off succeeds."""

OPTIONS = {"keeps 16 bytes of a password": {"password": "twenty characters..."},
           "has a Kg key": {"hexadecimal_kg": "00112233445566778899AABBCCDDEEFF"}}

REFUSED = {
    "did not respond": {"silent": True},
    "responds, but not with IPMI 2.0": {"garbage": True},
    "not with IPMI 2.0": {"echo": True},
    "only IPMI 1.5": {"ipmi15": True},
    "still on": {"ignore_commands": True},
    "present state": {"command_code": 0xd5},
    "invalid command": {"command_code": 0xc1},
    "user 'admin' has an insufficient privilege level": {"command_code": 0xd4},
    "busy": {"reading_code": 0xc0},
    "0 bytes": {"reading_length": 0},
    "has no free session": {"no_room": 1000000},
    "respon": {"stop_after": "login"},
    "does not accept cipher suite 17 or 3": {"suites": []},
    "has another password for user 'admin'": {"users": {"admin": ["other", 4]}},
    "rejected user 'admin': unauthorized name": {"users": {}},
    "ignores the login of user 'admin'; check username": {
        "users": {}, "ignore_unknown_users": True},
    "refused the privilege level administrator for user 'admin'; set privlvl=operator": {
        "users": {"admin": ["secret", 3]}},
    "refused the privilege level administrator for user 'admin'": {"privilege_code": 0x81},
    "key (Kg)": {"kg": "ff" * 20}}
"""BMCs with which off fails, by a part of the error message."""


@pytest.fixture(scope="module")
def cases(host):
    """Run off against each BMC. Return the BMC, exit code, stderr and duration by name."""
    def off(name):
        bmc = Bmc(host, {**FENCED, **REFUSED}[name])
        started = time.monotonic()
        outcome = bmc.fence("off", **OPTIONS.get(name, {}))
        seconds = time.monotonic() - started
        bmc.stop()
        return bmc, *outcome, seconds

    with ThreadPoolExecutor(PARALLEL) as pool:
        names = [*REFUSED, *FENCED]
        return dict(zip(names, pool.map(off, names)))


@pytest.mark.parametrize("name", FENCED)
def test_off_succeeds_despite_bmc_faults(cases, name):
    bmc, code, errors, _ = cases[name]
    assert (code, errors) == (0, "")
    assert_proven(bmc.events())


@pytest.mark.parametrize("reason", REFUSED)
def test_off_fails_with_the_reason(cases, reason):
    _, code, errors, seconds = cases[reason]
    assert code == 1 and errors.count("\n") == 1
    assert reason in errors
    assert seconds < 25 + 15


def test_the_session_is_closed_after_a_failure(make_bmc):
    bmc = make_bmc(command_code=0xd4)
    assert bmc.fence("off")[0] == 1
    until = time.monotonic() + LIMIT
    while not bmc.events("close"):      # a busy BMC reads the request a moment later
        assert time.monotonic() < until
        time.sleep(0.02)


def test_off_is_proven_with_few_datagrams(make_bmc):
    for _ in range(10):                 # a busy machine may cause a retransmission
        bmc = make_bmc()
        assert bmc.fence("off") == (0, "")
        last = bmc.events()[-1]
        if last["received"] + last["sent"] + 1 <= 20:
            break
    assert [event["event"] for event in bmc.events()] == [
        "open", "login", "privilege", "read", "command", "off", "read", "read", "close"]
    assert last["received"] + last["sent"] + 1 == 20, "fence_ipmilan: 66"


def test_monitor_fails_if_bmc_is_unreachable(make_bmc):
    bmc = make_bmc()
    bmc.stop()
    code, errors = bmc.fence("monitor")
    assert code == 1 and "connection refused" in errors


def test_running_agent_survives_removal_of_its_library(host, make_bmc):
    """An upgrade replaces the files of the library one by one."""
    bmc = make_bmc()
    agent = host.door.popen([AGENT], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    until = time.monotonic() + LIMIT
    # Not ps -C: an agent that starts during an upgrade re-executes itself as "python3".
    while not re.search(rf"(?m)^\S*pipe_read .*{AGENT}$", host.run(
            ["ps", "-e", "-o", "wchan:32=,args="], timeout=LIMIT).stdout):
        assert agent.poll() is None and time.monotonic() < until, "the agent does not read stdin"
        time.sleep(0.05)
    host.run(["mv", LIBRARY, "/away"], timeout=LIMIT, check=True)
    try:
        output, _ = agent.communicate(as_lines(bmc.definition("off")).encode(), timeout=LIMIT)
    finally:
        host.run(["mv", "/away", LIBRARY], timeout=LIMIT, check=True)
    assert (agent.returncode, output) == (0, b"Success: Powered OFF\n")
    assert_proven(bmc.events())


def write_devices_of_setup(host, bmcs):
    """Let setup probe the BMC of each node, and write its fence devices to /cib.xml."""
    def attempt(argv, timeout):
        result = host.run(argv, timeout=timeout)
        return SimpleNamespace(code=result.returncode, stdout=result.stdout, stderr=result.stderr)

    script = host.path(BMC_PASSWORD)
    script.parent.mkdir(exist_ok=True)
    script.write_text("#!/bin/sh\necho secret\n")
    script.chmod(0o700)
    peer, patch = SimpleNamespace(name="peer", attempt=attempt), Patch(old=False)
    fencing = {node: [probe(peer, node, bmc.address, "admin")] for node, bmc in bmcs.items()}
    render_fencing.add_to_new_pair(patch, sample_sites.site(fencing=fencing))
    on_cib_file(host, f"cibadmin --empty >/cib.xml; {' '.join(MODIFY)}", str(patch))


def on_cib_file(host, script, text=""):
    host.run(["env", "CIB_file=/cib.xml", "sh", "-euc", script], input=text, timeout=LIMIT,
             check=True)


def device_of(host, node):
    """Return the agent and the parameters of a node's fence device in /cib.xml."""
    device = ElementTree.parse(host.path("/cib.xml")).find(f".//primitive[@id='fence_{node}']")
    pairs = device.findall("instance_attributes/nvpair")
    return device.get("type"), {pair.get("name"): pair.get("value") for pair in pairs}


def power_off(host, agent, parameters):
    """Call an agent as Pacemaker does, which keeps the parameters pcmk_* to itself."""
    passed = {name: value for name, value in parameters.items() if not name.startswith("pcmk_")}
    return host.run([f"/usr/sbin/{agent}"], input=as_lines({**passed, "action": "off"}),
                    timeout=LIMIT)


def test_fence_ipmilan_fences_without_ipmi_15_only_after_the_runbook(host, make_bmc):
    bmcs = {node: make_bmc(address=address, port=623, only_ipmi20=True)
            for node, address in (("alice", "127.0.0.2"), ("bob", "127.0.0.3"))}
    write_devices_of_setup(host, bmcs)
    agent, parameters = device_of(host, "bob")
    assert agent == "fence_ipmi"
    del parameters["node"], parameters["race_delay"]
    assert power_off(host, "fence_ipmilan", parameters).returncode == 1
    assert not bmcs["bob"].events("command")

    on_cib_file(host, runbooks.script("uninstall.ipmilan"))
    for node, bmc in bmcs.items():
        agent, parameters = device_of(host, node)
        assert agent == "fence_ipmilan" and ("pcmk_delay_base" in parameters) is (node == "bob")
        result = power_off(host, agent, parameters)
        # The agent warns of each parameter that it does not know.
        assert result.returncode == 0 and "unknown option" not in result.stderr, result.stderr
        assert not bmc.events()[-1]["power"]


def test_every_action_with_ipmi_sim(host):
    directory = host.path("/simulator")
    (directory / "state").mkdir(parents=True)
    for name, text in SIMULATOR.items():
        (directory / name).write_text(text)
    (directory / "chassis").chmod(0o755)
    simulator = host.door.popen(
        ["ipmi_sim", "-n", "-c", "/simulator/lan.conf", "-f", "/simulator/emulation",
         "-s", "/simulator/state"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    definition = {"ip": "127.0.0.1", "ipport": 6230, "username": "admin", "password": "secret"}
    try:
        for action, code, power in (("status", 0, "1\n"), ("off", 0, "0\n"), ("status", 2, "0\n"),
                                    ("monitor", 0, "0\n"), ("on", 0, "1\n"), ("reboot", 0, "1\n")):
            assert fence(host, {**definition, "action": action}) == (code, "")
            assert (directory / "power").read_text() == power
    finally:
        simulator.kill()
        simulator.wait()
