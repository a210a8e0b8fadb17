# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha grow`: enlarge the mail disk without downtime."""
