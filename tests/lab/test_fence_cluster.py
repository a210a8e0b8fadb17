# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_ipmi and fence_racadm as Pacemaker's fence devices, verified by the chassis log.

The tests compare Pacemaker's fencing history with the lab's power log. They use examples/fencing
with the lab's addresses, or a single device.
"""

from __future__ import annotations

import calendar
import json
import re
import subprocess
import time
from pathlib import Path
from typing import Callable, Dict, Iterator, List, NamedTuple, Set
from xml.etree import ElementTree

import pytest
from chassis import orders
from waiting import wait_for

from failover import configuration
from twonode import bmc, idracaccess
from twonode import redfish as redfish_service
from twonode.chassislog import IDRAC, IPMI, POWER
from twonode.lab import Lab
from twonode.plan import BMC_PASSWORD, BMC_USER

pytestmark = [pytest.mark.each_debian, pytest.mark.weekly]

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"

AGENTS = {"fence_ipmi": "password_script=/etc/mailha/bmc-password",
          "fence_racadm": (f"identity_file={idracaccess.KEY} "
                           f"known_hosts_file={idracaccess.KNOWN_HOSTS}")}
"""Each agent, and how it logs in here."""

SECTIONS = ("resources", "constraints", "fencing-topology")

FENCING_LIMIT = 150.0
"""Seconds for one requested fencing. An unresponsive level takes 10 s."""

FIRMWARE_SECONDS = 5.0

REDFISH = "redfish"
"""The name of the Redfish service in the chassis log."""

MAKE_CERTIFICATE = """
mkdir /redfish
cd /redfish
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 30 \\
    -subj /CN=bmc -keyout key -out certificate
cat certificate key > both
"""


class Fencing(NamedTuple):
    """An entry in Pacemaker's fencing history."""

    client: str         # the program that requested it
    target: str
    action: str
    status: str
    delegate: str       # the node that executed it
    completed: float    # seconds since the epoch, with microseconds if Pacemaker reports them


@pytest.fixture(scope="module")
def lab(make_lab: Callable[..., Lab]) -> Lab:
    """Return two nodes with the credentials of the examples, but without fence devices."""
    lab = make_lab(post_seconds=FIRMWARE_SECONDS, provision=[configuration.install_secret])
    load(lab, "property stonith-enabled=true stonith-timeout=120s")
    return lab


@pytest.fixture
def empty(lab: Lab) -> Iterator[Lab]:
    """Return the lab without devices; afterwards, bring both nodes back into the cluster."""
    root = ElementTree.fromstring(crm(lab, "cibadmin", "--query", "--scope", "configuration"))
    for section in SECTIONS:
        for element in root.findall(section):
            element.clear()
    crm(lab, "cibadmin", "--replace", "--scope", "configuration", "--xml-pipe",
        text=ElementTree.tostring(root, encoding="unicode"))
    crm(lab, "crm_resource", "--cleanup")
    wait_for("the fencer to know no device", lambda: registered(lab, "alice") == set())
    yield lab
    for node, facts in lab.status()["nodes"].items():
        if facts["ipmi_suspended"]:
            lab.resume_ipmi(node)
        if facts["power"] == "off":
            lab.poweron(node)
    lab.wait_online()


def crm(lab: Lab, *argv: str, node: str = "alice", text: str = "", check: bool = True) -> str:
    """Run a command of the cluster on a node; return what it printed."""
    result = lab.execute(node, list(argv), timeout=FENCING_LIMIT, input=text, check=check)
    return result.stdout + result.stderr


def load(lab: Lab, text: str) -> None:
    """Add a configuration in crmsh syntax to the CIB."""
    crm(lab, "crm", "-F", "configure", "load", "update", "-", text=text + "\n")


def device(lab: Lab, name: str, agent: str, bmc_of: str, **parameters: str) -> str:
    """Return the crmsh definition of a device for the BMC of a node."""
    more = " ".join(f"{key}={value}" for key, value in parameters.items())
    login = AGENTS.get(agent, "password_script=/etc/mailha/bmc-password lanplus=1 cipher=3")
    return (f"primitive {name} stonith:{agent} params ip={lab.bmc(bmc_of).address} "
            f"username={BMC_USER} {login} {more} op start timeout=60s interval=0s "
            f"op monitor interval=120s timeout=60s")


def registered(lab: Lab, node: str) -> Set[str]:
    """Return the devices that a node's fencer knows."""
    return names(crm(lab, "stonith_admin", "--list-registered", node=node, check=False))


def can_fence(lab: Lab, target: str, asked: str) -> Set[str]:
    """Return the devices with which a node's fencer would fence another one."""
    return names(crm(lab, "stonith_admin", "--list", target, node=asked, check=False))


def names(listed: str) -> Set[str]:
    """Return the devices that stonith_admin lists, one a line."""
    lines = [line.strip() for line in listed.splitlines()]
    return {line for line in lines if re.fullmatch(r"[a-z]\w*", line)}


