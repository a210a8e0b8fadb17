# SPDX-License-Identifier: GPL-2.0-or-later
"""Does mail flow? One probe of the whole path, on the active node.

probe       all tests together
smtp        a dialogue up to RCPT at the floating address
postfix     the filters, policy services, LMTP servers and lookup tables that Postfix depends on
queue       local mail that waits
mailbox     a login, and a whole message to the test mailbox
clients     IMAP and SMTP as the site's clients speak them
result      what was found

A probe restarts nothing, and touches no mailbox but the test mailbox.
"""
