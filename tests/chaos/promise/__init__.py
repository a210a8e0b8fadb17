# SPDX-License-Identifier: GPL-2.0-or-later
"""Compare what `mailha status` promises with what happens: `tests/run chaos --damage`.

Nothing here imports mailha, or knows what it checks.

A site serves "everything" if it provides a delivery, a login, an old message, and each service and
port of the undamaged site. To judge "serves less", a round boots one node of a snapshot without the
cluster. Each verdict is appended to the file that --results names.

The mode cuts no power, and does not damage the operating system's own files. A full directory of a
local disk is a small tmpfs.

========  =========================================================================================
sites     the pairs: three examples, and those of `mailha setup`
on_node   a program for the nodes, which looks at them, and does and undoes the damage
pair      the cluster's commands, and a snapshot of all disks
alone     the same site under systemd alone
serving   what a site serves, as its users and its ports show
survey    what the site uses, from a trace of its start
draw      the damage and the move of a round
verdict   the record of a round, its failures, and the score
rounds    one round after the other
========  =========================================================================================
"""
