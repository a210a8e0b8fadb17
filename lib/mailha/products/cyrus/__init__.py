# SPDX-License-Identifier: GPL-2.0-or-later
"""Cyrus IMAP: its two agents, and the configuration, processes and storage that they examine.

agent, mailserver, monitor  ocf:mailha:cyrus, one instance as a service
group, examination          where the things of an instance are; whether this node is fit to run it
storage_agent               ocf:mailha:cyrus-storage, whether the data lie on what is fit for them
rules, verdict, probe_file  which file systems a path may lie on; whether it does; a trial of a disk
imapd, cyrusconf, reading   the configuration
checks, files               what is wrong with it; what has to be there
master, profile             the master, installed and running; names of programs and files
product, config_sync        what the administrator's commands know of it; what config-sync carries
"""
