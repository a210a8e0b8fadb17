# SPDX-License-Identifier: GPL-2.0-or-later
"""bench/failover: how long users are without mail.

sites     the mail sites, and the faults and targets of each
pairs     a site as a pair: made by `mailha setup`, also of an earlier commit, or built by hand
clients   an SMTP client and an IMAP client, and the gaps that they see
sender    a real Postfix, and the messages that it defers
rounds    one fault, and the same fault in each pair in turn
drbd      both pairs with a real DRBD
ranges    a figure's range, and the comparison of two pairs' runs
report    the tables
cli       options and exit code
"""
