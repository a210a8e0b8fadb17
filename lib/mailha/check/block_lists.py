# SPDX-License-Identifier: GPL-2.0-or-later
"""The rule about DNS block lists that make the MTA of one node reject all mail."""

from __future__ import annotations

from typing import Iterator, Mapping, Sequence

from mailha.check.finding import CRITICAL, Finding
from mailha.products.postfix.settings import MAIN_CF


def examine(lists: Mapping[str, Sequence[str]]) -> Iterator[Finding]:
    """Yield the nodes on which Postfix rejects every letter. lists: by node, from collect()."""
    for node, names in lists.items():
        if names:
            yield Finding(
                "block-list", CRITICAL,
                f"{' and '.join(names)} {'says' if len(names) == 1 else 'say'} 'listed' of every "
                f"sender when {node} asks", f"Postfix on {node} rejects all mail from outside.",
                "let the node ask a resolver of its own, such as unbound, and not a public one "
                f"(/etc/resolv.conf); or take the list out of {MAIN_CF}", node)
