# SPDX-License-Identifier: GPL-2.0-or-later
"""Shared code of the benchmarks that compare mailha with its alternatives in one run.

========  ========================================================================================
spread    median and quartiles
order     the order of the candidates in a round
table     figures as a table
command   options, preflight check and exit code
ending    cleanup after a signal, and threads that do not delay it
machine   the first line: releases and processor
========  ========================================================================================
"""
