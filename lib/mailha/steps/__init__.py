# SPDX-License-Identifier: GPL-2.0-or-later
"""What can be done to a node. Each step has done() and apply(); runner shows and applies them.

step, runner        the interface, and the one loop; interruptions defers Ctrl-C
state               how far the move of a site is
users, renumbering  the standby gets the accounts of the site
packages            and its software: by apt with its repositories, or by rpm
corosync            the two machines become a cluster
fencing             each node switches the other one off once; bmc finds out how
watchdog, witness   a node gets sbd and tests its watchdog; the pair gets a third vote
volumes             the mail disk gets its mirror and file system, with disk, blocks and drbd
growing             the mail disk is enlarged while it is mounted
data                the directories are copied to the mail disk
configuration       /etc and /usr/local are copied to the standby; settings that the pair needs
units               guards, and the stop and start of the single server
rehearsal           the site runs from the copy with clients locked out
cluster             the cluster's configuration is patched, after a simulation
roles, takeover     the mail moves; a node leaves the service; a node goes on alone
upgrades, updating  apt's upgrades on one node; config-sync and the reboots around them
replacement         a new machine takes the place of a node
adoption            a running pair takes in services and directories
postfix             Postfix joins a running cluster
alerts              the address for alerts, and their test
watching            the timer that probes the mail, and its settings
"""
