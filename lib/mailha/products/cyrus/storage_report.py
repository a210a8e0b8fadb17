# SPDX-License-Identifier: GPL-2.0-or-later
"""The storage check that 'mailha storage' runs. It works with or without a cluster."""

from __future__ import annotations

import json
import shlex

from mailha.cluster import cib
from mailha.cluster.disks import FILESYSTEM
from mailha.common import errors
from mailha.node import data_links, mounts
from mailha.node.machine import Machine
from mailha.peering.peers import node_name
from mailha.products.cyrus import config_reader, storage_check
from mailha.products.cyrus.imapd import Imapd
from mailha.products.cyrus.storage_check import Survey, Verdict
from mailha.products.cyrus.storage_rules import LASTING, Requirements

DISK_TIMEOUT = 5.0
"""Timeout for each access to a local disk, which may be slow or dead, in seconds."""

CLUSTER_TIMEOUT = 2.0
"""Timeout for each cluster query, in seconds. The check also works if there is no answer."""


def check_storage(machine: Machine, requirements: Requirements) -> tuple[Imapd, list[Verdict]]:
    """Return Cyrus's configuration and the verdict for each path. Raises errors.MailhaError."""
    survey = Survey(machine, timeout=DISK_TIMEOUT)
    imapd = config_reader.read_imapd(machine, requirements.configuration, DISK_TIMEOUT,
                                     requirements.partitions, survey.own_table)
    targets = requirements.targets(imapd)
    requirements.refuse_unknown_paths(targets)
    verdicts = storage_check.check_paths(survey, requirements, targets)
    storage_check.check_existence(machine, verdicts, DISK_TIMEOUT)
    _refuse_linked_data(survey, verdicts)
    _refuse_used_elsewhere(machine, verdicts)
    return imapd, verdicts


def _refuse_linked_data(survey: Survey, verdicts: list[Verdict]) -> None:
    """Mark a directory as unfit if a link in it leads to a place that its rule does not allow."""
    with_data = [verdict for verdict in verdicts if _holds_data(verdict)]
    if not with_data:
        return
    directories = [verdict.real for verdict in with_data]

    def search_links() -> bytes:
        return json.dumps(data_links.find(survey.machine, survey.own_table, directories)).encode()

    links = json.loads(survey.machine.children.bounded(search_links, timeout=DISK_TIMEOUT))
    for link, target in links.items():
        for verdict in with_data:
            if verdict.fit and mounts.is_at_or_below(link, verdict.real):
                if not storage_check.check_path(survey, verdict.target._replace(path=target)).fit:
                    verdict.fit = False
                    verdict.reason = f"'{link}' is a link to '{target}', on this node's own disk"
                    verdict.remedy = data_links.REMEDY


def _holds_data(verdict: Verdict) -> bool:
    """Return True for a fit path on a local disk, whose data must move to the other node."""
    is_local = mounts.kind_of(verdict.type).local
    return verdict.fit and bool(verdict.exists) and is_local and verdict.target.rule.name in LASTING


def _refuse_used_elsewhere(machine: Machine, verdicts: list[Verdict]) -> None:
    """Mark a path as unfit if the cluster has mounted its disk on another node.

    Such a disk must have been mounted here by hand, and mounting a file system on two nodes
    destroys it. The check is skipped if the cluster does not answer at once.
    """
    if not machine.files.exists(cib.QUERY[0]):
        return
    on_disks = [verdict for verdict in verdicts
                if verdict.fit and mounts.kind_of(verdict.type) is mounts.DISK]
    try:
        for resource in cib.all_resources(cib.read(machine, CLUSTER_TIMEOUT)):
            if resource.agent != FILESYSTEM:
                continue
            places = {*resource.values("directory"), *resource.values("device")}
            affected = [verdict for verdict in on_disks
                        if not places.isdisjoint((verdict.mount_point, verdict.source))]
            node = _other_node(machine, resource.identifier) if affected else ""
            for verdict in affected if node else ():
                verdict.fit = False
                verdict.reason = (f"{verdict.source}, mounted here at '{verdict.mount_point}', is "
                                  f"in use on {node} ({resource.identifier}): mounting a file "
                                  "system on two nodes destroys it")
                verdict.remedy = ("unmount it here at once: umount "
                                  + shlex.quote(verdict.mount_point))
    except errors.MailhaError:
        return


def _other_node(machine: Machine, resource: str) -> str:
    """Return the node on which a resource is running; "" if it is running here or not at all."""
    output = machine.children.run(["crm_resource", "--locate", "--quiet", "--resource", resource],
                                  timeout=CLUSTER_TIMEOUT, accept=range(256)).stdout
    nodes = output.decode("utf-8", "replace").split()
    return "" if not nodes or node_name(machine) in nodes else nodes[0]
