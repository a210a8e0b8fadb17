# SPDX-License-Identifier: GPL-2.0-or-later
"""The state of the pair on one screen: `mailha status`.

report      what is reported
"""
