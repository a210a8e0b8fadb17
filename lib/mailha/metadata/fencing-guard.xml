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
<resource-agent name="fencing-guard" version="0.3.0">
<version>1.1</version>
<longdesc lang="en">Two nodes that run the same mail server on the same disk destroy the data (split brain). Fencing
(STONITH) prevents that: before a node takes over, it powers off the other node. This resource lets
nothing start unless fencing is configured.

Put it first in each group that may run on only one node, including the group of the database. With
DRBD, make the promotion depend on it with an order and a colocation constraint. It has no data and
no process.

start succeeds if STONITH is enabled (stonith-enabled, or fencing-enabled since Pacemaker 3.0.2),
and if Pacemaker can fence every other node: with a device that this node may use, with all devices
of a level of the fencing topology, or with a watchdog (diskless SBD). Agents that report success
without powering anything off do not count. Otherwise start fails with "not installed" (5) and
reports what is missing. The node is then banned until a cleanup, or until failure-timeout expires.
If Pacemaker does not answer, the result of the last start since the boot is used.

Fencing by a watchdog is only a timer, and a node that stalls and rejoins survives it. After such a
fencing, start therefore waits until the fenced node has been continuously absent from Corosync for
stonith-watchdog-timeout. It fails (1) if its own timeout expires first, so give start 120 s in such
a cluster. With mailha-vote(8), a dead node causes no additional wait. There is also no wait for a
node that a device has fenced, that has shut down cleanly, or that has rejoined Pacemaker. With a
watchdog, monitor also reports a witness that does not vote, a fence-reaction other than panic, and
timeouts that are too short for each other.

monitor reports later problems as "degraded" (190), which stops and moves nothing: STONITH was
disabled, a fencing device has failed or matches no node, a setting lets Pacemaker start without
fencing (requires=nothing, startup-fencing=false), a second resource mounts a disk of the group, or
ext4 has recorded errors on such a disk. If the guard is ordered before DRBD, it also shows why the
second copy of the data is missing, and until when. crm_mon -A shows this as a node attribute with
the name of this resource. While the other node's disk has failed or is being synced, monitor and
stop prevent the promotion of that node; see mailha-drbd(8).

Nothing else may mount a disk that starts after the guard, in its group or by order and colocation.
start and stop unmount the disk if a container, a service with a private mount namespace, or a
manual mount still holds it. If the disk is busy, start refuses (5). stop fails in that case, so
that the node is fenced before the next node mounts the disk.

Manual failover: without STONITH, a node cannot know that the other node is down. Set manual_node to
the only node that may run the group, in every guard of the cluster. For a failover, make sure that
this node is off or that the group is stopped on it. Then change the name and clean up the failures.
manual_node is not used while STONITH works.</longdesc>
<shortdesc lang="en">Allows a group to start only if the other nodes can be fenced</shortdesc>
<parameters>
<parameter name="manual_node" required="0" reloadable="1">
<longdesc lang="en">For manual failover: the only node that may start the group without STONITH. It has no effect while
STONITH is enabled and covers all other nodes. For a failover, make sure that this node is off, or
that the group is stopped on it. Then set the name of the other node. Pacemaker 2.0 restarts the
resource after this change; later releases do not.</longdesc>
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
