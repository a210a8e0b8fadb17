# SPDX-License-Identifier: GPL-2.0-or-later
"""A failover on purpose: what `mailha drill` does, measures and reports.

mail      messages that are delivered all the while, and looked for afterwards
letters   the address to which letters are sent, and why they wait
reasons   why something is not back yet
visit     the last letter and login, from the node that had the mail
failover  the power cut or the move, and what Pacemaker wrote down of it
watchdog  the reset by the node's own watchdog
report    the timeline, as text and as one HTML file
"""
