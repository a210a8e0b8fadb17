# SPDX-License-Identifier: GPL-2.0-or-later
"""The rules of `mailha check`, which test whether the cluster is safe. They change nothing.

rules           the table of all facts and rules
safety          asks the cluster and the other nodes, and applies the table
node, fact_types, collecting        the facts about one node: mounts, units, versions, files
cluster         the state of Pacemaker and Corosync, with the facts of all nodes
services, outages, maintenance      resources that are not running, and why
fencing, power, reboot              fencing devices
sbd, watchdog   the facts about sbd; the rules for the watchdog and the witness
disks, space, addresses             disks and floating addresses
disk_access, shared_disks           whether each node can read the shared disk
drbd_promotion  whether DRBD would refuse an old copy, and allow a failover
groups          a database that can run on another node than its mail server
hidden_mail     mail below a mount point
nodes, site, companions, postfix    differences between the nodes
needs           interfaces, accounts and programs that the standby lacks
requirements, standby               what setup has established, and a node has lost
used_files, standby_files           the files that the running site uses, and the standby lacks
scratch_files   those of these files that a service creates at its start
linked_data     links on the mail disk that lead to the node's own disk
owners          data on the mail disk that a running service has lost to another owner
listeners       a program on the standby that holds a port of a site without a site list
settled_paths   the files that config-sync copies, or that may differ; the remedies for the others
writing, own_disks                  whether each node can create files where a start writes
next_start      whether the running services could start again
reach           ports that the standby can no longer reach
clients         a pair that does not hold or wake its clients
config_sync     the present problems of config-sync
certificates, logins, block_lists, mailboxes, settings      the mail server and the MTA
flow, watch_settings                the last mail flow probe; the settings of mailha-watch.timer
local_mail      mail that waits on the standby
faults          the effect of the next fault, simulated by mailha.prove

A rule reports only what is certain, because administrators ignore a tool that raises false alarms.
"""
