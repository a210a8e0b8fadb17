# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that prepare two machines for the migration. The single server keeps running."""

from __future__ import annotations

from typing import Callable, Sequence

from mailha.cluster import quorum
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import Node
from mailha.prove import proof, reading, verdict
from mailha.site.inventory import survey
from mailha.site.model.model import Pair, Site
from mailha.site.render import render
from mailha.steps import cluster, config_sync, corosync, fencing, volumes
from mailha.steps.corosync import CommonNetwork
from mailha.steps.step import Step


def cluster_steps(nodes: Sequence[Node], links: Sequence[CommonNetwork]) -> list[Step]:
    """Return the steps that turn two machines into a cluster without resources."""
    return [
        *(corosync.ConfigureCorosync(node, nodes, links) for node in nodes),
        *map(corosync.StartCluster, nodes),
        corosync.WaitForCluster(nodes),
    ]


def fencing_steps(
    machine: Machine, site: Site, nodes: Sequence[Node]
) -> list[fencing.VerifyFencing]:
    """Return the fencing test for each node.

    nodes: both machines, with this one first. This machine is restarted last.
    """
    if not site.fencing:
        return []
    by_name = {node.name: node for node in nodes}
    tests = []
    for node in reversed(nodes):
        contents = site.contents if node.name == site.active else None
        tests.append(
            fencing.VerifyFencing(machine, node, by_name, site.fencing[node.name], contents)
        )
    return tests


def disk_steps(
    pair: Pair, nodes: Sequence[Node], setup_id: str, drbd_definition: Callable[[], str]
) -> list[Step]:
    """Return the last steps before the migration: pair the nodes, set up DRBD, format the disks.

    setup_id: distinguishes the mail that this setup puts on a disk from that of an earlier one.
    drbd_definition: a function that returns the DRBD resource definition.
    """
    site, server = pair.site, survey.product(pair.site.contents.server)
    steps: list[Step] = [corosync.DelayBoot(node) for node in nodes]
    steps.append(config_sync.PairNodes(*nodes))
    if site.mirror:
        steps += [volumes.CreateMirror(node, pair, drbd_definition) for node in nodes]
        steps.append(volumes.StartMirror(pair))
    for volume in site.volumes:
        # Docker relies on this: it does not flush the files of an image that it has pulled.
        journal_data = not server or server.journals_data(volume.directories)
        steps.append(volumes.FormatDisk(pair, volume, setup_id, journal_data=journal_data))
    return steps


def prove(machine: Machine, here: Node, site: Site) -> str:
    """Simulate every fault with the site's configuration, and return a summary.

    Raises errors.Failed if the configuration is not valid, or if a fault endangers the data.
    """
    document = cluster.draft(here, render.new_pair(site, old=cluster.is_old_pacemaker(here)))
    votes = quorum.parse(machine.files.read(corosync.FILE).decode("utf-8", "replace"))
    report = proof.prove(reading.parse(machine.children, document.encode()), votes)
    for finding in report.findings:
        if finding.severity == verdict.DATA:
            raise errors.Failed(
                f"this configuration would not be safe: {finding.story}",
                remedy=finding.remedy or f"'mailha prove {cluster.DRAFT}' shows the details",
            )
    return (
        f"Pacemaker's scheduler has simulated {report.single} faults with this configuration: "
        "the data are never active on two nodes. The mail service recovers automatically from "
        f"{report.single - report.with_outage} of them; 'mailha prove {cluster.DRAFT}' lists the "
        "others."
    )
