# SPDX-License-Identifier: GPL-2.0-or-later
"""What all other packages use: the errors, and the decoding of text files."""
