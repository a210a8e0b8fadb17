# SPDX-License-Identifier: GPL-2.0-or-later
"""What can be done to a node. Each step has done() and apply(); runner shows and applies them.

step, runner        the interface, and the one loop; interruptions defers Ctrl-C
users, packages     the standby gets the accounts and the software of the site
corosync            the two machines become a cluster
fencing             each node switches the other one off once; devices and bmc describe how
disk, blocks, drbd  the mail disk: what is on it, its mirror, its file system
data                the directories are copied to the mail disk
configuration       /etc and /usr/local are copied to the standby; settings that the pair needs
units               guards, and the stop and start of the single server
rehearsal           the site runs from the copy with clients locked out
cluster             the cluster's configuration is patched, after a simulation
postfix             Postfix joins a running cluster
alerts              who is told of a failover
"""
