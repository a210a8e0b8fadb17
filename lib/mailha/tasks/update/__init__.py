# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha update`."""

from mailha.tasks import HelpLine

HELP = HelpLine(
    "update the packages of both nodes, and reboot if needed", "planned work", position=3
)
