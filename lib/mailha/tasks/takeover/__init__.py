# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha takeover`."""

from mailha.tasks import HelpLine

HELP = HelpLine(
    "start the mail services while the other node is dead", "after a failure", position=0
)
