# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that copy the site to the mail disk, with real disks and mounts."""

import pytest

from mailha.steps import configuration, data, units, volumes

pytestmark = pytest.mark.extended


def test_site_reaches_the_standby(machines):
    alice, bob = machines.hosts
    alice.write("/var/vmail/anna/new/1", "mail")
    alice.write("/etc/filter.conf", "rules")
    alice.add_unit("filter.service")
    pair = machines.plan(machines.add_disk())
    volumes.FormatDisk(pair, pair.site.volumes[0], "id", journal_data=False).apply()
    data.FirstCopy(pair, data.CopyState()).apply()
    configuration.CopyConfiguration(pair.standby, pair).apply()
    units.StopSingleServer(pair.active, pair).apply()
    assert not alice.is_active("filter.service")
    assert bob.read("/etc/filter.conf") == "rules"
    assert bob.sh("mount /dev/san /mnt; cat /mnt/var/vmail/anna/new/1") == "mail"
