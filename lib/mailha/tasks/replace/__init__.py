# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha replace`."""

from mailha.tasks import HelpLine

HELP = HelpLine("replace a node with a new machine", "after a failure", position=1)
