# SPDX-License-Identifier: GPL-2.0-or-later
"""A program that has failed has not said "there is nothing", or "all is fine"."""

from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine

from mailha.cluster import cib, pacemaker
from mailha.common import errors
from mailha.pair.node import local
from mailha.services import contents
from mailha.site.addresses import lost_addresses
from mailha.steps import apt, cluster, units
from mailha.tasks import preflight
from mailha.tasks.restore import queues
from mailha.tasks.setup.steps import alerts, data
from mailha.tasks.update import release_checks

EMPTY_CIB = b"""<cib><configuration><crm_config/><nodes><node id="1" uname="alice"/></nodes>
<resources/><constraints/></configuration></cib>"""

VOLUME = SimpleNamespace(place="/mail", device="/dev/sdb")

QUESTIONS = {
    "postconf": lambda machine: queues.find(machine, cib.parse(EMPTY_CIB), []),
    "ip": lost_addresses.listed,
    "crm_mon": lambda machine: cluster.is_old_pacemaker(local(machine)),
    "crm_simulate": lambda machine: cluster._has_ordering_loop(local(machine)),
    "systemctl": lambda machine: units.enable(machine, ["postfix.service"]),
    "sh": lambda machine: preflight.own_python(local(machine)),
    "exim4": lambda machine: alerts.is_local_domain(local(machine), "example.org"),
    "timeout": lambda machine: data.size(local(machine), ["/mail"], []),
    "mountpoint -x": lambda machine: data._is_mounted(local(machine), VOLUME),
    "find": lambda machine: release_checks.schema_warnings(local(machine), local(machine)),
    "apt-cache": lambda machine: apt._behind(machine, {"postfix": "3.7"}, []),
}


@pytest.fixture
def machine():
    machine = FakeMachine()
    for path in (queues.MAIN_CF, lost_addresses.UNIT_FILE):
        machine.files.make_directory(path.rpartition("/")[0])
        machine.files.write_atomic(path, b"")
    machine.children.answer(list(pacemaker.OWN_NAME), stdout=b"alice\n")
    machine.children.answer(["mountpoint"], stdout=b"8:16\n")
    return machine


@pytest.mark.parametrize("program", QUESTIONS)
def test_program_that_is_killed_gives_no_answer(machine, monkeypatch, program):
    monkeypatch.setattr(type(local(machine)), "has_program", lambda node, name: name == "exim4")
    machine.children.answer(program.split(), code=137, stderr=b"Killed\n")
    with pytest.raises(errors.Failed, match="Killed|137"):
        QUESTIONS[program](machine)


def test_mariadb_that_cannot_test_its_settings_has_not_passed(machine, monkeypatch):
    site = contents.Contents(units=[contents.SiteUnit("mariadb.service", "services", True)])
    monkeypatch.setattr(contents, "read", lambda machine: site)
    monkeypatch.setattr(machine.systemd, "units", lambda names: {})
    machine.children.answer(["runuser"], code=127)
    faults, untested = release_checks.test_syntax(machine)
    assert not faults and "exited with code 127" in untested[0]
