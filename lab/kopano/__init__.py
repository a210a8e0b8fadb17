# SPDX-License-Identifier: GPL-2.0-or-later
"""A simulated Kopano for the lab.

Kopano Core is not in Debian. ``standin`` is a small program that simulates the six services under
their real names. ``provision`` installs it on a node's disk with the configuration of MariaDB and
Apache, and fills the shared disks. Everything else in the lab is real.
"""
