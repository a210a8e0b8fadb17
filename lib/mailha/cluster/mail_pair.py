# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether `prove` and `why`, which serve every cluster, may name the commands for a mail pair.

Their own package has no products, so the agents decide.
"""

from __future__ import annotations

from mailha.cluster.cib import Cib, every

_HELPERS = ("fencing-guard", "config-sync", "mariadb", "postfix", "site-mounts")
"""Agents of mailha that also run in a cluster without a mail server."""


def is_mail_pair(cib: Cib) -> bool:
    """Return whether the cluster has two nodes, and runs a mail server with an agent of mailha."""
    return len(cib.nodes()) == 2 and any(
        resource.provider == "mailha" and resource.type not in _HELPERS for resource in every(cib))
