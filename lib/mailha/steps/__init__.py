# SPDX-License-Identifier: GPL-2.0-or-later
"""The changes that can be made to a node. Each step has done() and apply().

Words that these modules share:
site                everything on the mail server except the operating system
single server       the mail server before setup; its machine is the "original node" or "source"
mail disk           the shared or mirrored disk that holds the site's data
site list           the file on both nodes that says which units and directories move with the mail
guard               a systemd drop-in that lets a unit start only where the cluster runs it

The modules:

step, runner        the interface, and the loop that runs steps; interruptions defers Ctrl-C
state               the progress of a site's move into the cluster
users, renumbering  create the site's accounts on the standby
packages            install the site's software on the standby, with apt, repositories and rpm
rpm_repositories    the repositories and module streams of dnf and zypper
corosync            join the two machines in a cluster; node_timeout sets the token timeout
fencing             test the fencing of each node; bmc detects the protocol of a BMC
fencing_changes     change the address or login of the fencing devices
watchdog, witness   set up sbd and test the watchdog; add a third vote
volumes             create the mirror and the file system, with disk, blocks and drbd
growing             enlarge the mail disk while it is mounted
data                copy the directories to the mail disk; homes adds the standby's SSH keys
proofs, holders     what may be destroyed; which processes still write to a directory
configuration       adjust the settings for a pair; copy /etc and /usr/local to the standby
units               write the units' guards; stop and start the single server
rehearsal           run the site from the copy, with clients locked out
cluster             simulate and apply a patch to the CIB
transitions         wait until Pacemaker has acted on a change
placement           move the mail services, and bring them back if they do not start
mail_flow           check that a task has not stopped the mail
addresses           change the floating address, or add an IPv6 address
roles, takeover     switch over; take a node out of service; let one node continue alone
upgrades, updating  upgrade the packages of one node; pause config-sync and reboot
replacement         replace a node with a new machine
adoption            add services and directories to a running pair
postfix             add Postfix to a running cluster
single              turn the pair back into a single server
alerts              set and test the email address for alerts
watch_timer         set up mailha-watch.timer, which checks mail flow
"""
