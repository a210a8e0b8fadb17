# SPDX-License-Identifier: GPL-2.0-or-later
"""A stand-in for the Java services of BlueMind. This is not BlueMind.

BlueMind's packages are not in Debian. One program simulates all Java services, one process each,
with their unit names and with their Java classes in the command line. It imitates when they report
READY, their ports, replies and files, and how they fail. PostgreSQL, Cyrus, Postfix and nginx are
real.

The program is kept small (``python3 -I -S``, no json, no http), because a node runs 15 of them.

==========  ======================================================================================
settings    the settings with which a test makes a service fail or stop slowly
installed   the files that identify an installation: bm.ini, bm-core.tok, mcast.id
life        systemd's READY, slow and refused stops, the heap dump of a JVM out of memory
talks       the protocols: HTTP, IMAP, LMTP, milter, saslauthd
core        bm-core: its states, the interface on 8090, and in 5.x IMAP, POP and LMTP
ysnp        bm-ysnp: the sockets on Postfix's spool by which Cyrus checks passwords
roles       the ports and directories of each unit
main        the program
==========  ======================================================================================
"""
