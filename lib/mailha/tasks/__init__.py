# SPDX-License-Identifier: GPL-2.0-or-later
"""The tasks: the commands that work on a pair. Each folder here is one, and imports no other one.

__init__.py     HELP, the task's line in `mailha --help`
command.py      the options and the output; mailha.cli describes its three functions
plan.py         the checks, and the list of steps
steps.py        the steps that only this task uses; the shared ones are in mailha.steps

A small task needs only the first two files. The modules next to the folders are the frame:

task              show a plan, ask for confirmation, run it, show the status
unit              run the steps in the background, as mailha-task.service
unfinished        the record of what an interrupted task has done
arguments         the common options
roles             find the active node, and check that the standby is ready
safeguard         end a task with mail running
joining           the first SSH login to another machine
preflight         the checks of a machine that joins a pair
saving            run a program on the site's data, with the dumps of its databases
needed_databases  whether the mail needs a database
omitting          the files of a database that its dump replaces
description       what a backup says about its site
extension         the services and data that are new on the active node
"""

from typing import NamedTuple


class HelpLine(NamedTuple):
    """A task's line in `mailha --help`.

    heading: one of those in mailha.cli.commands.
    position: the number of lines above it under that heading. By default, it comes last.
    """

    purpose: str
    heading: str = "planned work"
    position: int = 99
