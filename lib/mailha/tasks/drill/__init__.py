# SPDX-License-Identifier: GPL-2.0-or-later
"""A deliberate failover: what `mailha drill` does, measures and reports.

run             the steps of a drill
mail            test messages that are delivered continuously, and searched for afterwards
probe_messages  the recipient address for SMTP test messages, and the count of lost messages
reasons         progress messages that explain why a service is not up again yet
final_check     the final delivery and login test, run from the previously active node
failover        the power cut or the switchover, and Pacemaker's record of it
power_cycle     a power cut after which the drill itself must power the node on
watchdog        the reset by the node's watchdog
report          the timeline, as text and as one HTML file
"""

from mailha.tasks import HelpLine

HELP = HelpLine("test a failover by powering off the active node", "planned work", position=5)
