# SPDX-License-Identifier: GPL-2.0-or-later
"""Recognise a mail pair, so that `prove` and `why` can suggest the commands for one.

Both commands work on any cluster and cannot import the products, so the test uses the agent names.
"""

from __future__ import annotations

from mailha.cluster.cib import Cib, all_resources

_HELPERS = ("fencing-guard", "config-sync", "mariadb", "postfix", "site-mounts")
"""Agents of mailha that also run in a cluster without a mail server."""


def is_mail_pair(cib: Cib) -> bool:
    """Return True if the cluster has two nodes and runs a mail server with a mailha agent."""
    return len(cib.nodes()) == 2 and any(
        resource.provider == "mailha" and resource.type not in _HELPERS
        for resource in all_resources(cib))
