# SPDX-License-Identifier: GPL-2.0-or-later
"""Start, stop and monitor a group of services as one cluster resource.

This package has no code for a particular product. Each product subclasses MailServer and
Validation, and start(), stop() and monitor() call these subclasses where products differ.

service              what a service is, and which processes belong to it
mailserver           the methods in which one mail server differs from another
actions, parameters  the actions and parameters that all mail agents share
validation           checks that this node can run the group
data, release        checks of the data's disk, and of the version that last ran on the data
start, launch        the preconditions of a start; the start of the services
stop                 the stop; Stop._kill_time() decides when a service is killed
monitor              the monitor and the probe
health               the state of a service, from its unit, processes and sockets
banners              the banner check for each protocol, and its timeouts
http_request         an HTTP request to a local service
restarts             services that systemd restarts individually
disk_hang            when an unresponsive disk counts as failed
guards               the drop-ins that keep units from running outside the cluster
records              locks and the record of the active group, in /run
grace_period         how long a fault has lasted, across monitors
managers             what runs the processes: systemd or the agent
synchronous          synchronous writes for mail servers that do not call fsync
contents             what fails over with the mail in a pair that setup has built
updating             services that are down during a package update
"""
