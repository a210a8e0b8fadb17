# SPDX-License-Identifier: GPL-2.0-or-later
"""Read the configuration and state of Pacemaker and Corosync; the fencing-guard agent.

In this package, "the guard" is an ocf:mailha:fencing-guard resource. It is the first resource of a
group, and lets the group start only if the other nodes can be fenced. "The witness" is a quorum
device: corosync-qnetd on a third machine.

cib           the configuration: nodes, resources, and the values that a setting can have
durations     Pacemaker's durations, such as "2min"
secrets       the values that `cibsecret` keeps outside the CIB
status        the state of nodes and operations in a CIB
constraints   which resources start after others, and which need the same node
locations     the nodes on which a resource may not run
quorum        the quorum settings in corosync.conf, and the current votes
witness       the vote of the quorum device
mail_pair     recognises a pair of nodes with a mail server
pacemaker     the current state of nodes and resources
probes        that state after a cleanup, once Pacemaker has probed the resources again
last_node     whether another node could run a resource that fails here
update_labels how `mailha update` labels its temporary changes
fence_agents  each fence agent's method, and whether its success proves that the node is off
devices       which fencing device fences which node
fence_race    whether two nodes would fence each other at the same time
device_parameters  the values that Pacemaker passes to a fence agent
power         calls a fence agent to read or to switch the power
resuming      keeps fencing from resuming a suspended virtual machine
watchdog      the settings of sbd and of the witness, and the rules for them
absence       verifies that a node is off after fencing by its watchdog
boot          the delay before a rebooted node rejoins the cluster
fencing_time  how long fencing takes if only the last level works
boot_order    an ordering cycle that keeps the cluster from starting at boot
stonith       decides whether fencing allows this node to start a service
disks         which disks are mounted after the guard starts, and where else they are mounted
mirrors       the constraint that names the node with the newest DRBD data
drbd_rules    decides whether a DRBD copy without a connection is the newest
drbd_consent  passes the administrator's consent from `mailha takeover` to the handler
drbd_handler  the fence-peer handler of DRBD
guard         ocf:mailha:fencing-guard
"""
