# SPDX-License-Identifier: GPL-2.0-or-later
"""The packets that wake clients go all over the world: few of them, slowly, and never in a test."""

from __future__ import annotations

import pytest
import sample_sites
from fake_machine import FakeMachine

from mailha.services.clients import CLIENTS_AGENT, waking
from mailha.services.clients.connections import ClientConnection
from mailha.site.render import render

ADDRESS = "192.0.2.25"


def test_each_lost_connection_is_woken_six_times_at_the_given_rate(monkeypatch):
    machine, sent = FakeMachine(), []
    living, *lost = (ClientConnection(ADDRESS, 143, "198.51.100.7", port) for port in range(1, 5))
    monkeypatch.setattr(machine.sockets, "local_addresses", lambda: {ADDRESS})
    monkeypatch.setattr(waking.connections, "established", lambda *arguments: {living})
    monkeypatch.setattr(waking, "send", lambda to: sent.append((machine.clock.monotonic(), to)))
    waking.wake(machine, [living, *lost], 4, lambda: True)
    times, woken = zip(*sent)
    assert list(woken) == lost * 6
    assert min(later - earlier for earlier, later in zip(times, times[1:])) == pytest.approx(1 / 4)


@pytest.mark.parametrize("server", sample_sites.SERVERS)
def test_rehearsal_starts_no_resource_that_wakes_clients(server):
    site = sample_sites.site(server, "")
    agents = [resource.agent for resource in render.start_order(site)]
    assert site.server[-1].agent in agents and CLIENTS_AGENT not in agents
