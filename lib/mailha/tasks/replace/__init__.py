# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha replace`: replace a node with a new machine."""
