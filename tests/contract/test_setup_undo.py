# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup and its undo keep the administrator's files at the paths that setup uses, too."""

import pytest

from mailha.cluster.fence_agents import KEY
from mailha.operations.undo import undo
from mailha.site import devices
from mailha.site.node import BACKUP_SUFFIX
from mailha.steps import configuration, corosync, drbd, witness

pytestmark = pytest.mark.extended


def test_secrets_of_the_administrator_are_not_deleted(machines):
    alice, bob = machines.hosts
    restored = [devices.PASSWORD, corosync.KEY, corosync.FILE, drbd.FILE]
    for path in (*restored, devices.BMC_PASSWORD, KEY, f"{witness.DATABASE}/key4.db"):
        bob.write(path, "by hand")
    alice.write(f"{witness.DATABASE}/key4.db")
    for node in machines.nodes:
        devices.write_password(node, devices.BMC_PASSWORD, "secret")
        corosync.ConfigureCorosync(node, machines.nodes,
                                   corosync.common_networks(machines.nodes)).apply()
    devices.share_key(machines.nodes)
    witness.copy_certificate(*machines.nodes)
    undo(machines.nodes)
    for path in (*restored, devices.BMC_PASSWORD + BACKUP_SUFFIX, KEY + BACKUP_SUFFIX,
                 f"{witness.DATABASE}{BACKUP_SUFFIX}/key4.db"):
        assert bob.read(path) == "by hand", path
    for host in machines.hosts:
        assert host.read(devices.BMC_PASSWORD) is None and host.read(KEY) is None


def test_second_copy_of_the_configuration_keeps_the_standbys_original(machines):
    pair = machines.plan(directories=[])
    machines.bob.write("/etc/filter.conf", "bob's own")
    for text in ("as it was", "adjusted for a pair"):
        machines.alice.write("/etc/filter.conf", text)
        configuration.CopyConfiguration(pair.standby, pair).apply()
        assert machines.bob.read("/etc/filter.conf") == text
    assert machines.bob.read(f"{configuration.OVERWRITTEN}/etc/filter.conf") == "bob's own"
