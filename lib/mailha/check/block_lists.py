# SPDX-License-Identifier: GPL-2.0-or-later
"""The rule about DNS block lists that make the MTA of one node reject all mail."""

from __future__ import annotations

from typing import Iterator

from mailha.check.cluster import Situation
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, Finding
from mailha.products.postfix.settings import MAIN_CF


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each node on which a block list reports every sender as listed."""
    lists_by_node = {node: facts.block_lists for node, facts in situation.facts.items()}
    kind = catalog.BLOCK_LIST if all(lists_by_node.values()) else catalog.BLOCK_LIST_ON_NODE
    for node, names in lists_by_node.items():
        if names:
            yield Finding(
                kind, CRITICAL,
                f"when queried from {node}, {' and '.join(names)} "
                f"{'reports' if len(names) == 1 else 'report'} every sender as listed",
                f"Postfix on {node} rejects all mail from outside.",
                "use a local resolver such as unbound instead of a public one (/etc/resolv.conf), "
                f"or remove the list from {MAIN_CF}", node)
