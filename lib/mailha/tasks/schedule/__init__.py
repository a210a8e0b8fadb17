# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha schedule`."""

from mailha.tasks import HelpLine

HELP = HelpLine(
    "switch over regularly, to prove that the standby works", "planned work", position=1
)
