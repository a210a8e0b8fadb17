# SPDX-License-Identifier: GPL-2.0-or-later
"""BlueMind.

agent          ocf:mailha:bluemind: its parameters and descriptions
profile        the services, shared directories and files of each release
mailserver     the MailServer subclass
group, units   the services of a resource; how to find their units and processes
validation     checks that this node can run BlueMind
monitor        checks of the state, the banners and the index; the record of the running version
state          the queries for bm-core's state and the index health; heap dumps
configuration  the installed version, the addresses in bm.ini, and the PROXY protocol
counters       the counters of BlueMind 5, which a restore raises
product        the BlueMind-specific parts of the mailha commands
config_sync    the files that config-sync copies

Statements that cite a Java class are based on BlueMind's published source code. All others are
based on its documentation.
"""
