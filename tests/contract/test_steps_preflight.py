# SPDX-License-Identifier: GPL-2.0-or-later
"""What setup asks of machines without a cluster, and its small steps, with the real programs."""

import pytest

from mailha.common import errors
from mailha.pair.paths import WATCH_BEFORE
from mailha.site.hardware.devices import BMC_PASSWORD, write_password
from mailha.site.inventory.inventory import Inventory
from mailha.site.records import watch_settings
from mailha.steps import watch_timer
from mailha.tasks import preflight
from mailha.tasks.setup import change
from mailha.tasks.setup.steps import adoption, alerts, holding, node_timeout


def test_what_a_new_machine_lacks_is_an_answer(machines):
    pair = machines.plan(directories=[])
    preflight.require_tools(pair.nodes)
    for node in pair.nodes:
        assert not node_timeout.is_set(node, 3)
        assert not alerts.relayhost(node)
        assert not alerts.is_local_domain(node, "example.com")
        assert watch_settings.FILE in alerts.test_delivery(node)
        assert not change.stored_password(node, BMC_PASSWORD)
        write_password(node, BMC_PASSWORD, "it's secret")
        assert change.stored_password(node, BMC_PASSWORD) == "it's secret"
    assert alerts.is_cluster_host(pair, machines.bob.address)
    assert not alerts.is_cluster_host(pair, "relay.invalid")
    machines.alice.sh("mkdir /mnt/nas; mount -t tmpfs nas:/mail /mnt/nas")
    with pytest.raises(errors.Failed, match="nas:/mail is mounted at /mnt/nas on alice, but not"):
        preflight.require_network_mounts(pair, Inventory(network=["/mnt/nas"]), [])


def test_first_alert_settings_are_saved_for_undo(machines):
    original = "# by hand\ntest-mailbox: probe@example.com\n"
    machines.alice.write(watch_settings.FILE, original, 0o600)
    pair = machines.plan(directories=[])
    for password in ("first", "second"):
        for step in watch_timer.settings_steps(pair, {"test_password": password}):
            step.apply()
            assert step.done()
    assert [host.read(WATCH_BEFORE) for host in machines.hosts] == [original, ""]
    assert machines.alice.path(WATCH_BEFORE).stat().st_mode & 0o777 == 0o600


def test_unit_is_held_while_its_last_files_are_copied(machines):
    bob, node = machines.bob, machines.nodes[1]
    drop_in = f"{holding.RUNTIME_UNITS}/web.service.d/{holding.DROP_IN}"
    bob.add_unit("web.service")
    bob.write("/srv/old web/a/late file", "text")
    holding.release_units(node)
    holding.hold_units(node, ["web.service"])
    assert bob.read(drop_in) and not bob.is_active("web.service")
    node.script(adoption.COPY_LATE_FILES, "/srv/old web", "/srv/web", "1000")
    holding.release_units(node)
    assert bob.read("/srv/web/a/late file") == "text" and bob.read(drop_in) is None
