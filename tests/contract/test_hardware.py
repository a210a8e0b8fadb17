# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha status --hardware` reads simulated BMCs with the real pyghmi."""

from __future__ import annotations

import json
import struct
import time
from datetime import datetime, timezone

import pytest
from test_why import LIMIT, POWER_INPUT_LOST, POWER_SUPPLY, REDFISH, as_hex, install_password_script

from twonode import bmc

pytestmark = pytest.mark.weekly

READ = """
import dataclasses, json, sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.cluster import cib
from mailha.node.machine import Machine
from mailha.status import hardware
part, = hardware.read(Machine(), cib.parse(open("/bmc/cib.xml", "rb").read()), ["bob"])
print(json.dumps(dataclasses.asdict(part)))
"""

IPMI = """
rm -rf /bmc/state; mkdir /bmc/state
ipmi_sim -n -c /bmc/lan.conf -f /bmc/simulation -s /bmc/state >/bmc/log 2>&1 &
until ipmitool -I lanplus -C 3 -H 127.0.0.1 -U operator -P hidden -L operator mc info
do :; done >/dev/null 2>&1
python3 /bmc/read; kill $!; wait
"""

MEMORY_ERROR = bytes([0x20, 0, 4, 0x0c, 3, 0x6f, 1, 0xff, 0xff])
POWER_OFF = bytes([0x20, 0, 4, 0x09, 4, 0x6f, 0, 0xff, 0xff])
WRONG_PASSWORD = bytes([0x20, 0, 4, 0x2a, 5, 0x6f, 2, 0xff, 0xff])
"""Events of IPMI 2.0, section 42.2: the bytes after the timestamp."""


@pytest.fixture(scope="module")
def machine(sandbox):
    sandbox.path("/bmc").mkdir()
    sandbox.path("/bmc/read").write_text(READ)
    sandbox.path("/bmc/lan.conf").write_text(bmc.LAN_CONF.format(
        node="bob", address="127.0.0.1", number=2, directory="/bmc", user="admin",
        operator="operator", operators_number=bmc.OPERATORS_NUMBER, password="hidden"))
    install_password_script(sandbox)
    sandbox.run(["sh", "-ec", """
        ip link set lo up
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=bmc -keyout /bmc/key -out /bmc/crt
        cat /bmc/key /bmc/crt >/bmc/pem"""], timeout=LIMIT, check=True)
    return sandbox


def read(machine, script, agent="fence_ipmi", **parameters):
    pairs = "".join(f'<nvpair id="{name}" name="{name}" value="{value}"/>' for name, value in {
        "ip": "127.0.0.1", "username": "operator", "node": "bob",
        "password_script": "/etc/mailha/bmc-password", **parameters}.items())
    machine.path("/bmc/cib.xml").write_text(
        '<cib><configuration><crm_config/><nodes><node id="2" uname="bob"/></nodes><resources>'
        '<primitive id="bmc" class="stonith" '
        f'type="{agent}"><instance_attributes id="given">{pairs}</instance_attributes></primitive>'
        "</resources><constraints/></configuration></cib>")
    result = machine.run(["sh", "-c", script], timeout=LIMIT)
    assert result.stdout and "hidden" not in result.stdout + result.stderr, result.stderr
    return json.loads(result.stdout)


def by_ipmi(machine, *events, supply=0, has_sensors=True):
    """supply: the state of the power supply's sensor; 0 is "present", and 1 is "failure"."""
    sensor = [f"main_sdr_add 0x20 {as_hex(POWER_SUPPLY)}", "sensor_add 0x20 0 2 0x08 0x6f",
              "sensor_set_event_support 0x20 0 2 enable scanning per-state"
              + " 000000001111111" * 4,
              f"sensor_set_bit 0x20 0 2 {supply} 1 0"]
    machine.path("/bmc/simulation").write_text("\n".join([
        "mc_setbmc 0x20", "mc_add 0x20 0 has-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02",
        "sel_enable 0x20 1000 0x0a", *sensor * has_sensors,
        *(f"sel_add 0x20 0x02 {as_hex(struct.pack('<I', 0) + event)}" for event in events),
        "mc_enable 0x20", ""]))
    return read(machine, IPMI)


def test_power_off_and_wrong_password_are_not_errors(machine):
    part = by_ipmi(machine, POWER_OFF, WRONG_PASSWORD)
    assert (part["state"], part["faults"], part["events"]) == ("ok", [], []), part


