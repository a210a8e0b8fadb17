# SPDX-License-Identifier: GPL-2.0-or-later
"""Alerts: when they are sent, and how they leave the cluster."""
