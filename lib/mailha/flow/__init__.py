# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail flow probe, which tests the whole mail path on the active node.

probe           runs all tests
smtp            an SMTP session up to RCPT at the floating address
dependencies    the filters, policy services, LMTP servers and lookup tables of the MTA
queue           local mail that is stuck
mailbox         logs in to the test mailbox and delivers a message to it
clients         IMAP and SMTP helpers
result          the result of a probe

A probe restarts nothing, and touches only the test mailbox.
"""
