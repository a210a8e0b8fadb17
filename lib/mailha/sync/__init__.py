# SPDX-License-Identifier: GPL-2.0-or-later
"""Configuration that follows the active node: rsync over SSH carries, mailha decides.

Only the active node sends. Its SSH connection starts a process on the other node, which ends with
it. Every file arrives whole or not at all, and nothing is overwritten or deleted without a copy
being kept. What makes a node itself (its name, its disks, its place in the cluster) is never
carried. Where is it decided...

what is replicated                      selection, with the products' profiles; never: what is not
what has changed                        watching reports it, scanning reads it; source has both
what a peer still needs, and when       replica, one for each peer; link is the way there
what releases understand of each other  protocol
who may send                            generation; peers lets a node in
how the two nodes differ                comparing, by what they had agreed on (manifest)
what a receiver never gives up          withheld
how a file gets to its place            receiving, installing; kept has what was there before
what is run after a change              hooks
profile=site                            exporting sends the accounts; ownership protects OS files
how users and passwords follow          accounts, hosts, ssh_keys
what holds everything up                pause
what a monitor and crm_mon show         reporting; control is the way to the sender
"""
