# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha switchover`."""

from mailha.tasks import HelpLine

HELP = HelpLine("move the mail services to the other node", "planned work", position=0)
