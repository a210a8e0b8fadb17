# SPDX-License-Identifier: GPL-2.0-or-later
"""bench/commands: the time that an administrator waits for each command.

cli       the options and the exit code
pair      the pair, and the sizes of its site
catalog   the commands, and those of other tools that do the same job
meter     runs on a node, and times one command at a terminal
report    the tables and the targets
"""
