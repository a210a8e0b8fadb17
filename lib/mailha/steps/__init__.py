# SPDX-License-Identifier: GPL-2.0-or-later
"""The changes that can be made to a node. Each step has done() and apply().

Words that these modules share:
site                everything on the mail server except the operating system
single server       the mail server before setup; its machine is the "original node" or "source"
mail disk           the shared or mirrored disk that holds the site's data
site list           the file on both nodes that says which units and directories move with the mail
guard               a systemd drop-in that lets a unit start only where the cluster runs it

Several tasks use these modules. A step that only one task uses is in that task's folder.

step, runner        the interface, and the loop that runs steps; interruptions defers Ctrl-C
progress, state     the progress of long work, and of a site's move into the cluster
standby             give the standby the site's users and software
users, renumbering  create the site's accounts on the standby; homes keeps its own SSH logins
packages            install the site's software on the standby, with apt, repositories and rpm
rpm_repositories    the repositories and module streams of dnf and zypper
configuration       copy /etc and /usr/local to the standby, with host_names and skeleton
local_mail          relay the standby's own mail; queue_mounts copies the mounts of Postfix's chroot
config_sync         pair the nodes for config-sync
corosync            join the two machines in a cluster
fencing             test the fencing of each node; bmc detects the protocol of a BMC
fencing_changes     change the address or login of the fencing devices
watchdog, witness   set up sbd as watchdog_config describes it; prepare a node for a third vote
volumes             create the mirror and the file system, with disk, luns, blocks and drbd
proofs              what may be destroyed
units               write the units' guards; stop and start the single server
address_unit        the unit that gives a single server the addresses of its site
cluster             simulate and apply a patch to the CIB
transitions         wait until Pacemaker has acted on a change
placement           move the mail services, and bring them back if they do not start
switchover          that move, with config-sync before and after it
counters            raise the UIDs of the folders; databases runs SQL in a server
mail_flow           check that a task has not stopped the mail
roles               take a node out of service, or put it back
watch_timer         set up mailha-watch.timer, which checks mail flow
"""
