# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup`: the questions that describe a pair, and the order of its phases."""
