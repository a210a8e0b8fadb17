# SPDX-License-Identifier: GPL-2.0-or-later
"""How far setup has come. No file stores the phase: it follows from the state of the machines."""

from __future__ import annotations

import enum
from typing import Sequence

from mailha.cluster.cib import CibUnreadable
from mailha.node.machine import Machine
from mailha.pair.cluster import Cluster
from mailha.pair.node import CommandFailed, Node, local
from mailha.pair.paths import KEY
from mailha.products.catalog import mail_servers
from mailha.steps import corosync
from mailha.steps.state import COMMITTED
from mailha.tasks.setup import dissolve, move


class Phase(enum.Enum):
    """The phases, in their usual order."""

    NEW = "no setup has begun"
    ASKING = "the first setup has begun, and its answers may still change"
    PREPARING = "all questions are answered, and the single server still runs"
    MIGRATING = "the site is moving into the cluster, or no run has reported the end of that"
    RUNNING = "a cluster runs the mail server; it may be made by hand"
    UPDATING = "a cluster runs the mail server, and a run of setup has not finished"
    UNDOING = "the pair is becoming one machine again"

    @property
    def is_pair(self) -> bool:
        """True if a cluster runs the mail server."""
        return self in (Phase.RUNNING, Phase.UPDATING)


def read_phase(machine: Machine, nodes: Sequence[Node] = ()) -> Phase:
    """Return the phase. Changes nothing. Raises errors.Failed.

    nodes: both machines, with this one first, once setup has logged in to the other one. Only they
        show PREPARING and MIGRATING.
    """
    if dissolve.read(machine):
        return Phase.UNDOING
    if migrating_nodes(nodes):
        return Phase.MIGRATING
    has_begun = machine.files.exists(KEY)  # a finished run removes setup's SSH key
    if _has_mail_server(machine):
        return Phase.UPDATING if has_begun else Phase.RUNNING
    if nodes and _is_corosync_configured(nodes):  # which happens only after the last question
        return Phase.PREPARING
    return Phase.ASKING if has_begun else Phase.NEW


def migrating_nodes(nodes: Sequence[Node]) -> list[Node]:
    """Return the nodes whose site is being migrated. There is at most one."""
    return [node for node in nodes if move.is_in_progress(node) or node.exists(COMMITTED)]


def _has_mail_server(machine: Machine) -> bool:
    try:
        return bool(mail_servers(Cluster(local(machine)).configuration()))
    except (CommandFailed, CibUnreadable):
        return False


def _is_corosync_configured(nodes: Sequence[Node]) -> bool:
    links = corosync.common_networks(nodes)
    return all(corosync.ConfigureCorosync(node, nodes, links).done() for node in nodes)
