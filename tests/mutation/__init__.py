# SPDX-License-Identifier: GPL-2.0-or-later
"""Break the safeguards one at a time, and report the breaks that no unit test notices."""
