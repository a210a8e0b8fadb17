# SPDX-License-Identifier: GPL-2.0-or-later
"""The state of the pair on one screen: `mailha status`.

gather      builds the report from Pacemaker's state and the results of mailha-watch.timer
watch       one run of that timer
timers      whether the timer of each node can send alerts
late_disks  ends the ban of a node whose disk has appeared
remote      gets the report on either node: the standby queries the active node
backups     the line "Last backup"
spares      the line "Spare"
failovers   records a failover
served      the line "Last served", and the findings about the regular switchover
comparison  the slow part of `mailha check`, which that timer runs and records
topics      the meaning of each finding for the summary and for alerts
parts       the lines of the report
hardware    the sensors and logs of the BMCs
report      the report, and its JSON
text, prometheus    the report as text, and as metrics
"""
