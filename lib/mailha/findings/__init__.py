# SPDX-License-Identifier: GPL-2.0-or-later
"""The problems that mailha reports about a running cluster, and what each one means.

effects     what a problem can mean for a takeover, a switchover, maintenance and a drill
catalog     every kind of finding, with its name, its alert topic and its effect
finding     one problem that a rule has found
readiness   whether a node can take over: status, alerts and all tasks ask here
"""
