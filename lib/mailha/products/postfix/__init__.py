# SPDX-License-Identifier: GPL-2.0-or-later
"""Postfix in front of a mail server: its queue lies on the disk that moves with the mail.

agent       the agent ocf:mailha:postfix: parameters, start, stop, monitor
listeners   the port at which Postfix is checked, and whether it sends a banner there
ownership   the shared queue gets the uid that Postfix has on this node
queue       where the queue is mounted, which messages of the node's own queue it takes along
"""
