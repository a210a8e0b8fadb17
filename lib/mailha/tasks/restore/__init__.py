# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha restore`.

Begin with command.run(), which shows a restore from the plan to the result. The steps that it
starts are listed in order by PairRestore.steps() and MachineRestore.steps().

extracted       the backup, and the checks that it is whole
older_backups   complete a backup that lacks its description, or a part of it
record          the plan of a restore, and how far it has come
directories     the restore's own directories on each disk
places          exchange the contents of the data directories
databases       load the dumps
counters        raise the UIDs and file numbers of the restored mail
repair          repair and test the folders whose files were in use
queues          hold, copy and release queued messages
exim_queue      the same for Exim
on_pair         the checks and steps for a running pair
on_machine      the same for a fresh machine, with software, isolation and address
services        start the site of a fresh machine, and find its dead services
trial           the test of that site on a spare
spare_site      on a spare, the site that the previous restore has left
"""

from mailha.tasks import HelpLine

HELP = HelpLine(
    "restore a backup on the pair, or on a fresh machine", "after a failure", position=2
)
