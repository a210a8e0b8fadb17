# SPDX-License-Identifier: GPL-2.0-or-later
"""Cyrus IMAP: its two agents, and the configuration, processes and storage that they check.

agent, mailserver, monitor    ocf:mailha:cyrus, which runs one instance as a service
group, validation             the paths of an instance; whether this node can run it
conflicts                     errors in the configuration, and conflicts between instances
files                         checks that the files that Cyrus needs exist
storage_agent                 ocf:mailha:cyrus-storage, which checks where the data is stored
storage_rules                 the file systems that each path may be on
storage_check                 checks a path against its rule
storage_report                the same check for 'mailha storage'
imapd, cyrusconf              parsers for imapd.conf and cyrus.conf
config_reader                 reads those files without blocking on a dead disk
mailboxes, index              the mailbox list; the index file of a mailbox
damaged_mailboxes             finds mailboxes damaged by a power cut
index_repair                  repairs those mailboxes
mail_store                    repairs and opens the mailboxes after a restore
upgrade                       finds mailboxes that the upgrade to Cyrus 3.6 drops
master, saslauthd             the master process; the password daemon
profile                       the names and paths of Cyrus's programs and files
users                         the mailbox owners and their passwords
product, config_sync          data for the administrator's commands; what config-sync replicates
"""
