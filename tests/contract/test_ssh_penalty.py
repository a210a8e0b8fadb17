# SPDX-License-Identifier: GPL-2.0-or-later
"""The sshd of Debian 13 shuts out an address for some seconds after connections without a login."""

import pytest

from mailha.pair import access


@pytest.fixture(autouse=True)
def debian_13(monkeypatch):
    monkeypatch.setenv("LAB_SUITE", "trixie")


def earn_penalty(machines):
    machines.alice.sh(f"while ssh-keyscan {machines.bob.address}; do :; done")


def test_running_sshd_is_not_reported_as_missing(machines):
    keys = access.scan(machines.alice.machine, machines.bob.address)
    earn_penalty(machines)
    assert keys and access.scan(machines.alice.machine, machines.bob.address) == keys


def test_running_node_is_not_reported_as_unreachable(machines):
    earn_penalty(machines)
    assert machines.nodes[1].exists("/etc/hostname")
