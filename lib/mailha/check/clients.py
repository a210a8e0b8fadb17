# SPDX-License-Identifier: GPL-2.0-or-later
"""The rule that a pair made by setup holds and wakes its clients."""

from __future__ import annotations

from typing import Iterator

from mailha.check.companions import BY_SETUP
from mailha.check.site import has_site
from mailha.cluster.cib import Cib, all_resources
from mailha.findings import catalog
from mailha.findings.finding import NOTE, Finding
from mailha.services.clients import CLIENTS_AGENT


def has_resources(cib: Cib) -> bool:
    """Return True if the cluster uses the agent. The administrator may have disabled a part."""
    return any(resource.agent == CLIENTS_AGENT for resource in all_resources(cib))


def find_problems(cib: Cib) -> Iterator[Finding]:
    """Yield a note for a pair from an earlier release."""
    if has_site(cib) and not has_resources(cib):
        yield Finding(
            catalog.CLIENTS,
            NOTE,
            "the cluster does not tell waiting mail programs of a failover",
            "They may show no new mail for half an hour, and they get an error in a switchover.",
            BY_SETUP,
        )
