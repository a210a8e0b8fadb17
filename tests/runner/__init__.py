# SPDX-License-Identifier: GPL-2.0-or-later
"""The program behind `tests/run`.

Each file runs in a separate pytest process, several at a time. With pytest-xdist each worker would
import every file, and keep its labs until the whole run ends.

A skipped or xfailed test counts as failed. Otherwise a machine that can test nothing would pass. No
test is repeated within a run: a test that fails now and then is a defect.

=========  ========================================================================================
plugin     runs inside pytest, and reports each test with its time and CPU time
workspace  the Python, the tools and the user for the type checker and the unit tests
job        one pytest process, and how many of them fit this machine
parts      the jobs of each size and part
run        starts the jobs, and prints their progress and the summary
verdicts   the record from which `tests/run release` resumes
=========  ========================================================================================
"""
