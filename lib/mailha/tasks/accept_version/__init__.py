# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha accept-version`."""

from mailha.tasks import HelpLine

HELP = HelpLine(
    "allow a new release of the mail server to upgrade the data", "planned work", position=6
)
