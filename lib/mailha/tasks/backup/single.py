# SPDX-License-Identifier: GPL-2.0-or-later
"""The backup of a single server that `mailha restore` has made.

It has neither a cluster nor a site list. So the site is surveyed as for `mailha setup`, and the
backup gets the site list and the mail server's resource from that survey.
"""

from __future__ import annotations

import contextlib
import os
from typing import Iterator
from xml.etree import ElementTree

from mailha.common import errors
from mailha.node import routes
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.products.postfix.agent import DEFAULT_QUEUE
from mailha.services import contents
from mailha.services.contents import JOBS, RESTORED, RESTORED_SITE, SINGLE_FILE, Contents
from mailha.site.backup import layout
from mailha.site.inventory import survey
from mailha.site.inventory.places import matches, read_text
from mailha.steps import units
from mailha.sync.selection import ancestors
from mailha.tasks import description
from mailha.tasks.description import Description
from mailha.tasks.saving import Backup, BackupPlan


def is_restored_server(machine: Machine) -> bool:
    """Return True if a restore has made this machine the server, and setup has not run since."""
    exists = machine.files.exists
    return exists(RESTORED) and not exists(contents.FILE) and not exists(SINGLE_FILE)


def plan_backup(machine: Machine, *, stop: bool) -> BackupPlan:
    """Return the plan. It stops units in place of resources. Raises errors.Failed."""
    node, site = local(machine), _survey(machine)
    points = dict.fromkeys(site.mounts, "")
    if os.path.isdir(machine.root + DEFAULT_QUEUE):
        points[DEFAULT_QUEUE] = ""
    databases = layout.databases(machine, [], site)
    paths = layout.paths(machine, [], site, points)
    described = Description(node.name, machine.clock.wall(), paths, points, is_stopped=stop)
    described.dumps = {database.name: "" for database in databases}
    services = [unit.name for unit in site.units if unit.part != JOBS]
    stopped = units.running(node, services) if stop else []
    return BackupPlan(described, databases, stopped, watched=[], site=site)


def _survey(machine: Machine) -> Contents:
    """Return the site list of today. The restored one has the administrator's decisions."""
    if text := read_text(machine, RESTORED_SITE):
        restored = contents.parse(text)
        # A disk that was mounted since the restore usually holds the backups.
        needed = {*restored.mounts, *ancestors(restored.mounts)}
        stays = sorted(set(matches(machine, "/mnt/*", "/media/*")) - needed)
    else:  # the restore has left no site list
        address = "".join(routes.own_sources(machine, [])[:1])
        restored, stays = Contents(group="mail", address=address), []
    present = [path for path in restored.mounts if os.path.isdir(machine.root + path)]
    found = survey.collect(
        machine, moves=present, stays=[*restored.machine, *stays], both=restored.both
    )
    if not found.title:
        raise errors.Failed(
            "no mail server is running or enabled, so the location of the mail is unknown",
            remedy="start it, and run this command again",
        )
    directories = [*found.inventory.directories, *found.inventory.volumes]
    before = restored._replace(
        server=found.products[0], nodes=(), local={}, mounts={path: path for path in directories}
    )
    return survey.contents(found, before, {})


class SingleBackup(Backup):
    """Runs the plan of a single server."""

    @contextlib.contextmanager
    def _holding_mounts(self) -> Iterator[None]:
        yield  # no cluster unmounts the data

    def _save_configuration(self) -> None:
        site = self._plan.site
        cib = ElementTree.Element("cib")
        configuration = ElementTree.SubElement(cib, "configuration")
        nodes = ElementTree.SubElement(configuration, "nodes")
        ElementTree.SubElement(nodes, "node", id="1", uname=self._plan.node)
        resources = ElementTree.SubElement(configuration, "resources")
        if site.server:  # a restore raises the counters of this product
            names = {"id": site.server, "class": "ocf", "provider": "mailha", "type": site.server}
            ElementTree.SubElement(resources, "primitive", names)
        self._save(description.CIB, ElementTree.tostring(cib))
        self._save(description.SITE, site.to_json().encode())

    def _restart_commands(self) -> list[list[str]]:
        stopped = self._plan.stopped
        return [["systemctl", "start", "--no-block", "--", *stopped]] if stopped else []

    def _stop_services(self) -> None:
        self._say(f"{self._plan.node}: stop {', '.join(self._plan.stopped)}")
        units.stop(local(self._machine), self._plan.stopped)
        self._services_have_stopped = True

    def _check(self) -> None:
        self._require_not_ended()
        if self._services_have_stopped:
            if started := units.running(local(self._machine), self._plan.stopped):
                raise errors.Failed(
                    f"the backup was aborted, because {started[0]} did not stay stopped",
                    remedy=f"'journalctl -u {started[0]}' shows what has started it",
                )
