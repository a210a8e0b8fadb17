# SPDX-License-Identifier: GPL-2.0-or-later
"""A stand-in for the Java services of BlueMind. This is not BlueMind.

BlueMind's packages are not in Debian. One program simulates all Java services, one process each,
with their unit names and with their Java classes in the command line. It imitates when they report
READY, their ports, replies and files, and how they fail. PostgreSQL, Cyrus, Postfix and nginx are
real.

A name in brackets is the class of BlueMind from which an answer comes: see the package bluemind.

The program is kept small (``python3 -I -S``, no json, no http), because a node runs 15 of them.

==========  ======================================================================================
settings    the settings with which a test makes a service fail or stop slowly
installed   the files that identify an installation: bm.ini, bm-core.tok, mcast.id, bm.list
life        systemd's READY, failed starts and slow stops
talks       the protocols: HTTP, milter, Postfix's tables
core        bm-core: its states, and the interface on 8090
mail        bm-core in 5.x: LMTP, IMAP and POP
ysnp        bm-ysnp: the sockets on Postfix's spool by which Cyrus checks passwords
roles       the ports and directories of each unit
main        the program
==========  ======================================================================================
"""
