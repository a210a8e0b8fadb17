# SPDX-License-Identifier: GPL-2.0-or-later
"""The predictions of ``mailha prove`` match the behaviour of a real cluster.

The command predicts the effect of a fault on the running cluster, and the test then injects that
fault. The agent of two grouped resources logs their events in the words of the prediction.
"""

from __future__ import annotations

import json
import re
import subprocess
import time
from typing import Callable, Dict, Iterator, List, Optional, Tuple

import pytest
from chassis import orders
from waiting import wait_for

from failover import configuration
from twonode.chassislog import IPMI
from twonode.enter import CommandFailed
from twonode.lab import Lab, LabError
from twonode.plan import BMC_USER

pytestmark = pytest.mark.weekly

LIMIT = 240.0

FIRMWARE_SECONDS = 5.0

LOG = "/var/log/things"

AGENT = f"""#!/bin/sh
thing=$OCF_RESOURCE_INSTANCE
state=/run/thing-$thing
note() {{ echo "$(date +%s.%N) $thing $* on $(uname -n)" >>{LOG}; }}
case $1 in
start)
    if [ -e "$state.broken" ]; then note fails to start; exit 1; fi
    [ -e "$state" ] || note starts
    touch "$state" ;;
stop)
    [ -e "$state" ] || exit 0
    if [ -e "$state.stuck" ]; then note fails to stop; exit 1; fi
    rm "$state"
    note stops ;;
monitor)
    [ -e "$state" ] || exit 7
    [ ! -e "$state.stuck" ] ;;
meta-data)
    cat <<END
<?xml version="1.0"?>
<resource-agent name="thing" version="1"><version>1.1</version><parameters/><actions>
<action name="start" timeout="20s"/><action name="stop" timeout="20s"/>
<action name="monitor" timeout="20s" interval="2s"/><action name="meta-data" timeout="5s"/>
</actions></resource-agent>
END
esac
"""

CLUSTER = """
primitive disk ocf:test:thing op monitor interval=2s
primitive db ocf:test:thing op monitor interval=2s
group service disk db
location home service 50: alice
location one fence_alice -inf: alice
location two fence_bob -inf: bob
property stonith-enabled=true stonith-timeout=60s
rsc_defaults resource-stickiness=200 migration-threshold=3 failure-timeout=10min
"""

DEVICE = """
primitive fence_{node} stonith:fence_ipmi params ip={address} username={user} \\
    password_script=/etc/mailha/bmc-password node={node} pcmk_host_list={node} {more}
"""

Injection = Callable[[Lab], object]


def break_resource(resource: str, *, how: str = "", dies: bool = True) -> Injection:
    """Return a function that crashes or hangs a resource on alice. how: its later behaviour."""
    state = f"/run/thing-{resource}"
    command = (f"touch {state}.{how}; " if how else "") + (f"rm {state}" if dies else ":")
    return lambda lab: lab.execute("alice", ["sh", "-c", command], timeout=LIMIT)


def reboot(lab: Lab) -> None:
    """Shut alice down cleanly, and power it on again."""
    lab.shutdown("alice")
    lab.poweron("alice")


FAULTS: Dict[str, Injection] = {
    "crash:disk@alice": break_resource("disk"),
    "broken:db@alice": break_resource("db", how="broken"),
    "hang:db@alice": break_resource("db", how="stuck", dies=False),
    "power:alice": lambda lab: lab.poweroff("alice"),
    "power:bob": lambda lab: lab.poweroff("bob"),
    "cut:alice": lambda lab: lab.cut("alice"),
    "reboot:alice": reboot,
    "power+bmc:alice": lambda lab: lab.pull_plug("alice"),
    "device:fence_alice,power:alice": lambda lab: lab.pull_plug("alice"),
}
"""The faults, each with the function that injects it."""


@pytest.fixture(scope="module")
def shared(make_lab: Callable[..., Lab]) -> Lab:
    """Return a cluster that runs a group of two."""
    lab = make_lab(post_seconds=FIRMWARE_SECONDS, provision=[configuration.install_secret])
    for node in ("alice", "bob"):
        lab.execute(node, ["mkdir", "-p", "/usr/lib/ocf/resource.d/test"], timeout=LIMIT)
        lab.copy_in(node, "/usr/lib/ocf/resource.d/test/thing", AGENT.encode(), 0o755)
    # In a split, alice is fenced at once, and bob after 8 s.
    devices = "".join(DEVICE.format(node=node, address=lab.bmc(node).address, user=BMC_USER,
                                    more=more)
                      for node, more in (("alice", ""), ("bob", "pcmk_delay_base=8s")))
    lab.execute("alice", ["crm", "-F", "configure", "load", "update", "-"],
                input=devices + CLUSTER, timeout=LIMIT, check=True)
    return lab


