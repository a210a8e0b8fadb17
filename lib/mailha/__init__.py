# SPDX-License-Identifier: GPL-2.0-or-later
"""The library that the agents of mailha share. Each package imports only those above it:

node        this machine: commands, systemd, processes, sockets, files, mounts, disks, packages
agent       what an OCF agent is: parameters, meta-data, timeout, the one reason, exit codes
cluster     what Pacemaker says, the guard that asks it, the table of fence agents
services    a group of services as one resource: start, stop, monitor, evidence, guards, records
kopano, cyrus, bluemind, dovecot, mariadb, postfix
                one package a product: agent, configuration, checks
fencing     verified power off and on, and the controllers that do it
sync        configuration that follows the active node
prove       the faults of any Pacemaker cluster, played before they happen
why         what happened in any Pacemaker cluster, and what caused it
product     what the administrator's commands know of a product; products: one line for each
site        the model of a pair, the inventory of its site, and the two agents that run a site
flow        whether mail flows: one probe of its whole path
alerts      when an alert is sent, and how it leaves the cluster
check       whether a cluster is safe now: what its nodes and Pacemaker say, and the rules
status      the state of the pair on one screen, as JSON and as metrics
drill       a failover on purpose, with messages all the while
steps       what can be done to a node, each with done() and apply(); the runner
operations  setup, the move of a site, its extension: a list of steps each
cli         the tool mailha: one module a command

mailha.agent.loading knows in which module each agent is declared.

Of the many timeouts, users rely on a dozen. The word "Promise" stands beside each of them:
grep -rn Promise: lib
"""

__version__ = "0.3.0"
