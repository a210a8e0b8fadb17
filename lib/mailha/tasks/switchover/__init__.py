# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha switchover`: move the mail services to the other node."""
