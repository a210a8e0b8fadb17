# SPDX-License-Identifier: GPL-2.0-or-later
"""The model of the pair, which every command reads.

model         Site and Pair, built from setup's questions or read from the cluster
mail_service  the mail service of any cluster: its address, disks and active node

May import from mailha.site: docker, hardware, addresses.
"""
