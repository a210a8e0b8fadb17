# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:cyrus-storage in a running cluster: a node with a wrong disk never becomes active.

Cyrus is replaced by a unit that creates missing directories, as Cyrus does. Everything else is real
and follows the example: a lost node is fenced through its BMC, and reboots.
ocf:heartbeat:Filesystem treats any mount at its directory as its disk. The group has no
fencing-guard, because that would unmount the wrong disk first.
"""

from __future__ import annotations

import functools
import inspect
import re
import subprocess
from pathlib import Path
from typing import Callable, Dict, Generator, List
from xml.etree import ElementTree

import dead_server
import pytest

from failover import configuration
from twonode.lab import Lab
from twonode.plan import BMC_USER
from waiting import wait_for

pytestmark = [pytest.mark.each_debian, pytest.mark.weekly]

SPOOL = "/var/spool/cyrus"
MAIL = f"{SPOOL}/data/mail"

IMAPD_CONF = f"""
configdirectory: {SPOOL}/conf
partition-default: {SPOOL}/data
metapartition-default: {SPOOL}/meta
"""

STANDIN = f"""
[Unit]
Description=Stand-in for Cyrus: creates missing directories, and writes mail
[Service]
ExecStart=/bin/sh -c 'mkdir -p {SPOOL}/data {SPOOL}/meta; while :; do date >>{MAIL}; sleep 1; done'
"""

CONFIGURATION = f"""
property stonith-enabled=true stonith-timeout=120s
rsc_defaults migration-threshold=1
primitive disk ocf:heartbeat:Filesystem params device=/dev/san-cyrus directory={SPOOL} \
    fstype=ext4 op start timeout=60s op stop timeout=60s op monitor interval=300s timeout=40s
primitive storage ocf:mailha:cyrus-storage op start timeout=60s op stop timeout=20s \
    op monitor interval=3s timeout=30s
primitive imap systemd:cyrus-standin op start timeout=60s op stop timeout=60s \
    op monitor interval=10s timeout=40s
group cyrus disk storage imap
location first cyrus 100: alice
"""

FENCE = f"""
primitive fence_{{node}} stonith:fence_ipmi params ip={{address}} username={BMC_USER} \
    password_script=/etc/mailha/bmc-password node={{node}} pcmk_host_list={{node}} \
    meta migration-threshold=INFINITY op start timeout=60s op monitor interval=120s timeout=60s
