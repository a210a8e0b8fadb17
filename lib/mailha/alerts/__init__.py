# SPDX-License-Identifier: GPL-2.0-or-later
"""Alerts: when they are sent, and how they leave the cluster.

states      one alert for a new problem, a daily reminder, one all-clear
records     what the timer remembers, and how the nodes share it
delivery    SMTP to an outside relay, and the webhook
events      mailha-alert, the agent for Pacemaker's events
"""
