# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha schedule`: switch over regularly, to prove that the standby works."""
