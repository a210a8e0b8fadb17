# SPDX-License-Identifier: GPL-2.0-or-later
"""Random faults and tasks on a pair while mail is delivered; `tests/run chaos` runs this package.

============  =====================================================================================
faults        the table of faults: how to inject and heal each one, and what it may cause
harm          faults of power, network, BMC and the whole machine
scarcity      shortages of disk I/O, CPU, memory and processes
acts          the table of an administrator's acts, with their ways back; acts.sh has their helpers
strikes       the faults and acts of a round, from the command line or from a seed
laboratory    a pair, its mail, and manual repair
sites         the single servers that `mailha setup` turns into pairs
setup_pair    such a pair
examples      the examples on which an administrator acts
example_pair  the cluster of such an example
observers     a record of each node's disks, addresses and services, and of a wrongly green status
recipients    a record of the valid recipients that were rejected
judge         the invariants that must hold after any fault
rounds        one round: inject, heal, wait for the recovery, check the invariants
act_rounds    one round on an example
promise       another mode: random damage, and whether `mailha status` has told the truth about it
============  =====================================================================================
"""
