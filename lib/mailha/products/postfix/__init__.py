# SPDX-License-Identifier: GPL-2.0-or-later
"""Postfix in front of a mail server, with its queue on the mail disk.

agent         the ocf:mailha:postfix agent: parameters, start, stop, monitor
listeners     the port on which Postfix is checked, and whether it sends a banner there
busy          why a running Postfix sends no banner
ownership     changes the owner of the shared queue to Postfix's uid on this node
queue         mounts the shared queue, and moves messages from the local queue into it
integrity     prepares the queue for the check that Postfix runs at its start
product       what the mailha commands need to know about Postfix
instances     the running instances and their settings
settings      local domains, mailboxes and source addresses
dependencies  filters, policy services, LMTP servers and lookup tables
postqueue     the queued messages
flush         flushes the queue after a start, when the filters listen
maillog       reads the end of the log
traffic       the sessions and deliveries in that log
smtpd         the service behind a port, and a private copy of it that trusts no client
block_lists   DNS block lists that reject every sender
soft_bounce   defers every rejection and bounce, without a change of main.cf
sync_hooks    rebuilds tables and reloads Postfix after config-sync has changed their files
"""