def started(lab: Lab) -> Dict[str, str]:
    """Return the node on which each healthy device runs."""
    root = ElementTree.fromstring(crm(lab, "crm_mon", "-1", "--output-as=xml"))
    return {str(resource.get("id")): str(node.get("name")) for resource in root.iter("resource")
            if resource.get("role") == "Started" and resource.get("failed") == "false"
            and resource.get("pending") is None for node in resource.iter("node")}


def history(lab: Lab, target: str, asked: str) -> List[Fencing]:
    """Return the fencings of a target that these tests requested, from the history on a node.

    The cluster also requests the fencing of a lost node. Pacemaker merges that request with the
    running one, and records both.
    """
    # Without --verbose, stonith_admin omits failed attempts.
    output = lab.execute(asked, ["stonith_admin", "--history", target, "--verbose",
                                 "--output-as=xml"], timeout=60).stdout
    root = ElementTree.fromstring(output)
    fencings = [Fencing(*(str(event.get(name)) for name in
                          ("client", "target", "action", "status", "delegate")),
                        completed=moment(str(event.get("completed"))))
                for event in root.iter("fence_event")]
    return [fencing for fencing in fencings if fencing.client.startswith("stonith_admin")]


def moment(text: str) -> float:
    """Convert a timestamp of Pacemaker to seconds since the epoch. The nodes use UTC."""
    match = re.match(r"(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d)(\.\d+)?", text)
    if match:
        return calendar.timegm(time.strptime(match[1], "%Y-%m-%d %H:%M:%S")) + float(match[2] or 0)
    return float(calendar.timegm(time.strptime(text)))      # before 2.1, as ctime


def assert_one_reboot(lab: Lab, target: str, asked: str, since: float) -> None:
    """Assert that Pacemaker has recorded one reboot, and that the power log matches it."""
    fencings = [fencing
                for fencing in history(lab, target, asked) if fencing.completed >= since - 1]
    assert [fencing[1:5] for fencing in fencings] == [(target, "reboot", "success", asked)]
    log = lab.chassis_log(target, since)
    off, on = ([entry.when for entry in log if (entry.who, entry.what) == (POWER, state)]
               for state in ("off", "on"))
    assert len(off) == len(on) == 1 and off[0] < on[0], log
    # Pacemaker of Debian 11 reports whole seconds.
    assert on[0] < fencings[0].completed + 1, (log, fencings)
    readings = [entry for entry in log if entry.what == "read off" and entry.when < on[0]]
    assert len(readings) >= 2 and readings[-1].when - readings[0].when >= 0.5, log


def topology(lab: Lab) -> str:
    """Return examples/fencing/topology.crm, adapted to the lab."""
    text = configuration.adapt((EXAMPLES / "fencing/topology.crm").read_text(), lab.plan)
    return text + "".join(f"location fence_{node}_not_on_{node} fence_{node} -inf: {node}\n"
                          for node in lab.plan.nodes)


@pytest.mark.weekly
def test_device_without_node_or_list_matches_any_target(empty: Lab) -> None:
    """With `node`, the device's status check applies to that node only."""
    load(empty, "\n".join([device(empty, "peer", "fence_ipmilan", "bob"),
                           device(empty, "open", "fence_ipmi", "bob"),
                           device(empty, "closed", "fence_ipmi", "bob", node="bob"),
                           device(empty, "closed_ssh", "fence_racadm", "bob", node="bob")]))
    all_devices = {"peer", "open", "closed", "closed_ssh"}
    wait_for("all devices", lambda: set(started(empty)) == all_devices)
    begin = time.time()
    assert can_fence(empty, "bob", asked="alice") == all_devices
    assert can_fence(empty, "alice", asked="bob") == {"peer", "open"}
    # Each device has queried bob's BMC, or has refused to.
    assert {entry.who for entry in empty.chassis_log("bob", begin)} == {IPMI, IDRAC}
    assert empty.chassis_log("alice", begin) == []


def test_device_with_wrong_host_list_fences_no_node(empty: Lab) -> None:
    """Bob's BMC is listed for alice. fence_ipmilan would power off bob and report alice as off."""
    load(empty, device(empty, "mistyped", "fence_ipmi", "bob", node="bob",
                       pcmk_host_list="alice") + "\nlocation away mistyped -inf: alice")
    wait_for("the device", lambda: started(empty) == {"mistyped": "bob"})
    begin = time.time()
    failed = empty.execute("bob", ["stonith_admin", "--reboot", "alice"], timeout=FENCING_LIMIT,
                           check=False)
    assert failed.returncode != 0
    assert [fencing.status for fencing in history(empty, "alice", "bob")
            if fencing.completed >= begin - 1] == ["failed"]
    journal = crm(empty, "journalctl", "--no-pager", "-o", "cat", f"--since=@{int(begin)}",
                  node="bob")
    assert re.search(r"requested for node alice, but the BMC at \S+ belongs to node bob",
                     journal)
    assert "timed out" not in journal
    for node in empty.plan.nodes:
        assert orders(empty, node, begin) == []
    assert empty.online("alice") == {"alice", "bob"}


