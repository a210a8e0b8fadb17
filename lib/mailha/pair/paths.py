# SPDX-License-Identifier: GPL-2.0-or-later
"""The files that setup keeps on both nodes."""

DIRECTORY = "/var/lib/mailha/setup"
KEY = f"{DIRECTORY}/key"
"""Setup's SSH key. It exists from the first run of setup until setup is complete."""
MIRRORED = f"{DIRECTORY}/drbd"
"""A copy of the DRBD resource file, written when the machine's disks have their metadata."""
WATCH_BEFORE = f"{DIRECTORY}/watch.conf"
"""The settings of mailha-watch.timer from before this setup; empty if there were none."""
TESTED_DEVICES = f"{DIRECTORY}/proved"
"""Lists the devices with which setup has power-cycled a node, as "NODE ADDRESS PLUG".

It stays on both nodes, for `mailha check`.
"""
KNOWN_HOSTS = f"{DIRECTORY}/known_hosts"

BACKUP_SUFFIX = ".before-mailha"
"""The suffix of a file or directory that setup has replaced."""

MARKER = "# Made by 'mailha setup'"
"""The start of a line in each file that setup has written, and may therefore remove."""

SAN_MANUAL = "/usr/share/doc/mailha/docs/san.md"