@pytest.fixture
def lab(shared: Lab) -> Iterator[Lab]:
    """Return the healthy cluster, with the group on alice and empty logs."""
    lab = shared
    # Clean up first, because a resource does not return to a node where its start has failed.
    run(lab, "crm_resource --cleanup; crm_standby -N bob -v on; crm_resource --wait; "
        "crm_standby -N bob -D; crm_resource --wait")
    wait_for("the group on alice", lambda: "alice" in run(
        lab, "crm_resource --locate --quiet --resource db"))
    for node in ("alice", "bob"):
        lab.execute(node, ["rm", "-f", LOG], timeout=LIMIT)
    yield lab
    lab.heal("alice")
    if lab.status()["nodes"]["alice"]["power"] == "off":
        lab.plug_in("alice")
        # Alice is not fenced yet. One fencing must succeed, and that powers the node on.
        wait_for("a fencing that succeeds", lambda: lab.execute(
            "bob", ["stonith_admin", "--reboot", "alice"], timeout=LIMIT, check=False
        ).returncode == 0)
    wait_for("both nodes", lambda: all_online(lab))
    run(lab, "rm -f /run/thing-*.broken /run/thing-*.stuck")


def all_online(lab: Lab) -> bool:
    """Return True if every node sees all nodes online. A node that is being fenced sees none."""
    try:
        return all(lab.online(node) == set(lab.plan.nodes) for node in lab.plan.nodes)
    except (LabError, CommandFailed, subprocess.TimeoutExpired):
        return False


def run(lab: Lab, command: str, node: str = "alice") -> str:
    """Run a command on a node; return what it printed."""
    return lab.execute(node, ["sh", "-c", command], timeout=LIMIT).stdout


def predicted(lab: Lab, fault: str) -> List[str]:
    """Return the events that `mailha prove` predicts for the two resources."""
    output = run(lab, f"mailha prove --trace {fault}")
    assert "=> " in output, output
    return re.findall(r"^ +((?:db|disk) (?:starts|stops|fails to \w+) on \w+)$", output,
                      re.MULTILINE)


def observed(lab: Lab) -> Optional[List[str]]:
    """Return the logged events; None while a node with power does not respond."""
    lines: List[Tuple[float, str]] = []
    for node, facts in lab.status()["nodes"].items():
        if facts["power"] != "off":
            try:
                noted = run(lab, f"cat {LOG} 2>/dev/null || true", node)
            except (LabError, CommandFailed, subprocess.TimeoutExpired):
                return None
            for line in noted.splitlines():
                when, _, what = line.partition(" ")
                lines.append((float(when), what))
    return [what for _, what in sorted(lines)]


@pytest.mark.parametrize("fault", FAULTS)
def test_cluster_behaves_as_predicted(lab: Lab, fault: str) -> None:
    expected = predicted(lab, fault)
    began = time.time()
    FAULTS[fault](lab)
    if expected:
        wait_for(f"{expected}", lambda: observed(lab) == expected)
        run(lab, "crm_resource --wait", expected[-1].rpartition(" ")[2])
    elif fault == "power:bob":
        wait_for("bob to be fenced", lambda: any(
            who == IPMI for who, _ in orders(lab, "bob", began)))
    else:
        wait_for("a fencing that fails", lambda: 'status="failed"' in run(
            lab, "stonith_admin --history alice --verbose --output-as=xml", "bob"))
    assert wait_for("the nodes", lambda: [observed(lab)] if observed(lab) is not None else None) \
        == [expected]


def test_check_names_fault_that_leaves_service_down(lab: Lab) -> None:
    document = json.loads(run(lab, "mailha check --json || true"))
    faults = [(finding["level"], finding["found"]) for finding in document["findings"]
              if finding["check"] in ("fault", "faults-not-played")]
    assert faults == [("note", "after this failure, a service stays down: alice and its BMC lose "
                       "power (if the BMCs have no separate power supply)")]
