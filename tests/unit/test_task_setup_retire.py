# SPDX-License-Identifier: GPL-2.0-or-later
"""A unit that leaves the site does not start on the standby of the fake pair."""

from __future__ import annotations

import pytest
from fake_pair import interrupted, serving_pair
from fake_pair.inventory import add_service
from fake_pair.machine import BOOT_TIME

from mailha.check.site import SiteFacts
from mailha.services import contents, guards

SETUP = "setup --answers /root/answers"
SERVICE, TIMER = UNITS = ("fetchmail.service", "fetchmail.timer")


def adopted():
    pair = serving_pair(recipient="")
    for name in UNITS:
        add_service(pair.alice, name)
        pair.bob.add_unit(name, enabled=True)
    pair.alice.relations[TIMER] = {"Triggers": SERVICE}
    pair.alice.facts["site"] = SiteFacts(units=[SERVICE])
    pair.alice.write("/root/answers", "load: yes", 0o600)
    assert pair.run(SETUP).code == 0, pair.result
    return pair


def retired(how="mask"):
    pair = adopted()
    inventory = pair.alice.inventory
    inventory.units = [unit for unit in inventory.units if unit.name != SERVICE]
    if how == "mask":
        pair.alice.execute("systemctl", "mask", SERVICE)
    else:
        del pair.alice.systemd.installed[SERVICE]
    return pair


def starts_on_standby(pair):
    pair.bob.reboot()
    pair.clock.sleep(BOOT_TIME)
    return any(map(pair.bob.is_active, UNITS))


@pytest.mark.parametrize("how", ["mask", "purge"])
def test_retired_service_and_its_timer_start_on_neither_node(how):
    pair = retired(how)
    plan = pair.run(f"{SETUP} --dry-run").out
    assert f"bob: stop and disable the retired {SERVICE}, {TIMER}" in plan
    assert pair.run(SETUP).code == 0
    assert not any(map(pair.alice.is_active, UNITS)) and not starts_on_standby(pair)
    for machine in (pair.alice, pair.bob):
        assert "fetchmail" not in machine.read(contents.FILE)
        assert not machine.glob(f"{guards.DIRECTORY}/fetchmail*")


@pytest.mark.all
def test_interrupted_retirement_starts_nothing_on_the_standby():
    for pair in interrupted(retired, SETUP):
        assert not starts_on_standby(pair)


def test_nothing_is_retired_while_a_node_is_off():
    pair = retired()
    pair.bob.power_off()
    code, _, err = pair.run(SETUP)
    assert code == 1 and "nothing was changed, because the other node" in err
    assert SERVICE in contents.read(pair.alice).guarded and pair.alice.is_active(TIMER)


def test_another_unit_cannot_start_a_retired_service():
    pair = retired()
    pair.bob.relations[SERVICE] = {"WantedBy": "redis.service"}
    assert "'mailha guards off retired' there" in pair.run(SETUP).out
    pair.bob.execute("systemctl", "start", SERVICE)
    assert not pair.bob.is_active(SERVICE)
    assert pair.run("guards off retired", on="bob").code == 0
    pair.bob.execute("systemctl", "start", SERVICE)
    assert pair.bob.is_active(SERVICE)


@pytest.mark.parametrize("is_shared", [False, True])
def test_reassigned_service_runs_on_the_standby_only_if_it_is_meant_for_both(is_shared):
    pair = adopted()
    answer = f"service.{SERVICE}: both" if is_shared else f"machine: {SERVICE}"
    pair.alice.write("/root/answers", answer, 0o600)
    assert pair.run(SETUP).code == 0
    assert pair.alice.is_active(SERVICE)
    assert pair.bob.is_active(SERVICE) == starts_on_standby(pair) == is_shared


def test_removal_of_the_package_does_not_let_the_site_start_on_the_standby():
    pair = adopted()
    assert pair.run("removal --force", on="bob").code == 0
    assert not pair.bob.read(guards.path_of(SERVICE)) and not starts_on_standby(pair)


@pytest.mark.parametrize("wanted_by", ["", "postgresql.service"])
def test_stopped_instance_of_a_template_is_retired_unless_it_is_wanted(wanted_by):
    pair, name = adopted(), "postgresql@15-main.service"
    add_service(pair.alice, name)
    assert pair.run(SETUP).code == 0 and name in pair.bob.read(contents.FILE)
    pair.alice.inventory.units.pop()
    pair.alice.execute("systemctl", "stop", name)
    pair.alice.relations[name] = {"WantedBy": wanted_by}
    assert pair.run(SETUP).code == 0
    assert (name in pair.bob.read(contents.FILE)) == bool(wanted_by)
