# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha takeover`: start the mail services while the other node is dead."""
