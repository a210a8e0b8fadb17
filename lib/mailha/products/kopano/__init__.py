# SPDX-License-Identifier: GPL-2.0-or-later
"""Kopano.

agent          ocf:mailha:kopano: its parameters and descriptions
profile        the list of services
mailserver     the MailServer subclass
group          the services of a resource, from its parameters and the configuration files
validation     checks that this node can run Kopano
monitor        checks of the banners, the server's threads and the database
soap           the SOAP calls to kopano-server
busy           distinguishes a busy dagent from one that has leaked its threads
configuration  the addresses, sockets and data directories that SERVICE.cfg sets
cfg, options   the parser for the .cfg files, and the options that each release accepts
files          pid files, sockets, /run/kopano and the attachment directories
attachments    whether the database selects files, with attachment_storage = auto
counters       the counters in its database, which a restore raises
installed      the installed version
logs           the log message that explains why a service exited
product        the Kopano-specific parts of the mailha commands
config_sync    the files that config-sync copies

Statements marked "measured" were observed on Kopano 8.7.25 with MariaDB 10.5. Source files cited in
the comments are part of kopano-core.
"""
