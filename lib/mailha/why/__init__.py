# SPDX-License-Identifier: GPL-2.0-or-later
"""What happened in a cluster, and what caused it.

Pacemaker keeps each CIB that it has asked its scheduler about. So a cause can be proved: one change
is taken back, the scheduler is asked again, and what no longer happens had that cause.

=========  =========================================================================================
record     what a node has kept: inputs of the scheduler, fencings, its log
copies     the same from directories and archives
logs       the logs of all nodes, by one clock
fencings   who was switched off, and by whom
inputs     the inputs of all nodes in one series
changes    what has changed between two inputs, and how to take it back
causes     ask the scheduler which change had which effect
outages    which resources were down, and when
incidents  causes, effects and outages that belong together
deaths     why a node has vanished: what the logs tell
watchdogs  why a node has reset itself, and when the witness was away
bmc        and what its controller has written down
words      what people read of it
=========  =========================================================================================
"""
