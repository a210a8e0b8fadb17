# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha prove`` on common kinds of clusters, each in its smallest form.

Most have no flaw. A finding is expected where the usual way to build the cluster has a flaw.
"""

from __future__ import annotations

from typing import Set

import pytest
from proving import (ADDRESS, DATABASE, DEFAULTS, GUEST, NODES, PING, REMOTE, STRIP, THREE, TICKET,
                     UNFENCED, dangers)

from twonode.sandbox import Sandbox

pytestmark = pytest.mark.weekly

STRIP_OF_THREE = STRIP.replace("bob:2", "bob:2;carol:3")
SBD = "primitive sbd stonith:external/sbd params pcmk_delay_max=15\n"
DLM = "primitive dlm ocf:pacemaker:controld op monitor interval=30s\n"

BUNDLE = """<cib><configuration>
<crm_config><cluster_property_set id="options">
    <nvpair id="fencing" name="stonith-enabled" value="true"/></cluster_property_set></crm_config>
<nodes><node id="1" uname="alice"/><node id="2" uname="bob"/></nodes>
<resources>
    <primitive id="strip" class="stonith" type="fence_apc"><instance_attributes id="strip-values">
        <nvpair id="map" name="pcmk_host_map" value="alice:1;bob:2"/>
        <nvpair id="delay" name="pcmk_delay_max" value="5s"/></instance_attributes></primitive>
    <bundle id="web"><podman image="web" replicas="2"/>
        <primitive id="apache" class="ocf" provider="heartbeat" type="apache"><operations>
            <op id="monitor" name="monitor" interval="10s"/></operations></primitive></bundle>
