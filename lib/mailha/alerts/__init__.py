# SPDX-License-Identifier: GPL-2.0-or-later
"""Alerts: when they are sent, and how they are delivered.

states      the rules: one alert for a new problem, a daily reminder, one all-clear
records     what mailha-watch.timer remembers between runs, and how the nodes share it
notices     how a node learns that the other one cannot send
delivery    SMTP to an external relay, and the webhook
selftest    the test alert
events      mailha-alert, a Pacemaker alert agent for clusters without a relay or a webhook
"""
