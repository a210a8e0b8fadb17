# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha prove`` beside the cluster that it speaks of: the same fault, and the same course.

Foretold by the command on the running cluster, then done to it. What two resources in a group go
through is written down by their agent in the words in which the command foretells it.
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

pytestmark = pytest.mark.slow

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

Do = Callable[[Lab], object]


def hurt(resource: str, *, how: str = "", dies: bool = True) -> Do:
    """Return what lets a resource on alice die or hang, and what it does from then on."""
    state = f"/run/thing-{resource}"
    command = (f"touch {state}.{how}; " if how else "") + (f"rm {state}" if dies else ":")
    return lambda lab: lab.execute("alice", ["sh", "-c", command], timeout=LIMIT)


def reboot(lab: Lab) -> None:
    """Let alice shut down in good order, and come back."""
    lab.shutdown("alice")
    lab.poweron("alice")


FAULTS: Dict[str, Do] = {
    "crash:db@alice": hurt("db"),
    "crash:disk@alice": hurt("disk"),
    "broken:db@alice": hurt("db", how="broken"),
    "hang:db@alice": hurt("db", how="stuck", dies=False),
    "power:alice": lambda lab: lab.poweroff("alice"),
    "power:bob": lambda lab: lab.poweroff("bob"),
    "cut:alice": lambda lab: lab.cut("alice"),
    "reboot:alice": reboot,
    "power+bmc:alice": lambda lab: lab.pull_plug("alice"),
    "device:fence_alice,power:alice": lambda lab: lab.pull_plug("alice"),
}
"""What is foretold, and how it is done."""

LIKE_ANOTHER = ("crash:disk@alice", "power:bob", "reboot:alice", "device:fence_alice,power:alice")
"""Those of which another one has the whole way of the cluster, on the other node or resource."""


@pytest.fixture(scope="module")
def shared(make_lab: Callable[..., Lab]) -> Lab:
    """Return a cluster that runs a group of two."""
    lab = make_lab(post_seconds=FIRMWARE_SECONDS, provision=[configuration.install_secret])
    for node in ("alice", "bob"):
        lab.execute(node, ["mkdir", "-p", "/usr/lib/ocf/resource.d/test"], timeout=LIMIT)
        lab.copy_in(node, "/usr/lib/ocf/resource.d/test/thing", AGENT.encode(), 0o755)
    # Who is alone shoots alice at once, and bob 8 s later.
    devices = "".join(DEVICE.format(node=node, address=lab.bmc(node).address, user=BMC_USER,
                                    more=more)
                      for node, more in (("alice", ""), ("bob", "pcmk_delay_base=8s")))
    lab.execute("alice", ["crm", "-F", "configure", "load", "update", "-"],
                input=devices + CLUSTER, timeout=LIMIT, check=True)
    return lab


@pytest.fixture
def lab(shared: Lab) -> Iterator[Lab]:
    """Return it healthy, with the group on alice and nothing noted yet."""
    lab = shared
    # First forgiven, or alice would not get back what has failed to start there.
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
        # Nobody has been able to fence her yet. That has to succeed once, and it powers her on.
        wait_for("a fencing that succeeds", lambda: lab.execute(
            "bob", ["stonith_admin", "--reboot", "alice"], timeout=LIMIT, check=False
        ).returncode == 0)
    wait_for("both nodes", lambda: is_whole(lab))
    run(lab, "rm -f /run/thing-*.broken /run/thing-*.stuck")


def is_whole(lab: Lab) -> bool:
    """Tell whether every node sees every node online; one that is just fenced again sees none."""
    try:
        return all(lab.online(node) == set(lab.plan.nodes) for node in lab.plan.nodes)
    except (LabError, CommandFailed, subprocess.TimeoutExpired):
        return False


def run(lab: Lab, command: str, node: str = "alice") -> str:
    """Run a command on a node; return what it printed."""
    return lab.execute(node, ["sh", "-c", command], timeout=LIMIT).stdout


def foretold(lab: Lab, fault: str) -> List[str]:
    """Return what the command says that the two resources will go through."""
    said = run(lab, f"mailha prove --trace {fault}")
    assert "=> " in said, said
    return re.findall(r"^ +((?:db|disk) (?:starts|stops|fails to \w+) on \w+)$", said, re.MULTILINE)


def seen(lab: Lab) -> Optional[List[str]]:
    """Return what they have gone through; nothing while a node that has power cannot say it."""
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


@pytest.mark.parametrize("fault", [
    pytest.param(fault, marks=[pytest.mark.matrix] if fault in LIKE_ANOTHER else [])
    for fault in FAULTS])
def test_the_cluster_does_what_was_foretold(lab: Lab, fault: str) -> None:
    expected = foretold(lab, fault)
    began = time.time()
    FAULTS[fault](lab)
    if expected:
        wait_for(f"{expected}", lambda: seen(lab) == expected)
        run(lab, "crm_resource --wait", expected[-1].rpartition(" ")[2])
    elif fault == "power:bob":
        wait_for("bob to be fenced", lambda: any(
            who == IPMI for who, _ in orders(lab, "bob", began)))
    else:
        wait_for("a fencing that fails", lambda: 'status="failed"' in run(
            lab, "stonith_admin --history alice --verbose --output-as=xml", "bob"))
    assert wait_for("the nodes", lambda: [seen(lab)] if seen(lab) is not None else None) \
        == [expected]


def test_a_check_names_the_fault_after_which_something_stays_down(lab: Lab) -> None:
    document = json.loads(run(lab, "mailha check --json || true"))
    played = [(each["level"], each["found"]) for each in document["findings"]
              if each["check"] in ("fault", "faults-not-played")]
    assert played == [("note", "after this failure a service stays down: alice and its BMC lose "
                       "power (if the BMCs have no separate power supply)")]
