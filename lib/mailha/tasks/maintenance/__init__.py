# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha maintenance`."""

from mailha.tasks import HelpLine

HELP = HelpLine("take a node out of service, or put it back", "planned work", position=2)
