# SPDX-License-Identifier: GPL-2.0-or-later
"""What the tasks and checks know about a backup. The command itself is mailha.tasks.backup.

layout        the paths and databases to back up, and the resources to stop
dumping       the size limit of a database's dump
needed        whether the mail needs a database
programs      the targets and exit codes of tar, restic and others
copy_options  whether rsync or cp makes a copy that can be restored
exposure      which files get a backup, and whether all users can read them
target        refuses a readable or useless backup; warns of one onto the mail disk
"""
