# SPDX-License-Identifier: GPL-2.0-or-later
"""Start, stop and monitor a group of services as one cluster resource.

This package has no code for a particular product. Each product subclasses MailServer and
Validation; start(), stop() and monitor() call these subclasses wherever products differ.

service              what a service is, and which processes belong to it
mailserver           the base class for product-specific behaviour
actions, parameters  the actions and parameters that all mail agents share
validation           checks that this node can run the group
data, release        checks of the data disk, and of the version that last ran on the data
start, launch        the preconditions for a start, and launching the services
partial              what the last node does without the services that do not start
storage_gate         what it does while the storage cannot be checked
stop                 the stop action; Stop._kill_time() decides when a service is killed
monitor              the monitor action, including the probe
health               the state of a service, based on its unit, processes and sockets
reloads              listeners that the administrator has closed with a reload
banners              the banner check for each protocol, and its timeouts
responses, causes    what a monitor does about a bad banner, and causes that no restart removes
silence              when a service that does not respond counts as hung
http_request         an HTTP request to a local service
restarts             services that systemd restarts individually
disk_hang            when an unresponsive disk counts as failed
guards               the systemd drop-ins that keep units from running outside the cluster
records              files in /run: locks, and the list of services that a resource has started
grace_period         how long a fault has lasted, across monitors
managers             what runs the processes: systemd or the agent
synchronous          synchronous writes for mail servers that do not call fsync
contents             what moves with the mail in a pair built by `mailha setup`
clients/             ocf:mailha:clients, which holds and wakes mail programs
flush_request        requesting a flush of Postfix's queue after a start
updating             tolerating services that are down during a package update
"""
