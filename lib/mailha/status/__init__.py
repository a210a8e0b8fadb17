# SPDX-License-Identifier: GPL-2.0-or-later
"""The state of the pair on one screen: `mailha status`.

gather      makes the report, from Pacemaker and from the records of the timer
remote      the same on either node: the standby asks the active node
comparison  the slow part of `mailha check`, which the timer runs and records
topics      what each finding means: for the mail, for a takeover, for alerts
parts       the lines of the report
hardware    what the BMCs say
report      the report, and its JSON
text, prometheus    the report for people, and as metrics
"""
