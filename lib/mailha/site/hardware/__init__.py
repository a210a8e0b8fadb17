# SPDX-License-Identifier: GPL-2.0-or-later
"""The devices on which a pair depends.

devices         a fencing device, and the parameters of its agent
disks           the layers below a mail disk, and their sizes
kernel_modules  the watchdog's driver, and the modules that the next boot would lack

May import from mailha.site: nothing.
"""
