# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha setup`. Begin with session, which reads the phase, and chooses a job:

create a pair       new_pair asks, plan prepares the machines, move migrates the site
repair, add to it   running_pair asks, repair and extend plan
change a setting    change_questions asks, change and watchdog plan
undo                undo before the migration; undo_pair and dissolve after it

Each module *_questions asks about one subject. answers_file and comparison read the answers from a
file instead. The steps that only setup uses are in steps/.
"""

from mailha.tasks import HelpLine

HELP = HelpLine(
    "make two machines a pair, change its settings, or undo it", "setting up", position=1
)
