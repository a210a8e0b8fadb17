# SPDX-License-Identifier: GPL-2.0-or-later
"""The README's commands for pcs start BlueMind in a real cluster.

The lab has the example for BlueMind 4. Its group begins and ends as that for BlueMind 5 does.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Iterator

import pytest
from labs import SUITE, keep
from whole_sites import succeeds

from bluemind.provision import ADDRESS
from failover import configuration
from failover.cluster import Cluster
from failover.products.bluemind import IMAP_PORT, BlueMind

README = Path(__file__).resolve().parents[2] / "README.md"

ADDED = ("bluemind_guard", "bluemind_services")
"""The resources that the README's commands create."""


def without_added_resources(text: str) -> str:
    """Remove their primitives from a configuration for crmsh, and their names from the group."""
    for name in ADDED:
        text = re.sub(rf"(?m)^primitive {name} (?:.*\\\n)*.*\n", "", text)
        text = text.replace(f" {name}", "")
    return text


@pytest.fixture
def pair(mail_layer: Path) -> Iterator[Cluster]:
    """Return a cluster with fence devices, and a group with the disks and the address."""
    pair = Cluster(BlueMind(), f"t{os.getpid()}-r", SUITE, as_shipped=True)
    pair.text = without_added_resources(pair.text)
    pair.resources = configuration.resources(pair.text)
    with keep(pair.lab):
        pair.up()
        yield pair


def test_commands_of_the_readme_start_bluemind(pair: Cluster) -> None:
    [commands] = re.findall(r"```sh\n(pcs .*?)```", README.read_text(), re.DOTALL)
    pair.lab.execute("alice", ["sh", "-euc", f"cd /root\n{commands}"], timeout=240)

    pair.resources += ADDED
    pair.wait_until("the whole group runs", pair.all_run, timeout=600)
    assert not succeeds(pair.lab, "alice", "crm_mon -1f | grep fail-count")
    with pair.connect(ADDRESS, IMAP_PORT, 60) as client:
        assert client.recv(4) == b"* OK"
