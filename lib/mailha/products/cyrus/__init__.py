# SPDX-License-Identifier: GPL-2.0-or-later
"""Cyrus IMAP: its two agents, and the configuration, processes and storage that they check.

agent, mailserver, monitor    ocf:mailha:cyrus, which runs one instance as a service
group, validation             the paths of an instance; whether this node can run it
conflicts, files              errors in the configuration; the files that must exist
storage_agent                 ocf:mailha:cyrus-storage, which checks where the data is stored
storage_rules, storage_check  the file systems that each path may be on; checks a path against them
storage_report                the same check for 'mailha storage'
imapd, cyrusconf              parsers for imapd.conf and cyrus.conf; config_reader reads the files
mailboxes, index              the mailbox list; the index file of a mailbox
damaged_mailboxes             finds mailboxes damaged by a power cut; index_repair repairs them
upgrade                       finds mailboxes that the upgrade to Cyrus 3.6 drops
master, saslauthd, profile    the master process; the password daemon; names of programs and files
users                         the mailbox owners and their passwords
product, config_sync          data for the administrator's commands; what config-sync replicates
"""
