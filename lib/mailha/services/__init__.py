# SPDX-License-Identifier: GPL-2.0-or-later
"""A group of services as one resource: how it starts, stops, and is found to serve.

Nothing in here knows a product. The package of a product derives MailServer and Examination, and
start(), stop() and monitor() ask these where products differ. Where is it decided...

what a service is, and which processes are its own      service
in which points one mail server differs from another    mailserver
whether this node is fit for a start                    examination; data and release for its disk
when a start is done or has failed                      start
when a stop kills                                       stop, Stop._kill_time()
when a disk counts as dead                              hanging
what a monitor and a probe answer                       monitor
whether a service lives, and whether it serves          evidence, greetings (by protocol)
how long it may take to answer                          greetings.greet()
what keeps units from running outside the cluster       guards
what is kept in /run                                    records, lasting
who runs the processes: systemd or the agent            managers
what makes unsynced letters reach the disk              synchronous
what moves with the mail in a pair that setup has made  contents
what an update of packages excuses                      updating
"""
