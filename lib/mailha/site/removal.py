# SPDX-License-Identifier: GPL-2.0-or-later
"""Prepare a node for the removal of the mailha package.

A resource whose agent is gone can be neither monitored nor stopped. Pacemaker treats "not
installed" as a failed stop, and fences the node while the mail service is running on it. Likewise,
a node without its fence agent cannot fence the other node, which goes unnoticed until a failover.
"""

from __future__ import annotations

from typing import Iterator

from mailha.agent.loading import FENCE_AGENTS
from mailha.cluster import cib, devices, guard
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import records
from mailha.site import watch_settings
from mailha.sync import control, settings

STATE_DIRECTORIES = (records.DIRECTORY, guard.DIRECTORY, "/run/mailha/cyrus-storage")
"""The directories in which the agents keep one file for each resource running on this node."""

CIB_TIMEOUT = 5.0
"""Timeout for reading the CIB, in seconds.

It is short, because every removal on a node without a cluster waits this long: a stopped cluster
cannot be told apart from one that is still starting.
"""

SYSTEMCTL_TIMEOUT = 30.0


def obstacles(machine: Machine) -> Iterator[errors.Failed]:
    """Yield an error for each reason why the package must not be removed now."""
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
    if names := _fencing_devices(machine):
        yield errors.Failed(
            f"the cluster uses mailha's fence agents ({', '.join(names)}), so this node could no "
            "longer fence",
            remedy="stop the cluster on this node first ('crm cluster stop', 'pcs cluster stop'), "
                   "or replace these devices")


def disable_timer(machine: Machine) -> bool:
    """Disable mailha-watch.timer. Return False if it was not enabled. Raises errors.Failed."""
    if not machine.files.exists(watch_settings.LINK):
        return False
    machine.children.run(["systemctl", "disable", "--quiet", "--now", watch_settings.TIMER],
                         timeout=SYSTEMCTL_TIMEOUT)
    return True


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


def _fencing_devices(machine: Machine) -> list[str]:
    """Return the cluster's fencing devices that use a mailha agent."""
    try:
        configuration = cib.read(machine, CIB_TIMEOUT)
    except errors.MailhaError:
        return []           # no cluster is running here, so this node does not fence
    return sorted(name for name, device in devices.devices(configuration).items()
                  if device.agent in FENCE_AGENTS)
