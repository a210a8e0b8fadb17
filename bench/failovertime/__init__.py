# SPDX-License-Identifier: GPL-2.0-or-later
"""bench/failover: how long users are without mail.

sites     the mail sites, and the faults and targets of each
pairs     a site as a pair: made by `mailha setup`, or built by hand
clients   an SMTP client and an IMAP client, and the gaps that they see
sender    a real Postfix, and the delays of its messages
rounds    one fault, and the same fault in both pairs in turn
drbd      both pairs with a real DRBD
report    the tables
cli       options and exit code
"""
