# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha prove`` finds dangers that are hidden in a healthy cluster, or that look harmless.

Each case is the smallest configuration with its danger. The default tests combine several dangers.
"""

from __future__ import annotations

import pytest
from proving import (ADDRESS, BMCS, DATABASE, DEFAULTS, DRBD, GUEST, NODES, PING, REMOTE, STRIP,
                     THREE, TICKET, UNFENCED, WEBSITE, dangers, found, prove)

from twonode.sandbox import Sandbox

BOTH_ROLES = DRBD.format(roles="role=Slave op monitor interval=20s role=Master")
REPLICAS = """
primitive pg pgsql op monitor interval=7s op monitor interval=6s role=Master
clone pgs pg meta promotable=true notify=true
"""
CLUSTER_DISK = """
primitive dlm ocf:pacemaker:controld op monitor interval=30s
primitive shared Filesystem \\
    params device=/dev/sdc directory=/shared fstype=gfs2 op monitor interval=20s
"""
FIXED_PLUGS = "".join(
    f"primitive off_{name} stonith:fence_virsh params ip=192.0.2.1 plug={name}\n"
    for name in ("alice", "bob", "carol"))

CLONED_DISK = """
primitive local Filesystem params device=/dev/sdd directory=/srv fstype=ext4 op monitor interval=20s
clone everywhere local
"""
WAITING_ADDRESS = REPLICAS + ADDRESS + "order after Mandatory: pgs:promote address:start\n"
MISTYPED = STRIP.replace('pcmk_host_map="alice:1;bob:2"', 'pcmk_host_list="alcie bob"')
WITHOUT_INTERLEAVE = CLUSTER_DISK + """
clone dlms dlm
clone disks shared
colocation with inf: disks dlms
order after Mandatory: dlms disks
"""
IGNORING = DEFAULTS.replace("property", "property no-quorum-policy=ignore")
INEFFECTIVE_DEVICE = STRIP.replace("fence_apc", "fence_crosslink")
TOOL = "primitive tool Dummy op monitor interval=20s\nlocation only tool -inf: bob\n"

DANGERS = {
    "no fencing": (DATABASE + UNFENCED, "data doubled", "service away:hang"),
    "a clone of one database without fencing": (
        "primitive db mysql op monitor interval=20s\nclone dbs db meta clone-max=1\n" + UNFENCED,
        "data doubled", "service away:hang"),
    "an ineffective fence device": (
        DATABASE + INEFFECTIVE_DEVICE + DEFAULTS, "data doubled"),
    "a cluster file system behind an ineffective fence device": (
        CLUSTER_DISK + "group both dlm shared\nclone all both meta interleave=true\n"
        + INEFFECTIVE_DEVICE
        + DEFAULTS, "data doubled"),
    "a database that does not wait for the fencing": (
        "primitive db pgsql meta requires=nothing op monitor interval=20s\n" + STRIP + DEFAULTS,
        "data doubled"),
    "no fence device": (DATABASE + DEFAULTS, "service no-device"),
    "BMCs without power of their own": (DATABASE + BMCS + DEFAULTS, "service unfenced"),
    "the same with a tool that may run on one node only": (
        DATABASE + BMCS + TOOL + DEFAULTS, "service unfenced", "service one-node"),
    "a guest whose machine waits until a lost node is off": (
        GUEST + "location a inside -inf: alice\nlocation b inside -inf: bob\n"
        "order after machine inside\n" + BMCS + DEFAULTS,
        "service unfenced", "service one-node"),
    "a BMC that names no node": (
        DATABASE + STRIP + DEFAULTS + "primitive bmc stonith:fence_ipmilan params ip=192.0.2.1\n",
        "data wrong-node"),
    "two nodes that fence each other": (
        DATABASE + STRIP.replace("pcmk_delay_max=5s", "") + DEFAULTS, "service mutual"),
    "SBD with neither a disk nor a third vote": (
        DATABASE + DEFAULTS.replace("property", "property stonith-watchdog-timeout=10"),
        "service watchdog"),
    "no monitor": (
        DATABASE.replace("pgsql op monitor interval=20s", "pgsql") + STRIP + DEFAULTS,
        "service unwatched"),
    "a monitor for the secondary alone": (
        DRBD.format(roles="") + STRIP + DEFAULTS, "service unwatched"),
    "a router without which both nodes stop": (
        DATABASE + STRIP + DEFAULTS + PING.format(rule="-inf: pingd lt 1"), "service away:router"),
    "a database that is opt-in on one node only": (
        DATABASE + STRIP + DEFAULTS.replace("property", "property symmetric-cluster=false")
        + "location here service 100: alice\nlocation one strip 0: alice\n"
        "location two strip 0: bob\n", "service one-node"),
    "a mirror that only one node may promote": (
        BOTH_ROLES + "location home mirrors rule role=Master -inf: #uname ne alice\n" + STRIP
        + DEFAULTS, "service one-node"),
    "an address that may leave the disk of its website": (
        WEBSITE + STRIP + DEFAULTS, "service away:broken"),
    "a remote node without fencing": (
        DATABASE + REMOTE + UNFENCED, "data doubled", "service away:hang"),
    "a pool that two nodes import": (
        "primitive tank ZFS params pool=tank op monitor interval=20s\nclone tanks tank\n"
        + STRIP + DEFAULTS, "data doubled"),
    "one disk in two resources": (
        DATABASE + "primitive copy Filesystem params device=/dev/sdb directory=/copy "
        "op monitor interval=20s\n" + STRIP + DEFAULTS, "data doubled"),
    "one address in two resources": (
        ADDRESS + ADDRESS.replace("address", "again") + STRIP + DEFAULTS, "service doubled"),
    "two primaries without fencing": (
        BOTH_ROLES.replace("promoted-max=1", "promoted-max=2 interleave=true").replace(
            "primitive disk Filesystem params",
            "primitive disk Filesystem params fstype=ocfs2").replace(
            "colocation with inf: disk", "clone disks disk meta interleave=true\n"
            "colocation with inf: disks").replace("disk:start", "disks:start") + UNFENCED,
        "data doubled"),
    "a cluster file system without fencing": (
        CLUSTER_DISK + "group both dlm shared\nclone all both meta interleave=true\n" + UNFENCED,
        "service never-starts"),
    "DRBD without notifications": (
        BOTH_ROLES.replace(" notify=true", "") + STRIP + DEFAULTS, "service never-starts"),
    "every fence device disabled": (
        DATABASE + STRIP.rstrip() + " meta target-role=Stopped\n" + DEFAULTS,
        "service no-device"),
    "a device that cannot know the names of the nodes": (
        DATABASE + STRIP.replace("fence_apc", "fence_aws").replace(
            'pcmk_host_map="alice:1;bob:2"', "region=eu") + DEFAULTS, "service no-device"),
    "a database that may leave its disk": (
        DATABASE.replace("group service disk db meta priority=1", "") + STRIP + DEFAULTS,
        "service apart"),
    "a database that starts before its disk": (
        DATABASE.replace("disk db meta", "db disk meta") + STRIP + DEFAULTS, "service unordered"),
    "an address not colocated with the database": (
        DATABASE + ADDRESS + STRIP + DEFAULTS, "service apart"),
    "an address not colocated with a file server": (
        DATABASE.replace("db pgsql", "db nfsserver") + ADDRESS + STRIP + DEFAULTS,
        "service apart"),
    "an address that follows any instance, and not the primary": (
        REPLICAS + ADDRESS + "colocation with inf: address pgs\n" + STRIP + DEFAULTS,
        "service apart"),
    "a return that interrupts the healthy node, and a tool restricted to one node": (
        WITHOUT_INTERLEAVE + TOOL + STRIP + DEFAULTS, "service restarts", "service one-node"),
    "a setting that Pacemaker ignores": (
        BOTH_ROLES.replace("notify=true", "notify=true clone-node-max=2") + STRIP + DEFAULTS,
        "service ignored"),
}
"""Configurations of two nodes, and their findings: the danger first, then its side effects."""


def test_flaws_without_any_fault_are_found(sandbox: Sandbox) -> None:
    """A disk on two nodes, a node without a fence device, and an address on the standby."""
    text = CLONED_DISK + WAITING_ADDRESS + MISTYPED + DEFAULTS
    assert dangers(sandbox, NODES + text) == {"data doubled", "service apart", "service no-device"}


def test_address_not_colocated_with_primary_is_found(sandbox: Sandbox) -> None:
    """Regression: the primary and its address ran on different nodes without a finding."""
    assert dangers(sandbox, NODES + REPLICAS + ADDRESS + STRIP + DEFAULTS) == {"service apart"}


def test_devices_that_fence_the_wrong_node_are_found(sandbox: Sandbox) -> None:
    assert dangers(sandbox, THREE + DATABASE + FIXED_PLUGS + IGNORING) == {
        "data wrong-node", "service minority"}


def test_device_whose_node_depends_on_a_rule_is_an_assumption(sandbox: Sandbox) -> None:
    device = """primitive bmc stonith:fence_ipmilan \\
        params 2: rule #uname eq alice ip=192.0.2.2 pcmk_host_list=bob \\
        params 1: ip=192.0.2.1 pcmk_host_list=alice pcmk_delay_max=5s
    """
    document = prove(sandbox, NODES + DATABASE + DEFAULTS + device.rstrip() + "\n", code=None)
    assert "wrong-node" not in [finding["cause"] for finding in document["findings"]]
    assert "the rule for pcmk_host_list of bmc is right" in document["assumed"]


@pytest.mark.parametrize("limit, ending", [
    ("0", "until alice is back"),
    ("30min", "until alice is back, or shutdown-lock-limit has passed")])
def test_shutdown_lock_is_not_taken_for_the_failure_timeout(sandbox: Sandbox, limit, ending):
    lock = f"property shutdown-lock=true shutdown-lock-limit={limit}\n"
    document = prove(sandbox, NODES + DATABASE + STRIP + DEFAULTS + lock, code=1)
    finding, = [finding for finding in document["findings"] if finding["cause"] == "away:reboot"]
    assert "shutdown-lock keeps" in finding["story"] and finding["story"].endswith(ending)
    assert finding["remedy"].startswith("shutdown-lock=false")


def test_restart_caused_by_a_returning_node_is_found(sandbox: Sandbox) -> None:
    assert dangers(sandbox, NODES + WITHOUT_INTERLEAVE + STRIP + DEFAULTS) == {"service restarts"}


def test_remote_nodes_can_fail_and_assumptions_are_listed(sandbox: Sandbox) -> None:
    """A remote node that runs a database, a guest with a web server, and a ticket."""
    text = NODES + DATABASE + REMOTE + GUEST + TICKET + STRIP + DEFAULTS
    document = prove(sandbox, text, code=1)
    assert found(document) == {"service no-device "}
    assert "carol" in document["findings"][0]["story"] and "dave" not in str(document["findings"])
    assert "the ticket town is granted" in document["assumed"]


@pytest.mark.weekly
@pytest.mark.parametrize("name", DANGERS)
def test_each_danger_is_found_and_no_other(sandbox: Sandbox, name: str) -> None:
    text, *expected = DANGERS[name]
    assert dangers(sandbox, NODES + text) == set(expected)
