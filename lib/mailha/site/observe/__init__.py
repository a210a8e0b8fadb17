# SPDX-License-Identifier: GPL-2.0-or-later
"""Probe a running site from outside.

observation  the listeners, banners and certificates of a running site
routed       whether an address that a command moves has arrived
reach        whether the standby reaches the ports of the site

May import from mailha.site: handshake, records, inventory, addresses, model, agents.
"""
