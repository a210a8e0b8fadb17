# SPDX-License-Identifier: GPL-2.0-or-later
"""The resource agents that run a site, and the state of what they run.

address_agent   ocf:mailha:address-command
mounts_agent    ocf:mailha:site-mounts
barriers        what lies below its mounts
services_agent  ocf:mailha:site-services
unit_guards     the systemd drop-ins that keep the site's units from starting on the standby
unstarted       the units that should run, and that no monitor would start
service_states  the state of each service and container on this node
monitor_pause   the pause of the monitors for `mailha run`

Each monitor pays for the imports of its agent: see mailha.agent.loading.

May import from mailha.site: docker, addresses.
"""
