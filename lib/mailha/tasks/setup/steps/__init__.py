# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that only setup uses."""
