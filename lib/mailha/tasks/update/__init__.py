# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha update`: update the packages of both nodes, and reboot if needed."""
