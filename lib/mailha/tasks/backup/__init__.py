# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha backup`: dump the databases, and run your backup program."""
