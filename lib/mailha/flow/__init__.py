# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail flow probe, which tests the whole mail path on the active node.

probe           runs all tests
smtp            an SMTP session up to RCPT at the floating address
outside         Postfix's restrictions for clients that are not in mynetworks
submission      a login and a message on ports 587 and 465
ports           the open ports of each floating address, and their banners
certificates    the certificates that these ports present
dependencies    the filters, policy services, LMTP servers and lookup tables of the MTA
queue           local mail that is stuck
unattempted     mail that the MTA does not try to deliver
outgoing        outgoing mail that has stopped leaving
real_mail       what the log shows about incoming mail
mailbox         logs in to the test mailbox and delivers a message to it
attempts        the tests that depend on their earlier results
result          the result of a probe

A probe restarts nothing, and touches only the test mailbox. The drill and setup's rehearsal use the
same clients:

clients         the SMTP and IMAP clients
delivery        the test message of the rehearsal
"""
