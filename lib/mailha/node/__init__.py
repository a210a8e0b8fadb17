# SPDX-License-Identifier: GPL-2.0-or-later
"""Access to the local machine.

mailha reads and changes the machine only through :class:`mailha.node.machine.Machine`, so that
tests can replace it with a fake.
"""
