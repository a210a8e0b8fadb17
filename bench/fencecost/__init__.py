# SPDX-License-Identifier: GPL-2.0-or-later
"""bench/fence: how long a verified fencing takes, with mailha's agents and the standard ones.

===========  =====================================================================================
networks     the networks between an agent and the BMC
contestants  the programs, their parameters, and how often each runs on which network
figures      the results of one candidate
promises     the targets and their verdicts
relay        a program that delays, drops and counts datagrams
meter        a program that runs an agent, and then checks the power state
simulator    the simulated BMC and its chassis
stage        the sandbox in which these programs run
rounds       one run: every candidate once a round, in a rotating order
report       the table, the verdicts, the raw figures
cli          the command line
===========  =====================================================================================
"""
