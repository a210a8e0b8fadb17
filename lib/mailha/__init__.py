# SPDX-License-Identifier: GPL-2.0-or-later
"""The library of mailha. Each package imports only the packages above it in this list:

common      errors, and the decoding of text files
node        this machine: commands, systemd, processes, sockets, files, mounts, disks, packages
agent       the frame of an OCF agent: loading, parameters, metadata, timeout, exit reason
cluster     Pacemaker and Corosync: configuration, status, fence devices, the agent fencing-guard
services    a group of services as one resource: start, stop, monitor, guards, records
fencing     the fence agents: power control with a verified result
sync        config-sync: the replication of configuration from the active node
products    one package for each mail server, MTA or database; a table of the other programs
prove       the simulation of faults, for every Pacemaker cluster
why         the analysis of past incidents, for every Pacemaker cluster
pair        the way to a node, here or over SSH, and to its cluster
site        the model of a pair, the inventory of its site, and the two agents that run a site
flow        the probe of the mail path
alerts      the rules for alerts, and their delivery
findings    the catalog of findings, and what each means for a takeover
check       the facts that are collected from a running cluster, and the rules about them
status      the state of the pair as text, JSON and metrics
steps       the changes to a node, each with done() and apply(); the runner
console     the administrator's terminal: output, progress and questions
tasks       one folder for each task, such as setup or switchover, and the frame that runs them
cli         the tool mailha: its parser, and the commands that are not tasks

The commands and the agents are the interface of mailha. These modules may change in any release.

Users rely on a dozen of the many timeouts. Each of those is marked: grep -rn Guarantee: lib
"""

__version__ = "1.2.0"
