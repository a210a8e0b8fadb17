# SPDX-License-Identifier: GPL-2.0-or-later
"""Dovecot 2.3 and 2.4.

agent           the agent ocf:mailha:dovecot: its parameters and what users read of it
mailserver      in which points it differs from other mail servers
examination     what keeps this node from running it
doveconf        its settings; places: where the mail is, as these and the user database say
userdb          the user database, asked as LMTP asks it
product         what the administrator's commands know of it; config_sync: what config-sync carries
"""
