# SPDX-License-Identifier: GPL-2.0-or-later
"""Undo a setup that has not yet migrated the site."""

from __future__ import annotations

import os
from typing import Sequence

from mailha.cluster import boot
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node
from mailha.pair.paths import BACKUP_SUFFIX, MARKER, TESTED_DEVICES, WATCH_BEFORE
from mailha.services.contents import FILE
from mailha.site.hardware.devices import remove_secrets
from mailha.site.records import watch_settings
from mailha.steps import corosync, drbd, watchdog
from mailha.steps.configuration import OVERWRITTEN
from mailha.steps.state import COMMITTED
from mailha.tasks.setup import move
from mailha.tasks.setup.steps import ports, routed

TIMEOUT = corosync.STOP_TIMEOUT


def undo(hosts: Sequence[Node]) -> None:
    """Remove the cluster, DRBD and the passwords. Raises errors.Failed if the mail has moved.

    A disk keeps its new file system, and any copy of the mail on it. The standby keeps the users,
    packages and configuration that it has received. If it has received the configuration, it also
    keeps the drop-ins that guard the site's units, or it would run the site's jobs a second time.
    """
    for host in hosts:
        _require_unmoved(host)
    for host, other in zip(hosts, hosts[::-1]):
        routed.bring_back(host, other)
    for host in hosts:
        watchdog.remove(host)
        host.call(ports.remove)
    for host, other in zip(hosts, hosts[::-1]):
        # The nodes may not be paired yet.
        host.attempt(["mailha", "sync", "pair", other.name, "--remove"], timeout=TIMEOUT)
        if not host.exists(OVERWRITTEN):
            host.run(["mailha", "guards", "off", "--all"], timeout=TIMEOUT)
        if _is_made_by_setup(host, drbd.FILE):
            _remove_mirror(host)
        if _is_made_by_setup(host, corosync.FILE):
            _remove_cluster(host)
        _restore_watch_settings(host)
        host.remove(TESTED_DEVICES, FILE)
        remove_secrets(host)


def _require_unmoved(host: Node) -> None:
    if move.is_in_progress(host):
        raise errors.Failed(
            f"{host.name} is migrating its mail",
            remedy="'mailha setup' shows the progress; 'systemctl stop "
            f"{move.UNIT}' on {host.name} aborts the migration",
        )
    remedy = "'mailha setup' finishes the pair; 'mailha setup --undo' then goes back to one machine"
    if host.exists(COMMITTED):
        raise errors.Failed(f"on {host.name}: the mail has already moved", remedy=remedy)
    if corosync.has_resources(host):
        raise errors.Failed(f"on {host.name}: the cluster has resources", remedy=remedy)


def _is_made_by_setup(host: Node, path: str) -> bool:
    return any(line.startswith(MARKER) for line in (host.read(path) or "").splitlines())


def _remove_mirror(host: Node) -> None:
    if host.succeeds(["drbdadm", "status", drbd.NAME]):
        host.run(["drbdadm", "secondary", drbd.NAME], timeout=TIMEOUT)
        host.run(["drbdadm", "down", drbd.NAME], timeout=TIMEOUT)
    host.remove(drbd.FILE)


def _remove_cluster(host: Node) -> None:
    host.run(["systemctl", "stop", "pacemaker", "corosync"], timeout=TIMEOUT)
    host.attempt(["systemctl", "disable", "--quiet", boot.UNIT, "pacemaker", "corosync"])
    host.call(_restore_cluster_files)


@remote
def _restore_cluster_files(machine: Machine) -> None:
    """Delete the CIB, and bring back Corosync's files.

    This is one request, because a second run could not tell a restored key from setup's own.
    """
    for name in machine.files.names(corosync.CIB):
        if name.startswith("cib"):
            machine.files.remove(f"{corosync.CIB}/{name}")
    for path in (corosync.FILE, corosync.KEY):
        machine.files.remove(path)
        if machine.files.exists(path + BACKUP_SUFFIX):
            os.rename(machine.root + path + BACKUP_SUFFIX, machine.root + path)


def _restore_watch_settings(host: Node) -> None:
    before = host.read(WATCH_BEFORE)
    if before:
        host.run(["mv", WATCH_BEFORE, watch_settings.FILE])
    elif before is not None:
        host.remove(watch_settings.FILE, WATCH_BEFORE)
