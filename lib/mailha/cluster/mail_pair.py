# SPDX-License-Identifier: GPL-2.0-or-later
"""Recognise a mail pair, so that `prove` and `why` can suggest commands that suit such a cluster.

Both commands work on any cluster and cannot import the product packages, so a mail pair is
recognised by its agent names.
"""

from __future__ import annotations

from mailha.cluster.cib import Cib, all_resources

_AGENTS_WITHOUT_MAIL_SERVER = ("fencing-guard", "config-sync", "mariadb", "postfix", "site-mounts",
                               "address-command", "clients")
"""The mailha agents that can also run in a cluster without a mail server."""


def is_mail_pair(cib: Cib) -> bool:
    """Return True if the cluster has two nodes and runs a mail server with a mailha agent."""
    return len(cib.nodes()) == 2 and any(
        resource.provider == "mailha" and resource.type not in _AGENTS_WITHOUT_MAIL_SERVER
        for resource in all_resources(cib))