def test_failed_power_supply_is_a_fault(machine):
    part = by_ipmi(machine, POWER_INPUT_LOST, supply=1)
    assert (part["state"], part["faults"]) == ("warning", ["PS2 Status: Failure"]), part
    assert [event["text"] for event in part["events"]] == ["PS2 Status: Power input lost"]


def test_logged_memory_error_is_a_warning(machine):
    part = by_ipmi(machine, MEMORY_ERROR, POWER_OFF)
    assert part["state"] == "warning" and "Uncorrectable error" in part["text"], part
    assert [abs(event["time"] - time.time()) < LIMIT for event in part["events"]] == [True]


def test_bmc_without_sensors_is_unknown(machine):
    part = by_ipmi(machine, has_sensors=False)
    assert part["state"] == "unknown" and "the BMC's web interface" in part["text"], part


def test_bmc_that_does_not_answer_is_unknown(machine):
    part = read(machine, "python3 /bmc/read")
    assert part["state"] == "unknown"
    assert "the BMC of bob: the BMC does not respond; check the address" in part["text"]


def test_wrong_password_is_unknown(machine):
    by_ipmi(machine)
    part = read(machine, IPMI, password_script="", password="wrong")
    assert part["state"] == "unknown" and "Incorrect password" in part["text"], part


def test_missing_pyghmi_is_unknown(machine):
    part = read(machine, "unshare --mount sh -ec 'mount -t tmpfs none "
                "/usr/lib/python3/dist-packages/pyghmi; python3 /bmc/read'")
    assert part["state"] == "unknown" and "install the python3-pyghmi package" in part["text"], part


def by_redfish(machine, *entries, supply="OK", system="OK", **more):
    root = "/redfish/v1/"
    pages = {
        "Systems/1": {"Status": {"Health": system}, **more, "Links": {
            "ManagedBy": [{"@odata.id": root + "Managers/1"}],
            "Chassis": [{"@odata.id": root + "Chassis/1"}]}},
        "Chassis/1": {"Power": {"@odata.id": root + "Power"}},
        "Power": {"PowerSupplies": [
            {"Name": "PS1", "Status": {"Health": supply, "State": "Enabled"}},
            {"Name": "PS2", "Status": {"Health": "Critical", "State": "Absent"}}]},
        "Logs/1/Entries": {"Members": [
            {"Created": datetime.now(timezone.utc).isoformat(timespec="seconds"),
             "Severity": severity, "Message": text} for severity, text in entries]}}
    by_uri = {root + path: page for path, page in pages.items()}
    machine.path("/bmc/redfish").write_text(
        REDFISH.replace("\nclass ", f"\nPAGES.update({by_uri})\nclass ") + "print(child)")
    fingerprint = machine.run(["openssl", "x509", "-in", "/bmc/pem", "-noout", "-fingerprint",
                               "-sha256"], timeout=LIMIT).stdout.strip().partition("=")[2]
    return read(machine, """
        python3 /bmc/redfish >/bmc/pid 2>/bmc/log; python3 /bmc/read
        kill $(cat /bmc/pid); while ss -Htln sport 8443 | grep -q .; do :; done""",
                "fence_bmc_redfish", ipport=8443, certificate_sha256=fingerprint,
                systems_uri=root + "Systems/1")


def test_redfish_power_on_and_empty_bay_are_not_errors(machine):
    part = by_redfish(machine, ("OK", "System is turning on"))
    assert (part["state"], part["faults"], part["events"]) == ("ok", [], []), part


def test_redfish_reports_failed_supply_of_healthy_system(machine):
    part = by_redfish(machine, ("Critical", "Memory error, DIMM A2"), ("OK", "System is on"),
                      supply="Critical")
    assert (part["state"], part["faults"]) == ("warning", ["PS1: Critical"]), part
    assert [event["text"] for event in part["events"]] == ["Memory error, DIMM A2"]


@pytest.mark.parametrize("system, state", [("Warning", "warning"), ("Unknown", "unknown")])
def test_redfish_health_that_pyghmi_fails_on_is_never_ok(machine, system, state):
    part = by_redfish(machine, system=system)
    assert part["state"] == state and "sensors cannot be read" in part["text"], part


def test_redfish_system_that_reports_no_health_is_unknown(machine):
    healthy = {"Status": {"Health": "OK"}}
    part = by_redfish(machine, system="Unknown", ProcessorSummary=healthy, MemorySummary=healthy,
                      PCIeDevices=[], PCIeFunctions=[])
    assert part["state"] == "unknown" and "does not report the health" in part["text"], part
