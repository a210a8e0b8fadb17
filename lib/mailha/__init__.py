# SPDX-License-Identifier: GPL-2.0-or-later
"""The library of mailha, by the Debian or RPM package that ships each part.

A part imports only the parts above it in this list. A module also imports only from its own package
and from those that the package needs. packages/split.py and a test read this list.

mailha-common
    common      errors, the decoding of text files, times as text, and what a command is doing
    node        this machine: commands, systemd, processes, sockets, files, mounts, disks, packages
    agent       the frame of an OCF agent: loading, parameters, metadata, timeout, exit reason
    cluster     Pacemaker and Corosync: configuration, status, fence devices; fencing-guard
    + __init__.py py.typed metadata/*

fence-agents-mailha, which needs mailha-common
    fencing     the fence agents: power control with a verified result

resource-agents-mailha, which needs mailha-common
    services    a group of services as one resource: start, stop, monitor, guards, records
    peering     the restricted SSH login between paired nodes: keys, commands and replies
    sync        config-sync: the replication of configuration from the active node
    products    one package for each mail server, MTA or database; a table of the other programs
    validation  the validation library: what an agent outside mailha may import
    From the last three parts, the program `mailha` with the commands that the agents need:
    + console/__init__.py console/command_line.py console/journal.py console/terminal.py
    + tasks/__init__.py tasks/*/__init__.py tasks/accept_version/*
    + cli/__init__.py cli/main.py cli/commands.py cli/complete.py cli/boot_delay.py cli/guards.py
    + cli/flush_queue.py cli/here.py cli/mailboxes.py cli/removal.py cli/storage.py cli/sync*
    + cli/outlines.py

mailha, which needs mailha-common, fence-agents-mailha, resource-agents-mailha
    prove       the simulation of faults, for every Pacemaker cluster
    why         the analysis of past incidents, for every Pacemaker cluster
    pair        the way to a node, here or over SSH, and to its cluster
    site        the model of a pair, the inventory of its site, and the agents that run a site
    flow        the probe of the mail path
    alerts      the rules for alerts, and their delivery
    findings    the catalog of findings, and what each means for a takeover
    check       the facts that are collected from a running cluster, and the rules about them
    status      the state of the pair as text, JSON and metrics
    steps       the changes to a node, each with done() and apply(); the runner
    console     the administrator's terminal: output, progress and questions
    tasks       one folder for each task, such as setup or switchover, and the frame that runs them
    cli         the tool mailha: its parser, and the commands that are not tasks

The interface of mailha is its commands, its agents and mailha.validation. All other modules may
change in any release.

The timeouts on which users rely are marked: grep -rn Guarantee: lib
"""

import importlib
import os

__version__ = "2.0.0"

# Minutes can pass between the upgrades of two packages, and a monitor must not load modules of two
# releases meanwhile. So the package scripts keep the previous library in use until the last one.
_PREVIOUS = f"{os.path.dirname(__file__)}.previous"
if os.path.exists(f"{_PREVIOUS}/in-use"):
    __path__ = [_PREVIOUS]
    __version__ = importlib.import_module("mailha.__init__").__version__
