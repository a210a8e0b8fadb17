# SPDX-License-Identifier: GPL-2.0-or-later
"""Dovecot 2.3 and 2.4.

agent        the ocf:mailha:dovecot agent: its parameters and description
mailserver   the Dovecot-specific parts of start, stop and monitor
validation   checks that this node can run Dovecot
doveconf     reads the settings
places       finds the mail directories in the settings and the user database
locks        removes the lock files that a crash has left
last_pause   ends the second for which the master sleeps at a stop
userdb       queries the user database as LMTP does
limits       asks the master which services are full
doveadm      lists users and their messages
counters     raises the UIDs of the folders after a restore
mail_store   repairs and opens the folders after a restore
profile      the unit and the programs
product      data for the administrator's commands
config_sync  what config-sync replicates
"""
