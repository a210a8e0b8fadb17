# SPDX-License-Identifier: GPL-2.0-or-later
"""Code that all other packages use: errors, text files, times as text, and the activity line."""
