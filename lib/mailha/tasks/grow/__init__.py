# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha grow`."""

from mailha.tasks import HelpLine

HELP = HelpLine("enlarge the mail disk without downtime", "planned work", position=4)
