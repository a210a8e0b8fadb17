# SPDX-License-Identifier: GPL-2.0-or-later
"""The operations that the commands perform on a pair. Most of them are a list of steps.

preflight   the checks that setup runs before it changes anything
setup       turn two machines into a cluster that is ready for the site
move        migrate the site into that cluster: one transaction, in a systemd unit
next_steps  the advice at the end of setup
extend      add new services and data to a running pair, or convert it to move the whole site
change      change the addresses, fencing, watchdog or node timeout of a running pair
undo        undo a setup that has not yet migrated the site
dissolve    turn a finished pair back into one machine
roles       switchover and node maintenance
schedule    the regular switchover
takeover    start the mail service on the only surviving node
update      update the packages of both nodes; update_recovery acts after a failure
safeguard   end a switchover, a maintenance or an update with mail running
approval    allow a new release of the mail server to upgrade the data
replace     replace a node with a new machine
grow        enlarge the mail disks
watchdog    turn watchdog fencing on or off
witness     prepare the third machine of a pair with watchdog fencing
backup      dump the databases and run the administrator's backup program
backup_result   record the result of a backup for `mailha status`
guards      list, install and remove the drop-ins that allow only the cluster to start a unit
removal     prepare a node for the removal of the package
watch       one run of mailha-watch.timer: probe the mail flow, send alerts, write metrics
task        what the commands share: show a plan, ask for confirmation, run it, show the status
unit        run the steps of such a command in the background, as mailha-task.service
joining     the first SSH login to another machine

The questions that setup asks are in mailha.setup.
"""
