# SPDX-License-Identifier: GPL-2.0-or-later
"""Code that all other packages use: the error classes and the decoding of text files."""
