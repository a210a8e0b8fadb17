# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha setup`."""

from mailha.tasks import HelpLine

HELP = HelpLine(
    "make two machines a pair, change its settings, or undo it", "setting up", position=1
)
