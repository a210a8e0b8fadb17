# SPDX-License-Identifier: GPL-2.0-or-later
"""bench/busy: what a pair costs in daily use, and how long a move takes under load."""
