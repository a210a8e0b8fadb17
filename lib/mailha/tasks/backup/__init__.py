# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha backup`."""

from mailha.tasks import HelpLine

HELP = HelpLine("dump the databases, and run your backup program", "every day", position=2)
