# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha witness`."""

from mailha.tasks import HelpLine

HELP = HelpLine("prepare a third machine as the witness of a pair", "setting up", position=2)
