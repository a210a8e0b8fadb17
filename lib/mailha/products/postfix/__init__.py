# SPDX-License-Identifier: GPL-2.0-or-later
"""Postfix in front of a mail server, with its queue on the mail disk.

agent         the agent ocf:mailha:postfix: parameters, start, stop, monitor
listeners     the port on which Postfix is checked, and whether it sends a banner there
ownership     gives the shared queue the uid that Postfix has on this node
queue         mounts the shared queue, and moves the messages of the local queue into it
product       the description of Postfix for the administrator's commands
instances     the running instances and their settings
settings      local domains, mailboxes and source addresses
dependencies  filters, policy services, LMTP servers and lookup tables
postqueue     the queued messages
block_lists   DNS block lists that reject every sender
sync_hooks    rebuilds tables and reloads Postfix after config-sync has changed their files
"""
