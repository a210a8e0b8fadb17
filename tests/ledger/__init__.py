# SPDX-License-Identifier: GPL-2.0-or-later
"""The ledger: which commands, options, agents and steps have succeeded in the tests.

`tests/run all` must provide each entry, except those of the two text files.

==============  ===================================================================================
recorder        runs inside the nodes, and writes an entry for each command, fencing and step
book            installs the recorder, and collects its entries and Pacemaker's operation history
required        the entries that the product's declarations call for
exceptions.txt  the steps that may be missing
in_release.txt  the entries that a journey of `tests/run release` provides instead
test_ledger     the last test of the run, which compares them
==============  ===================================================================================

An entry is one line: "command mailha sync push", "option mailha spare --undo",
"agent dovecot stop", "fence agent fence_ipmi" or "step SwitchOverTo". The product contains no code
for the ledger.

A step or an option also counts if a unit test runs it on a fake machine. A command or an agent does
not.
"""
