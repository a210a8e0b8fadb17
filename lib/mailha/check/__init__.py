# SPDX-License-Identifier: GPL-2.0-or-later
"""Is this cluster safe, now? What `mailha check` finds, without changing anything.

node        what one node says of itself: mounts, units, versions, files; the others send the same
cluster     what Pacemaker and Corosync say: where resources run, what has failed, which links work
fencing, disks, services, maintenance, nodes     the rules, each with the damage that it prevents
flow, space, watching   the last probe of the mail's path; full disks; the settings of the timer
sbd, watchdog   what a node says of its sbd; the rules for the watchdog and the witness
outages     why a resource runs on no node
faults      what the next fault would do, by mailha.prove

A rule that is not certain says nothing: whoever is told of ordinary things stops reading.
"""
