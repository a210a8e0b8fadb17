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
(STONITH) prevents that: before a node takes over, it switches the other one off. This resource lets
nothing start unless fencing is configured.

Put it first into each group that may run on one node only, also into that of the database. With
DRBD, let the promotion wait for it by an order and a colocation constraint. It has no data and no
process.

start succeeds if STONITH is enabled (stonith-enabled, or fencing-enabled since Pacemaker 3.0.2),
and if Pacemaker can fence every other node: by a device that this node may use, by all devices of a
level of the fencing topology, or by a watchdog (diskless SBD). Agents that report success without
switching anything off do not count. Else start refuses with "not installed" (5) and says what is
missing. The node is then banned until a cleanup, or until failure-timeout is over. If Pacemaker
does not answer, the result of the last start in this boot counts.

A fencing by the watchdog is only a timer, and a node that stalls and rejoins outlives it. So after
one, start waits until that node has been absent from Corosync for stonith-watchdog-timeout without
a break, and fails (1) if its own timeout comes first. Give start 120 s in such a cluster. With
mailha-vote(8) a dead node costs no further wait. Nor does a node that a device has fenced, that has
shut down cleanly, or that Pacemaker has taken in again. monitor then also reports a witness without
a vote, a fence-reaction other than panic, and timeouts that are too short for each other.

monitor reports later problems as "degraded" (190), which stops and moves nothing: STONITH was
disabled, a fencing device has failed or is for no node, a setting lets Pacemaker start without
fencing (requires=nothing, startup-fencing=false), a second resource mounts a disk of the group,
ext4 has recorded errors on one. Before DRBD, it also shows why there is no second copy of the data,
and until when: crm_mon -A has it as an attribute of the node, under the name of this resource.
While the other node's disk has failed or is being copied, monitor and stop bar that node from the
promotion; see mailha-drbd(8).

Nothing else may mount a disk that starts after the guard, in its group or by order and colocation.
start and stop unmount it if a container, a service with mounts of its own or a person still has it.
If it is in use there, start refuses (5), and stop fails, so that the node is fenced before the next
one mounts the disk.

Failover by hand: without STONITH no node can know that the other one is down. So name the only node
that may run the group in manual_node, in every guard of the cluster. For a failover, make sure that
this node is off or that the group is stopped on it. Then change the name and clean up the failures.
manual_node is not used while STONITH works.</longdesc>
<shortdesc lang="en">Lets a group start only where the other nodes can be fenced</shortdesc>
<parameters>
<parameter name="manual_node" required="0" reloadable="1">
<longdesc lang="en">Failover by hand: the only node that may start the group without STONITH. No effect while STONITH is
enabled and covers all other nodes. For a failover, make sure that this node is off, or that the
group is stopped on it. Then set the other name. Pacemaker 2.0 restarts the resource at this change,
later releases do not.</longdesc>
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
