# SPDX-License-Identifier: GPL-2.0-or-later
"""The way to either node of a pair, for the commands that change it.

node        Node: run a program, and read or write a file, on this machine or on the other one
cluster     Cluster: ask Pacemaker on a node, and change its configuration
calls       the functions that Node.call() may run
ssh         the root login, through OpenSSH
keys        setup's SSH key
access      the temporary key of the other tasks
releases    a node's release of mailha, and the oldest one with which a task works
copying     rsync between the nodes
resolver    host names, as a node resolves them
paths       setup's files on both nodes
software    the remedy for a missing package
waiting     the wait for a condition
"""
