# SPDX-License-Identifier: GPL-2.0-or-later
"""Debian's mail software for the nodes of the lab.

=======  ===========================================================================================
recipe   the package layers: PostgreSQL, Cyrus, Dovecot, Postfix and nginx, none of them enabled
dovecot  the configuration of Dovecot behind Postfix
sites    scripts that build single-server sites, as an administrator would
pairs    a site and an empty second node, ready for `mailha setup`
outages  faults that stop mail while all resources are started
=======  ===========================================================================================
"""