location fence_{{node}}_not_there fence_{{node}} -inf: {{node}}
"""

RECORD = "/var/tmp/record"
"""The file on bob that records the requests to the wrong disk."""


def provision(node: str, disk: Path) -> None:
    """Give a node its Cyrus, before it boots."""
    for path, text in (("etc/imapd.conf", IMAPD_CONF),
                       ("etc/systemd/system/cyrus-standin.service", STANDIN),
                       ("usr/local/sbin/dead_server", inspect.getsource(dead_server))):
        (disk / path).parent.mkdir(parents=True, exist_ok=True)
        (disk / path).write_text(text)
    (disk / SPOOL.lstrip("/")).mkdir(parents=True)
    configuration.install(disk, [configuration.SECRET])


@pytest.fixture(scope="module")
def lab(make_lab: Callable[..., Lab]) -> Lab:
    """Two nodes with a shared disk that can fence each other, and Cyrus running on alice."""
    lab = make_lab(disks={"cyrus": 64}, provision=[provision], post_seconds=1.0)
    fencing = "".join(FENCE.format(node=node, address=lab.bmc(node).address)
                      for node in ("alice", "bob"))
    lab.execute("bob", ["crm", "-F", "configure", "load", "update", "-"],
                input=fencing + CONFIGURATION, timeout=90)
    wait_for("Cyrus on alice", functools.partial(runs_on, lab, "alice"))
    wait_for("mail", lambda: sh(lab, "alice", f"cat {MAIL} || :"))
    return lab


@pytest.fixture
def wrong_disk(lab: Lab) -> "Generator[subprocess.Popen[bytes], None, None]":
    """Mount an NFS on bob at the mount point of the mail disk, with the same device name.

    Filesystem up to 4.12 checks only the mount point. Later releases (Debian 13) also check the
    name.
    """
    sh(lab, "bob", f": >{RECORD}")
    with lab.door("bob") as door, door.popen(
            ["/usr/bin/python3", "-I", "/usr/local/sbin/dead_server", "/dev/san-cyrus", SPOOL,
             RECORD], stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout is not None and server.stdout.readline() == b"ready\n"
            yield server
        finally:
            server.kill()
            sh(lab, "bob", f"umount -l {SPOOL} 2>/dev/null || :")


def sh(lab: Lab, node: str, script: str) -> str:
    """Run a shell script on a node, assert success, and return its output."""
    return lab.execute(node, ["/bin/sh", "-euc", script], timeout=90).stdout


def state(lab: Lab) -> ElementTree.Element:
    """Return the output of crm_mon on bob, which is never fenced here."""
    return ElementTree.fromstring(sh(lab, "bob", "crm_mon -1 --output-as=xml"))


def places(lab: Lab) -> Dict[str, List[str]]:
    """Return the nodes on which each resource of the group is active."""
    return {str(resource.get("id")): [str(node.get("name")) for node in resource.iter("node")]
            for resource in state(lab).iter("resource")}


def runs_on(lab: Lab, node: str) -> bool:
    """Return True if the whole group runs on this node, and nowhere else."""
    return all(places(lab).get(name) == [node] for name in ("disk", "storage", "imap"))


def idle(lab: Lab) -> bool:
    """Return True if the scheduler plans no action."""
    plan = re.search(r"^Executing cluster transition:(.*)^Revised", sh(
        lab, "bob", "crm_simulate --live-check --simulate"), re.DOTALL | re.MULTILINE | re.I)
    return plan is not None and "*" not in plan.group(1)


def refusals(lab: Lab) -> List[str]:
    """Return the reasons that crm_mon shows for refused starts of the storage on bob."""
    return [str(failure.get("exitreason")) for failure in state(lab).iter("failure")
            if failure.get("node") == "bob" and str(failure.get("op_key")).startswith("storage_")
            and failure.get("task") == "start" and failure.get("exitcode") == "5"]


def fencings(lab: Lab) -> List[str]:
    """Return the fencing history of alice, such as "reboot success"."""
    output = sh(lab, "bob", "stonith_admin --history alice --verbose --output-as=xml")
    return [f"{event.get('action')} {event.get('status')}"
            for event in ElementTree.fromstring(output).iter("fence_event")]


def test_node_with_wrong_disk_refuses_the_group(
        lab: Lab, wrong_disk: "subprocess.Popen[bytes]") -> None:
    before = sh(lab, "alice", f"cat {MAIL}; sync")
    lab.poweroff("alice")
    wait_for("bob's refusal", lambda: refusals(lab))
    # Pacemaker keeps 128 characters of a reason.
    for part in (SPOOL, "fuse.nfs", "/dev/san-cyrus"):
        assert part in refusals(lab)[0], refusals(lab)

    # Alice boots after the fencing, and the group returns to it with all mail.
    wait_for("Cyrus on alice again", functools.partial(runs_on, lab, "alice"))
    assert "reboot success" in fencings(lab)
    assert before and sh(lab, "alice", f"cat {MAIL}").startswith(before)

    # Filesystem has unmounted the wrong disk, and the mount point is empty.
    wrong_disk.wait(timeout=90)
    assert sh(lab, "bob", f"find {SPOOL} -mindepth 1") == ""
    requests = set(map(int, sh(lab, "bob", f"cat {RECORD}").split()))
    assert dead_server.INIT in requests and not requests & dead_server.CHANGES, requests
    assert sh(lab, "bob", "journalctl --quiet --unit=cyrus-standin") == ""

    # The group stays, because bob is banned until a cleanup, regardless of its mounts.
    sh(lab, "bob", "crm_resource --resource cyrus --move --node bob")
    wait_for("an idle cluster", functools.partial(idle, lab))
    assert runs_on(lab, "alice")
    sh(lab, "bob", "crm_resource --resource cyrus --clear")


def test_same_node_with_right_disk_runs_the_group(lab: Lab) -> None:
    """Without this, the previous test would pass with an agent that refuses everything."""
    sh(lab, "bob", "crm_resource --cleanup --resource storage --node bob")
    sh(lab, "bob", "crm_standby --node alice --update on")
    wait_for("Cyrus on bob", functools.partial(runs_on, lab, "bob"))
    assert sh(lab, "bob", f"cat {MAIL}")


def test_monitor_fails_if_disk_is_replaced(lab: Lab) -> None:
    """Only the marker shows where the resource runs, so a manual mount on alice does not count."""
    sh(lab, "alice", f"mount -t tmpfs none {SPOOL}")
    output = sh(lab, "alice", "crm_resource --resource storage --force-check || :")
    assert "not running" in output.lower(), output
    sh(lab, "alice", f"umount {SPOOL}")
    sh(lab, "bob", f"mount -t tmpfs none {SPOOL}")
    wait_for("the failure", lambda: any(
        failure.get("op_key", "").startswith("storage_monitor") and failure.get("exitcode") == "1"
        and "tmpfs" in failure.get("exitreason", "") for failure in state(lab).iter("failure")))
    sh(lab, "bob", "crm_standby --node alice --delete")
    wait_for("Cyrus on alice", functools.partial(runs_on, lab, "alice"))
    assert sh(lab, "alice", f"cat {MAIL}")
