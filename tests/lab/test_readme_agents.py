# SPDX-License-Identifier: GPL-2.0-or-later
"""The README's commands for the agents run on a real cluster, with the lab's addresses."""

from __future__ import annotations

import os
import re
import time
from pathlib import Path
from typing import Iterator

import pytest
from chassis import orders
from labs import SUITE, keep
from waiting import wait_for
from whole_sites import succeeds

from failover import configuration
from failover.behind_postfix import ADDRESS, IMAP_PORT
from failover.cluster import Cluster
from failover.products.cyrus import Cyrus
from twonode.chassislog import IPMI, POWER

CHECKOUT = Path(__file__).resolve().parents[2]

PAGES = (CHECKOUT / "README.md").read_text() + (CHECKOUT / "docs/cyrus.md").read_text()
"""The README has the fence device, and cyrus.md has its test and the group."""

FIRMWARE_SECONDS = 600
"""The fenced node stays in its firmware, because a second boot would only cost time."""


@pytest.fixture
def pair(mail_layer: Path) -> Iterator[Cluster]:
    """Return two nodes with Cyrus, its disks and the BMCs' password, but without resources."""
    pair = Cluster(Cyrus(), f"t{os.getpid()}-r", SUITE, post_seconds=FIRMWARE_SECONDS)
    with keep(pair.lab):
        pair.lab.up()
        pair.product.prepare_shared(pair.lab, print)
        yield pair


def commands(beginning: str) -> str:
    """Return the pages' one block of commands that begins with these words."""
    [block] = re.findall(rf"```sh\n({beginning}.*?)```", PAGES, re.DOTALL)
    return block


def run_on_alice(pair: Cluster, script: str) -> None:
    script = configuration.with_values(script, pair.lab.plan, pair.product.differences)
    result = pair.lab.execute("alice", ["sh", "-euc", script], timeout=240)
    output = result.stdout + result.stderr
    assert not re.search("warning|error", output, re.IGNORECASE), output


def test_stonith_admin_resets_the_node_and_the_group_starts(pair: Cluster) -> None:
    device = commands("pcs stonith create")
    run_on_alice(pair, device)
    run_on_alice(pair, device.replace("bob", "alice").replace("192.0.2.125", "192.0.2.126"))

    for node in pair.lab.plan.nodes:
        wait_for(
            "the device",
            lambda: succeeds(pair.lab, "alice", f"crm_mon -1 | grep 'fence_{node}.*Started'"),
        )

    begin = time.time()
    run_on_alice(pair, commands("stonith_admin"))
    reset = [(IPMI, "power off"), (POWER, "off"), (IPMI, "power on"), (POWER, "on")]
    assert orders(pair.lab, "bob", begin) == reset
    assert orders(pair.lab, "alice", begin) == []

    group = commands("crm configure")
    pair.resources = configuration.resources(group)
    assert pair.resources
    run_on_alice(pair, group)
    pair.wait_until("the group runs on alice", lambda: pair.survivor_runs("alice"))
    assert not succeeds(pair.lab, "alice", "crm_mon -1f | grep fail-count")
    with pair.connect(ADDRESS, IMAP_PORT, 60) as client:
        assert client.recv(4) == b"* OK"
