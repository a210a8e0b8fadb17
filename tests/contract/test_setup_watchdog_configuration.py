# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` adds and removes the configuration for a watchdog, with the real cibadmin."""

from __future__ import annotations

import shlex
from dataclasses import replace
from xml.etree import ElementTree

import pytest

import clusterplan
import sample_sites
from mailha.cluster import cib
from mailha.site.render import render, render_fencing
from mailha.tasks.setup.steps import sbd
from test_examples import OF_OLD
from test_setup_configuration import loaded, machine, on_file, patched  # noqa: F401 (a fixture)

# ruff: noqa: F811 (the fixture is a parameter)

pytestmark = pytest.mark.weekly


def configuration(text):
    return cib.parse(ElementTree.tostring(ElementTree.fromstring(text).find("configuration")))


def elements(text):
    return {element.get("id"): element.attrib for element in ElementTree.fromstring(text).iter()
            if element.get("id")}


@pytest.mark.parametrize("mirror, kind, disk", [("mail", "witness", ""),
                                                ("", "disk", "/dev/mapper/sbd")])
def test_watchdog_is_added_to_and_removed_from_a_running_pair(machine, mirror, kind, disk):
    site = replace(sample_sites.site("dovecot", mirror), watchdog=kind, sbd_disk=disk)
    new = patched(machine, clusterplan.empty_cib(machine), render.new_pair(site, old=OF_OLD))
    before = loaded(machine, "dovecot", mirror)
    switched = patched(machine, before, render_fencing.with_watchdog(site, configuration(before),
                                                             old=OF_OLD))
    guards = {name: {**element, "timeout": "120s"} for name, element in elements(before).items()
              if name.endswith("guard-start-0s")}
    assert guards and elements(switched) == {**elements(new), **guards}
    # The administrator has added the names of Pacemaker 3.0.2.
    on_file(machine, "crm_attribute --name fencing-watchdog-timeout --update 20; "
            "crm_attribute --name fencing-reaction --update panic")
    on_file(machine, shlex.join(sbd.removal_command(configuration(switched))))
    assert elements(machine.path("/new.xml").read_text()) == {**elements(before), **guards}
