# SPDX-License-Identifier: GPL-2.0-or-later
"""Refuse the removal of the resource agents while a resource is running on this node.

A resource whose agent is gone can be neither monitored nor stopped. Pacemaker treats "not
installed" as a failed stop, and fences the node while the mail service is running on it.
"""

from __future__ import annotations

from typing import Iterator

from mailha.cluster import guard
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import records
from mailha.services.clients import agent as clients
from mailha.sync import control, settings

STATE_DIRECTORIES = (records.DIRECTORY, guard.DIRECTORY, clients.DIRECTORY,
                     "/run/mailha/cyrus-storage")
"""The directories in which the agents keep one file for each resource running on this node."""


def obstacles(machine: Machine) -> Iterator[errors.Failed]:
    """Yield an error for each reason why the resource agents must not be removed now."""
    if names := _running_resources(machine):
        several = len(names) > 1
        listed = ", ".join(f"'{name}'" for name in names)
        yield errors.Failed(
            f"the {'resources' if several else 'resource'} {listed} {'are' if several else 'is'} "
            "running on this node: without the agents, Pacemaker cannot stop them and fences the "
            "node",
            remedy="move them away first ('mailha maintenance on'; outside a mail pair, 'crm node "
                   "standby' or 'pcs node standby'), go back to one machine ('mailha setup "
                   "--undo'), or stop and delete them ('crm resource stop NAME' and 'crm configure "
                   "delete NAME', or 'pcs resource delete NAME'); use 'mailha removal --force' if "
                   "they are no longer running")


def _running_resources(machine: Machine) -> list[str]:
    """Return the mailha resources that are running on this node."""
    return sorted({name for directory in STATE_DIRECTORIES for name in _names(machine, directory)}
                  | {name for name in _names(machine, settings.RUN_DIRECTORY)
                     if control.sender_pid(machine, name)})


def _names(machine: Machine, directory: str) -> list[str]:
    """Return the resources that have a file in a directory. Dot files are not resources."""
    try:
        return [name for name in machine.files.names(directory) if not name.startswith(".")]
    except OSError:
        return []
