# SPDX-License-Identifier: GPL-2.0-or-later
"""What Pacemaker says, and the guard that asks it.

cib           the configuration: nodes, resources, and which values a setting can have
status        what is recorded of nodes and operations in a CIB
constraints   which resources start after others, and which need the same node
quorum        how the nodes vote, by corosync.conf
mail_pair     whether a cluster is a pair with a mail server
pacemaker     the state of nodes and resources at this moment
fence_agents  how each fence agent fences, and whether its success proves that the node is off
watchdog      the settings of sbd and of the witness, and the rules for them
absence       whether a node that was fenced by its watchdog is really off
devices       which fencing device fences whom
stonith       whether a node may start what only one node may run
disks         which disks start after a guard, and what else has them mounted
guard         ocf:mailha:fencing-guard
"""
