# SPDX-License-Identifier: GPL-2.0-or-later
"""bench/monitor: the cost of one monitor of a whole group, with mailha and its alternatives.

===========  =====================================================================================
figures      the results of one candidate, and the verdict
forks        counts forks and execs in the output of strace
contestants  the candidates: commands, their environments, and cluster resources
meter        the program on the node that runs a monitor and measures its cost
node         a lab in which alice runs all monitored services
cluster      enables and disables Pacemaker's recurring monitors
rounds       one run: every candidate once a round, in a rotating order
report       the table, the verdict, the raw figures
cli          the command line
===========  =====================================================================================

The code that it shares with the other benchmarks is in sidebyside.
"""
