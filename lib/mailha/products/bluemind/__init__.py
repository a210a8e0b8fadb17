# SPDX-License-Identifier: GPL-2.0-or-later
"""BlueMind.

agent           the agent ocf:mailha:bluemind: its parameters and what users read of it
profile         its services, shared directories and files, by release
mailserver      in which points it differs from other mail servers
group, units    the services of a resource, and how they are found on a node
examination     what keeps this node from running it
monitor, state  its state, greetings, the health of its index, and which version runs
configuration   the installed version, and the addresses in bm.ini
product         what the administrator's commands know of it; config_sync: what config-sync carries

Rules that name a class are from BlueMind's published source code, the others from its documents.
"""
