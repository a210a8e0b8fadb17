# SPDX-License-Identifier: GPL-2.0-or-later
"""Code that all other packages use: errors, the decoding of text files, and the activity line."""
