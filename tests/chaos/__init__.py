# SPDX-License-Identifier: GPL-2.0-or-later
"""Random faults and tasks on a pair while mail is delivered; `tests/run chaos` runs this package.

==========  =======================================================================================
faults      the table of faults: how to inject and heal each one, and what it may cause
harm        faults of power, network, BMC and the whole machine
scarcity    shortages of disk I/O, CPU, memory and processes
sites       the single servers that `mailha setup` turns into pairs
laboratory  the pair, its mail, and manual repair
observers   a record of each node's disks and addresses, and of a status that is wrongly green
judge       the invariants that must hold after any fault
rounds      one round: inject, heal, wait for the recovery, check the invariants
==========  =======================================================================================
"""
