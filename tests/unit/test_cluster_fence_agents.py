# SPDX-License-Identifier: GPL-2.0-or-later
"""The table of fence agents."""

from __future__ import annotations

import pytest

from mailha.agent.loading import FENCE_AGENTS
from mailha.cluster.fence_agents import (BMC_DEVICE, MANAGER, MANUAL_CONFIRMATION,
                                         NEEDS_RUNNING_NODE, NO_POWER_OFF, POWER, STORAGE, WATCHDOG,
                                         method_of)


@pytest.mark.parametrize("agent", FENCE_AGENTS)
def test_our_agents_are_known_and_fence_one_node(agent: str) -> None:
    method = method_of(agent)
    assert (method.kind, method.unproven, method.one_node) == (
        MANAGER if agent == "fence_libvirt" else BMC_DEVICE, "", True)


@pytest.mark.parametrize("agent, kind", [
    ("fence_ipmilan", BMC_DEVICE), ("fence_ilo5_ssh", BMC_DEVICE), ("external/ipmi", BMC_DEVICE),
    ("fence_ilo_moonshot", MANAGER), ("fence_cisco_ucs", MANAGER), ("fence_pve", MANAGER),
    ("fence_of_tomorrow", MANAGER), ("fence_apc_snmp", POWER), ("fence_scsi", STORAGE),
    ("external/sbd", WATCHDOG), ("fence_kdump", NEEDS_RUNNING_NODE), ("external/ssh", NO_POWER_OFF),
    ("fence_crosslink", NO_POWER_OFF), ("meatware", MANUAL_CONFIRMATION)])
def test_third_party_agents_are_classified(agent: str, kind: str) -> None:
    method = method_of(agent)
    assert (method.kind, method.one_node) == (kind, False)
    assert bool(method.unproven) == (kind == NO_POWER_OFF)
