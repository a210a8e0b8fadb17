# SPDX-License-Identifier: GPL-2.0-or-later
"""A mail server in Docker. Docker moves as a whole, as the site's "mailserver" part.

Nothing here knows a suite or reads a Compose file: the running Docker is asked.

engine      Docker's API, and the processes of its containers
traffic     the source address of outgoing mail, and the rule that keeps clients off Docker's proxy
service     what site-services does before Docker starts, and after it has stopped
banners     whether a container answers SMTP, IMAP or POP3
diagnosis   why it does not: banned, full, slow or hung
forwarding  whether Docker's firewall rules still lead clients to the containers
flush       the flush of the mail queues after a container's start
postfix     the instances of Postfix in the containers, for the probe
health      which containers are dead or hung

The search for the containers' data is in mailha.site.inventory.

May import from mailha.site: handshake.
"""
