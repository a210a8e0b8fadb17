# SPDX-License-Identifier: GPL-2.0-or-later
"""The work of setup in a running pair. It follows from the findings of `mailha check` alone."""

from __future__ import annotations

from typing import Callable, Iterable

from mailha.findings import catalog
from mailha.findings.catalog import Kind
from mailha.findings.finding import Finding
from mailha.pair.node import Node
from mailha.products import programs
from mailha.services.contents import PARTS
from mailha.site.model.model import Pair
from mailha.steps import cluster, config_sync, corosync, link_check, local_mail, units, users
from mailha.steps.private_ports import ClosePorts
from mailha.steps.step import Step
from mailha.tasks.setup.steps.clients import AddClientResources
from mailha.tasks.setup.steps.fence_parameters import LeaveFencedMachinesOff, LimitEarlyLevels
from mailha.tasks.setup.steps.private_data import CloseParents
from mailha.tasks.setup.steps.program_settings import RestoreSettings
from mailha.tasks.setup.steps.stop_order import StopMtaFirst

EXTENDS = (
    catalog.SITE_DIFFERS,
    catalog.SITE_SERVICE,
    catalog.SITE_STOPPED,
    catalog.SITE_DATA,
    catalog.SITE_FILE,
    catalog.PACKAGE_MISSING,
    catalog.PATH_MISSING,
    catalog.MINOR_PATH_MISSING,
    catalog.SUDO_RULE,
    catalog.ADDRESS_OLD,  # change_questions completes the change first
    catalog.POSTFIX_MISSING,
    catalog.POSTFIX_QUEUE_STAYS,
    catalog.NOT_COMPARED,  # the other node may have any of these
)
"""The findings for which setup takes the inventory again; see extend.py."""


def _pairing(pair: Pair, node: Node) -> list[Step]:
    here, other = pair.nodes if pair.standby.address else pair.nodes[::-1]
    return [config_sync.PairNodes(here, other)]


def _accounts(pair: Pair, node: Node) -> list[Step]:
    return [users.CreateUsers(pair.standby, pair.active, may_renumber=False)]


def _guards(pair: Pair, node: Node) -> list[Step]:
    listed = pair.site.contents
    products = set(listed.guarded.values()) - {listed.resource(part) for part in PARTS}
    return [units.WriteGuards(node, listed), cluster.GuardProducts(node, sorted(products))]


def _relay(pair: Pair, node: Node) -> list[Step]:
    rows = programs.rows_for_site(pair.site.contents)
    return [
        local_mail.RelayLocalMail(node, pair, rows, keeps_files=True),
        local_mail.SetRelayOrigin(node, pair.active),
    ]


def _settings(pair: Pair, node: Node) -> list[Step]:
    return [RestoreSettings(pair)]


REPAIRS: dict[Kind, Callable[[Pair, Node], list[Step]]] = {
    catalog.NOT_COMPARED: _pairing,
    catalog.ACCOUNT_MISSING: _accounts,
    catalog.JOB_ACCOUNT_MISSING: _accounts,
    catalog.GROUPS_DIFFER: _accounts,
    catalog.SITE_UNGUARDED: _guards,
    catalog.UNGUARDED: _guards,
    catalog.RUNS_OUTSIDE: lambda pair, node: [units.GuardStandby(pair)],
    catalog.CLUSTER_DISABLED: lambda pair, node: [corosync.StartCluster(node)],
    catalog.BOOT_DELAY: lambda pair, node: [corosync.DelayBoot(node)],
    catalog.FENCE_RESUMES: lambda pair, node: [LeaveFencedMachinesOff(pair.active)],
    catalog.MIRROR_SLOW_FENCING: lambda pair, node: [LimitEarlyLevels(pair.active)],
    catalog.SITE_SETTING: _settings,
    catalog.SITE_SETTING_OF_NODE: _settings,
    catalog.LOCAL_RELAY: _relay,
    catalog.SITE_READABLE: lambda pair, node: [CloseParents(pair)],
    catalog.FIREWALL_DIFFERS: lambda pair, node: [ClosePorts(pair)],
    catalog.CLIENTS: lambda pair, node: [AddClientResources(pair)],
    catalog.STOP_ORDER: lambda pair, node: [StopMtaFirst(pair.active)],
    catalog.LINK_CHECK: lambda pair, node: [link_check.IgnoreCarrier(pair.active)],
}
"""The steps for each other finding, in their order. They get the node that the finding names."""

IN_ANY_PAIR = (catalog.FENCE_RESUMES, catalog.MIRROR_SLOW_FENCING)
"""Those of REPAIRS that need no site list, which a pair from an early release lacks."""


def steps(pair: Pair, findings: Iterable[Finding]) -> list[Step]:
    """Return the steps that repair these findings, each step once."""
    places = {(finding.kind, finding.node or pair.site.active) for finding in findings}
    result: dict[tuple[str, str], Step] = {}
    for kind, make_steps in REPAIRS.items():
        for node, name in (pair.standby, pair.site.standby), (pair.active, pair.site.active):
            if (kind, name) in places:
                for step in make_steps(pair, node):
                    result.setdefault((step.node.name, step.title), step)
    return list(result.values())
