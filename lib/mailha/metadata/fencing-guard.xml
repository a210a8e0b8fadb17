<?xml version="1.0"?>
<!DOCTYPE resource-agent [
<!ELEMENT resource-agent (version, longdesc, shortdesc, parameters, actions)>
<!ATTLIST resource-agent name CDATA #REQUIRED version CDATA #IMPLIED>
<!ELEMENT version (#PCDATA)>
<!ELEMENT longdesc (#PCDATA)>
<!ATTLIST longdesc lang NMTOKEN #REQUIRED>
<!ELEMENT shortdesc (#PCDATA)>
<!ATTLIST shortdesc lang NMTOKEN #REQUIRED>
<!ELEMENT parameters (parameter+)>
<!ELEMENT parameter (longdesc, shortdesc, content)>
<!ATTLIST parameter name NMTOKEN #REQUIRED required (0|1) #REQUIRED
          unique-group CDATA #IMPLIED reloadable (0|1) #IMPLIED>
<!ELEMENT content (option*)>
<!ATTLIST content type (boolean|string|integer|select) #REQUIRED default CDATA #IMPLIED>
<!ELEMENT option EMPTY>
<!ATTLIST option value CDATA #REQUIRED>
<!ELEMENT actions (action+)>
<!ELEMENT action EMPTY>
<!ATTLIST action name NMTOKEN #REQUIRED timeout CDATA #REQUIRED interval CDATA #IMPLIED
          depth CDATA #IMPLIED>
]>
<resource-agent name="fencing-guard" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">If two nodes run the same mail server on the same disk, they destroy the data (split brain). Fencing
(STONITH) prevents this: before a node takes over, it powers off the other node. This resource keeps
its group from starting unless fencing is configured.

Put it first in every group that must run on only one node, including the database group. With DRBD,
make the promotion depend on it with an order constraint and a colocation constraint. The guard has
no data and runs no process.

The start action succeeds if STONITH is enabled (stonith-enabled, or fencing-enabled since Pacemaker
3.0.2) and Pacemaker can fence every other node: with a device that this node may use, with all
devices in one level of the fencing topology, or with a watchdog (diskless SBD). Agents that report
success without powering anything off do not count. Otherwise the start fails with "not installed"
(5) and reports what is missing. The node is then banned until a cleanup, or until failure-timeout
expires. If Pacemaker does not answer, the result of the last start since the node booted is used.

Watchdog fencing is only a timer, so a node that stalls and then rejoins survives it. After watchdog
fencing, the start action therefore waits until the fenced node has been continuously absent from
Corosync for stonith-watchdog-timeout. It fails (1) if its own timeout expires first, so use a start
timeout of 120 s in such a cluster. With mailha-vote(8), a dead node causes no additional wait. Nor
is there a wait for a node that was fenced by a device, has shut down cleanly, or has rejoined
Pacemaker. When a watchdog is used, the monitor action also reports a witness that is not voting, a
fence-reaction other than panic, and timeouts that are too short relative to one another.

The monitor action reports later problems as "degraded" (190), which does not stop or move anything.
These problems are: STONITH has been disabled, a fencing device has failed or matches no node, a
setting lets Pacemaker start resources without fencing (requires=nothing, startup-fencing=false), a
second resource mounts one of the group's disks, the device of such a disk depends on a rule about
anything but the node's name, or ext4 has recorded errors on such a disk. If the
guard is ordered before DRBD, it also shows why the second copy of the data is missing, and when it
is expected to be complete again. crm_mon -A shows this as a node attribute named after this
resource. While the other node's disk is in a failed state or is being synced, the monitor and stop
actions prevent that node from being promoted; see mailha-drbd(8).

A disk whose resource starts after the guard, either in the same group or through order and
colocation constraints, must not be mounted by anything else. The start and stop actions unmount the
disk if a container, a service with a private mount namespace, or a manual mount still holds it. If
the disk is busy, a start is refused (5). A stop then kills the processes that use the disk, and all
processes of a container whose copy cannot be unmounted. If the disk still stays mounted, the stop
fails, so that the node is fenced before the next node mounts the disk.

Manual failover: without STONITH, a node cannot know that the other node is down. In every guard in
the cluster, set manual_node to the only node that may run the group. To fail over, make sure that
the named node is off or that the group is stopped on it. Then change the name and clean up the
failures. manual_node is ignored while STONITH is working.</longdesc>
<shortdesc lang="en">Lets a group start only if the other nodes can be fenced</shortdesc>
<parameters>
<parameter name="manual_node" required="0" reloadable="1">
<longdesc lang="en">For manual failover: the only node that may start the group without STONITH. It has no effect while
STONITH is enabled and covers all other nodes. To fail over, make sure that the named node is off or
that the group is stopped on it. Then set this parameter to the name of the other node. Pacemaker
2.0 restarts the resource after this change; later releases do not.</longdesc>
<shortdesc lang="en">The only node that may start without STONITH</shortdesc>
<content type="string" default="" />
</parameter>
</parameters>
<actions>
<action name="start" timeout="60s" />
<action name="stop" timeout="20s" />
<action name="monitor" timeout="20s" interval="30s" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
