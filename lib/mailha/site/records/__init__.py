# SPDX-License-Identifier: GPL-2.0-or-later
"""What the pair stores about itself, in files and in the cluster's configuration.

history         the last failover, drill and backup, and when the node last served
schedule        the times of the regular switchover
spare           the machine at a second location that gets copies
replacement     the record of an unfinished `mailha replace`
watch_settings  the settings of mailha-watch.timer, which checks mail flow and sends alerts
properties      the settings that are kept in the cluster's configuration

May import from mailha.site: nothing.
"""
