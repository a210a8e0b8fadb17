# SPDX-License-Identifier: GPL-2.0-or-later
"""The site's directories after setup has moved them to the mail disk.

originals     the directories that stay behind, as *.before-mailha
disk_parents  the access to the parents of the copies on the mail disk

May import from mailha.site: inventory.
"""
