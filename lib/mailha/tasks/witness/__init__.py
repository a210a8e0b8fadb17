# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha witness`: prepare a third machine as the witness of a pair."""
