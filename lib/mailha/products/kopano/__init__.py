# SPDX-License-Identifier: GPL-2.0-or-later
"""Kopano.

agent           the agent ocf:mailha:kopano: its parameters and what users read of it
profile         its services
mailserver      in which points it differs from other mail servers
group           the services of a resource, by its parameters and the configuration files
examination     what keeps this node from running it
monitor         banners, a sample of the server's threads (soap), whether its database is at fault
busy            whether a mute dagent is busy, or has lost its threads
configuration   what SERVICE.cfg makes a service do: addresses, sockets, data directories
cfg, options    the text of these files, and which release has which option
files           pid files, sockets, /run/kopano, the directories of attachments
installed, logs     the version on this node, and why a service has ended
product         what the administrator's commands know of it; config_sync: what config-sync carries

Rules that are marked "measured" were seen on Kopano 8.7.25 with MariaDB 10.5; where a source file
is named instead, it is one of kopano-core.
"""
