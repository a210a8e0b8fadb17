# SPDX-License-Identifier: GPL-2.0-or-later
"""Alerts: when they are sent, and how they are delivered.

states      one alert for a new problem, a daily reminder, one all-clear
records     the timer's state, and how the nodes share it
delivery    SMTP to an external relay, and the webhook
selftest    the test alert
events      mailha-alert, the agent for Pacemaker's events
"""