</resources><constraints/></configuration></cib>"""

CLUSTERS = {
    "SAP HANA and its replica": (NODES + SBD + ADDRESS + """
        primitive topology ocf:suse:SAPHanaTopology op monitor interval=10s
        clone topologies topology meta interleave=true
        primitive hana ocf:suse:SAPHana \\
            op monitor interval=60s role=Master op monitor interval=61s role=Slave
        clone hanas hana meta promotable=true notify=true interleave=true
        colocation near 2000: address hanas:Master
        order first Optional: topologies hanas""" + DEFAULTS, set()),
    "the same, with an address that follows by a rule": (NODES + SBD + ADDRESS + """
        primitive hana ocf:suse:SAPHanaController \\
            op monitor interval=60s role=Master op monitor interval=61s role=Slave
        clone hanas hana meta promotable=true notify=true interleave=true
        location near address rule 2000: master-hana eq 150""" + DEFAULTS, set()),
    "an address that must stay down when it fails": (
        NODES + STRIP + ADDRESS.replace("interval=10s", "interval=10s on-fail=stop") + DEFAULTS,
        set()),
    # Pacemaker 3.0 moves the replica to the node of the services, and does not stop it.
    "SAP's central services, whose replica must run elsewhere": (NODES + SBD + ADDRESS + """
        primitive ascs SAPInstance params InstanceName=HA1_ASCS00 op monitor interval=11s
        group central address ascs
        primitive ers_address IPaddr2 params ip=192.0.2.11 op monitor interval=10s
        primitive ers SAPInstance params InstanceName=HA1_ERS10 IS_ERS=true op monitor interval=11s
        group replica ers_address ers
        colocation apart -5000: replica central""" + DEFAULTS, {"service away:broken"}),
    "a test database that makes room": (NODES + STRIP + """
        primitive real pgsql op monitor interval=20s
        primitive trial mysql op monitor interval=20s
        colocation apart -inf: trial real""" + DEFAULTS, set()),
    "PostgreSQL on three nodes": (THREE + STRIP_OF_THREE + ADDRESS + """
        primitive pg pgsqlms op monitor interval=15s role=Master op monitor interval=16s role=Slave
        clone pgs pg meta promotable=true notify=true
        colocation with inf: address pgs:Master
        order first Mandatory: pgs:promote address:start symmetrical=false
        order last Mandatory: pgs:demote address:stop symmetrical=false""" + DEFAULTS, set()),
    "MySQL with replication and no fencing": (NODES + ADDRESS + """
        primitive db mysql op monitor interval=20s role=Master op monitor interval=30s role=Slave
        clone dbs db meta promotable=true notify=true
        colocation with inf: address dbs:Master
        order first Mandatory: dbs:promote address:start""" + UNFENCED, {
            "data doubled", "service away:hang"}),
    "GFS2 on three nodes": (THREE + STRIP_OF_THREE + DLM + """
        primitive shared Filesystem params device=/dev/sdc directory=/shared fstype=gfs2 \\
            op monitor interval=20s
        group both dlm shared
        clone all both meta interleave=true""" + DEFAULTS, set()),
    "Samba on all nodes, with an address for each": (NODES + STRIP + DLM + """
        primitive shared Filesystem params device=/dev/sdc directory=/shared fstype=ocfs2 \\
            op monitor interval=20s
        primitive ctdb CTDB op monitor interval=10s
        group both dlm shared ctdb
        clone all both meta interleave=true
        primitive address IPaddr2 params ip=192.0.2.10 clusterip_hash=sourceip \\
            op monitor interval=60s
        clone addresses address meta globally-unique=true clone-node-max=2
        colocation near inf: addresses all
        order first Mandatory: all addresses""" + DEFAULTS, set()),
    "a website on a file server, without fencing": (NODES + ADDRESS + """
        primitive share Filesystem params device=nas:/web directory=/srv/www fstype=nfs \\
            op monitor interval=20s
        primitive web apache op monitor interval=20s
        group site share web address""" + UNFENCED, {"service doubled", "service away:hang"}),
    "a database behind balancers that have the address": (NODES + DATABASE + STRIP + ADDRESS + """
        primitive balancer haproxy op monitor interval=30s
        clone balancers balancer
        colocation with inf: address balancers""" + DEFAULTS, set()),
    "OpenStack, where a failed start is tried for ever": (THREE + ADDRESS + """
        primitive bus ocf:rabbitmq:rabbitmq-server-ha \\
            op monitor interval=30s op monitor interval=27s role=Master
        clone buses bus meta promotable=true notify=true interleave=true
        primitive db galera op monitor interval=60s
        clone dbs db
        primitive balancer haproxy op monitor interval=30s
        clone balancers balancer meta interleave=true
        colocation with inf: address balancers
        property stonith-enabled=false start-failure-is-fatal=false""", {
            "data doubled", "service away:broken", "service away:hang"}),
    "a disk and a ping that only advises": (
        NODES + DATABASE + STRIP + PING.format(rule="10000: not_defined pingd or pingd gt 0")
        + DEFAULTS, set()),
    "an opt-in cluster": (
        NODES + DATABASE + STRIP + DEFAULTS.replace("property", "property symmetric-cluster=false")
        + "location here service 0: alice\nlocation there service 0: bob\n"
        "location one strip 0: alice\nlocation two strip 0: bob\n", set()),
    "a rule that allows one node only": (
        NODES + DATABASE + STRIP + "location here service rule -inf: #uname ne alice\n" + DEFAULTS,
        {"service one-node"}),
    "a constraint over sets": (
        NODES + DATABASE + STRIP + ADDRESS + "location here address -inf: bob\n"
        "order line Mandatory: address service\ncolocation near inf: ( service ) ( address )\n"
        + DEFAULTS, {"service one-node"}),
    "a remote node": (NODES + DATABASE + REMOTE + STRIP_OF_THREE + DEFAULTS, set()),
    "a virtual machine that is a node": (NODES + GUEST + STRIP + DEFAULTS, set()),
    "a ticket of a geo cluster": (NODES + DATABASE + STRIP + TICKET + DEFAULTS, set()),
    "containers": (BUNDLE, set()),
}
"""Configurations, and the severity and cause of their findings."""


@pytest.mark.parametrize("text, expected", CLUSTERS.values(), ids=CLUSTERS)
def test_common_clusters_get_the_expected_findings(
        sandbox: Sandbox, text: str, expected: Set[str]) -> None:
    assert dangers(sandbox, text) == expected