@pytest.mark.release
@pytest.mark.each_debian
def test_second_level_fences_if_ipmi_is_unresponsive(empty: Lab) -> None:
    load(empty, topology(empty))
    wait_for("all devices", lambda: len(started(empty)) == 4)
    empty.suspend_ipmi("bob")
    begin = time.time()
    crm(empty, "stonith_admin", "--reboot", "bob")
    assert orders(empty, "bob", begin) == [
        (IDRAC, "power off"), (POWER, "off"), (IDRAC, "power on"), (POWER, "on")]
    assert orders(empty, "alice", begin) == []
    assert_one_reboot(empty, "bob", "alice", begin)
    # No command of level 1 may take effect when IPMI responds again.
    empty.resume_ipmi("bob")
    wait_for("IPMI", lambda: "is on" in empty.ipmitool("bob", "power", "status",
                                                       check=False).stdout)
    assert (IPMI, "power off") not in orders(empty, "bob", begin)


@pytest.mark.release
def test_both_feeds_are_off_before_either_is_on(empty: Lab) -> None:
    """As in examples/fencing/power-feeds. Two devices for one BMC simulate the power strips."""
    feeds = [device(empty, name, "fence_ipmi", "bob", node="bob", pcmk_host_list="bob")
             for name in ("feed_a", "feed_b")]
    load(empty, "\n".join([*feeds, "location a feed_a -inf: bob", "location b feed_b -inf: bob",
                           "fencing_topology bob: feed_a,feed_b"]))
    wait_for("both devices", lambda: started(empty) == {"feed_a": "alice", "feed_b": "alice"})
    begin = time.time()
    crm(empty, "stonith_admin", "--reboot", "bob")
    assert orders(empty, "bob", begin) == [
        (IPMI, "power off"), (POWER, "off"), (IPMI, "power on"), (POWER, "on")]
    # The second device also logs success, although the node is already off.
    journal = crm(empty, "journalctl", "--no-pager", "-o", "cat", f"--since=@{int(begin)}")
    assert re.findall(r"^action=(off|on) node=bob .*result=ok ", journal, re.MULTILINE) == [
        "off", "off", "on", "on"]
    assert [fencing.status for fencing in history(empty, "bob", "alice")
            if fencing.completed >= begin - 1] == ["success"]


@pytest.fixture(scope="module")
def redfish(lab: Lab) -> Iterator[Dict[str, "subprocess.Popen[bytes]"]]:
    """Add Redfish to every BMC; return the server processes by node."""
    lab.client("sh", "-ec", MAKE_CERTIFICATE)
    lab.client("tee", "/redfish/service.py", input=Path(redfish_service.__file__).read_text())
    lab.client("tee", "/redfish/manners",
               input=json.dumps({"user": BMC_USER, "password": BMC_PASSWORD}))
    with lab.door("outside") as door:
        services = {node: door.popen(
            ["/usr/bin/python3", "-IS", "/redfish/service.py", "--address", lab.bmc(node).address,
             "--port", "443", "--certificate", "/redfish/both", "--manners", "/redfish/manners",
             "--chassis", f"{bmc.DIRECTORY}/{node}/chassis {REDFISH}"],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) for node in lab.plan.nodes}
    for service in services.values():
        assert service.stdout is not None and service.stdout.readline() == b"ready\n"
    yield services
    for service in services.values():
        service.kill()
        service.wait()


def fingerprint(lab: Lab, node: str) -> str:
    """Return the fingerprint of a BMC's certificate, by the method in the manual."""
    output = crm(lab, "fence_bmc_redfish", "-o", "status", "-a", lab.bmc(node).address, "-l",
                 BMC_USER, check=False)
    match = re.search(r"SHA-256 fingerprint ([0-9A-F:]{95})", output)
    assert match, output
    return match[1]


@pytest.mark.release
@pytest.mark.each_debian
def test_redfish_fences_and_ipmi_is_the_fallback(
        empty: Lab, redfish: Dict[str, "subprocess.Popen[bytes]"]) -> None:
    text = (EXAMPLES / "fencing/redfish.crm").read_text().replace(
        "username=fencing password_script", f"username={BMC_USER} password_script")
    for node, digit in (("bob", "0"), ("alice", "1")):
        text = text.replace(digit * 64, fingerprint(empty, node))
    load(empty, configuration.adapt(text, empty.plan) + "".join(
        f"location fence_{node}_not_on_{node} fence_{node} -inf: {node}\n"
        for node in empty.plan.nodes))
    wait_for("all devices", lambda: len(started(empty)) == 4)
    for who in (REDFISH, IPMI):
        begin = time.time()
        crm(empty, "stonith_admin", "--reboot", "bob")
        assert orders(empty, "bob", begin) == [
            (who, "power off"), (POWER, "off"), (who, "power on"), (POWER, "on")]
        assert orders(empty, "alice", begin) == []
        assert_one_reboot(empty, "bob", "alice", begin)
        redfish["bob"].kill()
        empty.wait_online()
