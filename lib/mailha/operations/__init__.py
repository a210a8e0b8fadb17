# SPDX-License-Identifier: GPL-2.0-or-later
"""What the commands do to a pair: each operation is a list of steps.

preflight   what setup refuses before it changes anything
setup       two machines become a cluster that is ready for the site
move        the site moves into that cluster: one transaction, in a systemd unit
extend      a running pair takes in new services and data, or converts to the whole site
undo        the way back from all that comes before the move
afterwards  what the administrator does next
roles       a switchover, and the maintenance of a node
takeover    a node that is alone starts the mail
update      the packages of both nodes
replace     a new machine takes the place of a node
grow        the mail disks are enlarged
watchdog    a pair switches fencing by the watchdog on or off
witness     the third machine of such a pair
backup      dumps, the administrator's backup program, and the stop of the services for it
unit        runs the steps of a task as a systemd unit
watch       one run of the timer: the probe, alerts, metrics

The questions are in mailha.cli, in the modules whose names begin with setup.
"""
