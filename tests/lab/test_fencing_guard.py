# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:fencing-guard in a running cluster, as Pacemaker calls it and shows its answers."""

from __future__ import annotations

import html
from typing import Callable, List
from xml.etree import ElementTree

import pytest

from twonode.lab import Lab
from waiting import wait_for

pytestmark = pytest.mark.each_debian

GUARD = """
property stonith-enabled=false
primitive guard ocf:mailha:fencing-guard op start timeout=60s op stop timeout=20s \
    op monitor interval=3s timeout=20s
"""

MARK = "/run/mailha/fencing-guard/guard"


@pytest.fixture(scope="module")
def lab(make_lab: Callable[..., Lab]) -> Lab:
    """Two nodes without any fencing, and a guard."""
    lab = make_lab()
    lab.wait_online()
    lab.execute("alice", ["crm", "-F", "configure", "load", "update", "-"], input=GUARD,
                timeout=90)
    return lab


def crm(lab: Lab, *words: str) -> str:
    """Run a cluster command on alice."""
    return lab.execute("alice", list(words), timeout=90).stdout


def state(lab: Lab) -> ElementTree.Element:
    """Return what crm_mon shows."""
    return ElementTree.fromstring(crm(lab, "crm_mon", "--output-as=xml"))


def places(lab: Lab) -> List[str]:
    """Return the nodes on which the guard runs without having failed there."""
    return [str(node.get("name")) for resource in state(lab).iter("resource")
            if resource.get("id") == "guard" and resource.get("failed") == "false"
            for node in resource.iter("node")]


def failures(lab: Lab, task: str) -> List[str]:
    """Return the reasons that crm_mon shows for failed actions, each with its node."""
    # Pacemaker 2.1.5 escapes the quotes of a reason twice.
    return [html.unescape(
        f"{failure.get('node')}: {failure.get('exitstatus')}: {failure.get('exitreason')}")
            for failure in state(lab).iter("failure") if failure.get("task") == task]


def refusals(lab: Lab) -> List[str]:
    """Return the reasons that crm_mon shows for failed starts, each with its node."""
    return failures(lab, "start")


def logged(lab: Lab, pattern: str) -> bool:
    """Return True if a line of alice's journal matches the pattern."""
    return lab.execute("alice", ["journalctl", "--quiet", "--grep", pattern], timeout=90,
                       check=False).returncode == 0


def set_manual_node(lab: Lab, node: str) -> None:
    """Name another node, as an administrator does."""
    crm(lab, "crm_resource", "--resource", "guard", "--set-parameter", "manual_node",
        "--parameter-value", node)


@pytest.mark.weekly
def test_manual_failover_from_refusal_to_other_node(lab: Lab) -> None:
    # manual_node is not set, so no node may start.
    wait_for("both refusals", lambda: len(refusals(lab)) == 2)
    assert places(lab) == []
    for refusal in refusals(lab):
        assert "ot installed: STONITH is off" in refusal
    # Pacemaker keeps 128 characters of a reason; the remedy is in the log.
    wait_for("the remedy in the log", lambda: logged(
        lab, "STONITH is off.*set manual_node to the one node that may run the resource"))

    # Set the name and clean up, as the meta-data describe. The guard starts on that node only.
    set_manual_node(lab, "alice")
    crm(lab, "crm_resource", "--cleanup", "--resource", "guard")
    wait_for("the guard on alice", lambda: places(lab) == ["alice"])
    crm(lab, "crm_resource", "--wait")      # crm_mon shows a starting resource as running

    # Another name does not stop the running guard, but the monitor reports it.
    written = ["stat", "--format=%y", MARK]
    before = crm(lab, *written)
    set_manual_node(lab, "bob")
    wait_for("the reload", lambda: logged(lab, "the next start will use manual_node=bob"))
    assert crm(lab, *written) == before
    wait_for("the monitor's report", lambda: any(
        "degraded" in failure.lower() and "only 'bob' may run this" in failure
        for failure in failures(lab, "monitor")))
    assert places(lab) == ["alice"]
    set_manual_node(lab, "alice")

    # The guard does not fail over by itself, even if its node goes into standby.
    crm(lab, "crm_standby", "--node", "alice", "--update", "on")
    wait_for("bob's refusal", lambda: any(
        refusal.startswith("bob") and "failover is manual" in refusal
        for refusal in refusals(lab)))
    assert places(lab) == []
    assert lab.execute("alice", ["test", "-e", MARK], timeout=90, check=False).returncode == 1

    # It starts on the other node after the administrator changes the name.
    set_manual_node(lab, "bob")
    crm(lab, "crm_resource", "--cleanup", "--resource", "guard")
    wait_for("the guard on bob", lambda: places(lab) == ["bob"])


MAIL = """
primitive mail_guard ocf:mailha:fencing-guard params manual_node=alice \
    op start timeout=60s op stop timeout=20s op monitor interval=3s timeout=20s
primitive mail_disk ocf:heartbeat:Filesystem \
    params device=/dev/san-kopano directory=/srv/mail fstype=ext4 \
    op start timeout=60s op stop timeout=60s op monitor interval=10s timeout=40s
group mail mail_guard mail_disk meta target-role=Stopped
"""

