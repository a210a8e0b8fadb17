# SPDX-License-Identifier: GPL-2.0-or-later
"""The administrator's terminal: output, progress and questions."""
