# SPDX-License-Identifier: GPL-2.0-or-later
"""The administrator's approval for a newer release of the mail server to open the data.

The agent refuses to start a release that is newer than the one that last ran on the data, because
the new release would upgrade the database irreversibly. An approval allows the currently installed
version to start once, on this node.

The version that last ran is recorded on the data disk, so only the node that has mounted the disk
can read it. On that node, no approval is saved if it is not needed or would not help. On the other
node, the approval is always saved.
"""

from __future__ import annotations

import time
from typing import NamedTuple

from mailha.cluster.cib import all_resources, without_instance
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.catalog import MAIL_SERVERS
from mailha.products.product import ManagedResource
from mailha.services import data, release
from mailha.services.release import Record

PACKAGES_TIMEOUT = 30.0
"""Timeout for a query of the package database, in seconds."""

DISK_TIMEOUT = 5.0
"""Timeout for each access to the data disk, in seconds."""


class ApprovalResult(NamedTuple):
    """The result of approve().

    installed: the version on this node.
    last_run: the record of the version that last ran, or None if it is unknown.
    history: a sentence that describes that record.
    is_needed: False if the two versions are the same release, so that no approval was recorded.
    """

    installed: Version
    last_run: Record | None
    history: str
    is_needed: bool


def approve(machine: Machine, resource: ManagedResource, *, restored: bool) -> ApprovalResult:
    """Approve the installed version, if it needs an approval. Raises errors.MailhaError.

    restored: True if the data come from a backup of the installed version. That version may then
        be older than the one that last ran.
    """
    _require_upgrading_service(resource)
    installed = resource.product.version_of(machine, resource, PACKAGES_TIMEOUT)
    last_run, history = _read_last_run(machine, resource)
    if last_run is not None and installed.older(last_run.version):
        if not restored:
            raise errors.Failed(
                f"{resource.product.name} {installed} on this node is older than "
                f"{last_run.version}, which ran on this data on node '{last_run.node}', so an "
                "approval cannot help",
                remedy=release.update_remedy(installed, last_run.version, resource.name))
    elif last_run is not None and not resource.product.needs_approval(installed, last_run.version):
        return ApprovalResult(installed, last_run, history, is_needed=False)
    release.accept(machine, resource.name, installed, restored=restored)
    return ApprovalResult(installed, last_run, history, is_needed=True)


def _require_upgrading_service(resource: ManagedResource) -> None:
    """Refuse a resource that never needs approval, because none of its services upgrades data."""
    product = resource.product
    if resource.cib is None or any(map(product.upgrades_data, resource.possible("services"))):
        return
    candidates = []
    for primitive in all_resources(resource.cib):
        if primitive.agent == product.type:
            candidate = ManagedResource(primitive.identifier, product, resource.cib, primitive)
            if any(map(product.upgrades_data, candidate.possible("services"))):
                candidates.append(f"'{primitive.identifier}'")
    raise errors.Failed(
        f"'{resource.name}' never needs an approval: it does not run {product.name}'s "
        f"{product.version_service}, the only service that upgrades the data",
        remedy=f"specify {' or '.join(candidates)}" if candidates else "")


def _read_last_run(machine: Machine, resource: ManagedResource) -> tuple[Record | None, str]:
    """Return the record of the version that last ran on the data, and a sentence about it.

    This writes nothing, and waits only briefly for a disk that does not respond.
    """
    directories = resource.product.data_directories(machine, resource)
    if len(directories) > 1:
        return None, "the version that last ran is unknown: data_dir depends on a rule"
    if not directories:
        return None, "the version that last ran is unknown: data_dir is not set"
    directory = directories[0]
    try:
        if resource.possible("require_mount") != [False]:
            data.require(machine, directory, timeout=DISK_TIMEOUT)
        record = release.read(machine, directory, DISK_TIMEOUT)
    except errors.MailhaError as error:
        return None, f"the version that last ran is unknown on this node: {error.reason}"
    if record is None:
        return None, f"there is no record of the version that last ran on the data in {directory}"
    when = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(record.when))
    return record, (f"{resource.product.name} {record.version} last ran on the data, on node "
                    f"'{record.node}', started {when}")


def approved_names(machine: Machine, resource: str) -> list[str]:
    """Return the names under which a resource has approvals, including its clone instances.

    This does not read the CIB, because a deleted resource may have left an approval behind.
    """
    return [name for name in machine.files.names(release.APPROVAL_DIRECTORY)
            if not name.startswith(".") and without_instance(name) == without_instance(resource)]


def installed_versions(machine: Machine) -> tuple[dict[str, Version], list[str]]:
    """Return each installed mail server's version by product name, and the errors for the rest."""
    versions, failures = {}, []
    for product in MAIL_SERVERS:
        try:
            versions[product.name] = product.installed_version(machine, PACKAGES_TIMEOUT)
        except errors.MailhaError as error:
            failures.append(error.reason)
    return versions, failures