NAMESPACE = ["systemd-run", "--quiet", "--unit=container", "unshare", "--mount",
             "--propagation=private"]
"""Starts a process with a private copy of all mounts, as "docker run --volume=/:/rootfs:ro"
does."""


@pytest.fixture(scope="module")
def mail(lab: Lab) -> Lab:
    """Return the same nodes with a group that has a shared disk."""
    lab.execute("alice", ["crm_standby", "--node", "alice", "--delete"], timeout=90, check=False)
    lab.execute("alice", ["mkfs.ext4", "-q", "-F", "/dev/san-kopano"], timeout=90)
    for node in ("alice", "bob"):
        lab.execute(node, ["mkdir", "-p", "/srv/mail", "/mnt/old"], timeout=90)
    lab.execute("alice", ["crm", "-F", "configure", "load", "update", "-"], input=MAIL, timeout=90)
    return lab


def active(lab: Lab, name: str) -> List[str]:
    """Return the nodes on which a resource is active."""
    return [str(node.get("name")) for resource in state(lab).iter("resource")
            if resource.get("id") == name for node in resource.iter("node")]


def set_role(lab: Lab, role: str) -> None:
    """Start or stop the group, as an administrator does."""
    crm(lab, "crm_resource", "--resource", "mail", "--meta", "--set-parameter", "target-role",
        "--parameter-value", role)


def stop_mail(lab: Lab) -> None:
    set_role(lab, "Stopped")
    crm(lab, "crm_resource", "--wait")      # after a cleanup, resources briefly appear stopped
    wait_for("the group to stop", lambda: not active(lab, "mail_guard"))


def start_mail(lab: Lab, node: str) -> None:
    """Start the group on a node, by manual failover."""
    crm(lab, "crm_resource", "--resource", "mail_guard", "--set-parameter", "manual_node",
        "--parameter-value", node)
    crm(lab, "crm_resource", "--cleanup", "--resource", "mail")
    set_role(lab, "Started")
    wait_for(f"the disk on {node}", lambda: active(lab, "mail_disk") == [node])
    crm(lab, "crm_resource", "--wait")


def deliver(lab: Lab, node: str, prefix: str) -> None:
    """Write twenty files on the disk."""
    lab.execute(node, ["sh", "-ec", "for n in $(seq 20); do echo $n > /srv/mail/$1$n; done; sync",
                       "sh", prefix], timeout=90)


def count_files(lab: Lab, node: str) -> int:
    """Return how many whole files are on the disk."""
    return int(lab.execute(node, ["sh", "-c", "cat /srv/mail/[a-c]* | wc -w"], timeout=90).stdout)


def is_clean(lab: Lab) -> bool:
    """Return True if the file system has no errors. It must not be mounted."""
    return lab.execute("alice", ["e2fsck", "-fn", "/dev/san-kopano"], timeout=90,
                       check=False).returncode == 0


def test_mount_copy_in_container_loses_no_mail(mail: Lab) -> None:
    start_mail(mail, "alice")
    deliver(mail, "alice", "a")
    mail.execute("alice", [*NAMESPACE, "sleep", "infinity"], timeout=90)
    stop_mail(mail)
    start_mail(mail, "bob")
    deliver(mail, "bob", "b")
    stop_mail(mail)
    start_mail(mail, "alice")
    assert count_files(mail, "alice") == 40
    mail.execute("alice", ["systemctl", "stop", "container"], timeout=90)
    stop_mail(mail)
    assert is_clean(mail)


def test_container_that_uses_the_disk_does_not_fail_the_stop(mail: Lab) -> None:
    start_mail(mail, "alice")
    mail.execute("alice", [*NAMESPACE, "sh", "-c", "cd /srv/mail && exec sleep infinity"],
                 timeout=90)
    wait_for("the container to use the disk", lambda: mail.execute(
        "alice", ["sh", "-c", "ls -l /proc/*/cwd | grep /srv/mail"], timeout=90,
        check=False).returncode == 0)
    stop_mail(mail)
    assert not failures(mail, "stop") and is_clean(mail)


def test_forgotten_mount_on_standby_is_removed_at_start(mail: Lab) -> None:
    mail.execute("bob", ["mount", "/dev/san-kopano", "/mnt/old"], timeout=90)
    start_mail(mail, "bob")
    mounted = mail.execute("bob", ["grep", "san-kopano", "/proc/mounts"], timeout=90).stdout
    assert [line.split()[1] for line in mounted.splitlines()] == ["/srv/mail"]
    stop_mail(mail)


def test_a_second_resource_for_the_same_disk_is_reported(mail: Lab) -> None:
    start_mail(mail, "alice")
    mail.execute("alice", ["crm", "-F", "configure", "primitive", "copy",
                           "ocf:heartbeat:Filesystem", "params", "device=/dev/san-kopano",
                           "directory=/mnt/old", "fstype=ext4"], timeout=90)
    wait_for("the monitor's report", lambda: any(
        "'copy' and 'mail_disk' mount the same disk" in failure
        for failure in failures(mail, "monitor")))
    assert active(mail, "mail_disk") == ["alice"]
