# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha replace`."""

from mailha.tasks import HelpLine

HELP = HelpLine("replace a node, or a dead disk below DRBD", "after a failure", position=1)
