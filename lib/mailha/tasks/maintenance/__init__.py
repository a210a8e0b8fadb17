# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha maintenance`: take a node out of service, or put it back."""
