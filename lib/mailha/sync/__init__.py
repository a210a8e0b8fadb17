# SPDX-License-Identifier: GPL-2.0-or-later
"""config-sync: replicates the configuration from the active node, using rsync over SSH.

Only the active node sends. Its SSH connection starts the receiver on the other node, and the
receiver exits when the connection ends. Every file is installed atomically, and a copy of each
overwritten or deleted file is kept. Node-specific files (host name, disks, cluster) are never
copied.

Terms used throughout the package:

sender      the process on the active node; the resource starts it as mailha-sync@RESOURCE.service
peer        a node that the sender sends to, normally the standby
generation  a counter that rises with each start of a sender, so that an outdated sender is refused
manifest    each node's list of the replicated files, in the versions that both nodes last had
kept copy   the backup that the receiver makes before it overwrites or deletes a file
withheld    not sent, because the file contains the node's own name or address
site        everything that moves with the mail; /etc/mailha/site.json lists it, and the resource
            parameter profile=site replicates its configuration

Modules:

agent, settings, cluster      the resource agent, and the settings that it passes to the sender
places                        the paths of a resource's state
selection, profile, profiles  which paths are replicated
node_identity, withheld       which files are node-specific
own_files                     the files that a node's own configuration names
needed                        the files that the configuration uses, but that are not sent
inotify, scanning, digests    find and read the changed files
path_limit                    refuses a selection with too many files
sending, source, replica      the sender, its local files, and one thread for each peer
link                          the connection to a peer, through mailha.peering
pairing                       the key exchange of `mailha sync pair`
generation                    which node may send
catching_up, freshness        profile=site: a starting node first gets its peer's unsent changes
outdated, deferral            the record of an old configuration, and the mail that waits for it
sent_mark                     the sender's proof that a node has missed nothing
standby                       the deferral for an MTA that runs outside the cluster
snapshots                     recognize a sender that was restored from a snapshot
receiving, installing         the receiver
safe_paths, empty_copies      file operations that do not follow symbolic links
comparing, manifest           how the nodes differ, and the state they last agreed on
kept, restoring               the copies of overwritten and deleted files
hooks                         the commands that run after a change
accounts, hosts, ssh_keys     profile=site: users, passwords, /etc/hosts and SSH keys
account_files                 the account files in /etc, and who is an administrator
unsent_accounts               profile=site: the account changes that the peer has not acknowledged
system_accounts               profile=site: the system accounts that the standby lacks
exporting, ownership          profile=site: the account export; files owned by system packages
pause                         pauses by the administrator and during package updates
control, reporting            the sender's control socket, and its replies
status, diff                  the data for `mailha sync status` and `mailha sync diff`
"""
