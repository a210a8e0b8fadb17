# SPDX-License-Identifier: GPL-2.0-or-later
"""Bring mail programs through a failover or a switchover.

agent        ocf:mailha:clients
connections  the clients' connections: in the kernel, and in the list on the mail disk
waking       the packets that tell a client that its connection is lost
hold         the nftables rules that make a new connection wait
"""

CLIENTS_AGENT = "ocf:mailha:clients"

HOLD, WAKE = "hold", "wake"
"""The agent's two parts. Each is one resource, because one starts first and the other last."""

LIST_NAME = ".mailha-clients"
"""The file on the mail disk that lists the connections."""
