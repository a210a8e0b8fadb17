# SPDX-License-Identifier: GPL-2.0-or-later
"""Find out what happened in a cluster, and what caused it.

Pacemaker saves every input of its scheduler, so a cause can be proved: revert one change and run
the scheduler again. The actions that are then no longer planned were caused by that change.

An "input" is one such saved CIB (a pe-input file). A node's "record" is its inputs, its fencing
history and its logs. The "witness" is the server of Corosync's quorum device (corosync-qnetd).

=============  =====================================================================================
record         the record of one node: scheduler inputs, fencing history, logs
collection     collects the records of all nodes over SSH
copies         reads records from directories and archives
logs           the logs of all nodes, with corrected clocks
fencings       which node was fenced, and by which node
inputs         sorts the inputs of all nodes into one series
changes        finds the changes between two inputs, and reverts them
active_twice   finds the resources that are active on several nodes
conditions     explains a stop that no change explains
causes         runs the scheduler to find the effects of each change
outages        finds which resources were down, and when
incidents      groups causes, effects and outages into incidents
node_losses    explains from the logs why a node was lost
watchdogs      explains why a node reset itself, and when the witness was unreachable
bmc            reads the event log and the sensors of a BMC
incident_text  describes an incident to the administrator
analysis       combines all of these into one report
=============  =====================================================================================
"""
