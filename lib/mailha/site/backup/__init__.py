# SPDX-License-Identifier: GPL-2.0-or-later
"""What the tasks and checks know about a backup. The command itself is mailha.tasks.backup.

layout    the paths and databases to back up, and the resources to stop
dumping   the size limit of a database's dump
programs  the targets and exit codes of tar, restic and others

May import from mailha.site: records, inventory, addresses, model, agents.
"""
