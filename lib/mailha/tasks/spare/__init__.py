# SPDX-License-Identifier: GPL-2.0-or-later
"""The task `mailha spare`.

Begin with sending.send(). It shows one copy from the first request to its result, and names what
the spare does meanwhile. command.TABLE leads from each option to its function.

command     the options, and the table of what each one does in each state
state       the state of a machine as a spare

On the pair:
on_pair     the options that work on a node
plan        make a machine the spare, and undo that
sending     send a copy; mailha-watch.timer starts that on the active node
transfer    the passes of rsync; `changes`, `snapshot` and `mboxes` serve them

On the spare:
on_spare    the options that work there
receiving   the only command that the pair's key can run
copies      the mirror to which the pair writes, the finished copies, and their expiry
proof       the daily restore test
serving     the restore on the day when the pair is gone
"""

from mailha.tasks import HelpLine

HELP = HelpLine("keep a copy at a second location, and serve from it", "setting up", position=1)
