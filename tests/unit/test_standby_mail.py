# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail of the standby's own programs: iRedAPD's list of trusted hosts, and Exim's queue."""

from __future__ import annotations

import os
import runpy

import pytest
from fake_pair import FakePair

from mailha.check import local_mail
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.products import programs


@pytest.mark.parametrize("own", ["['192.0.2.7']", "('192.0.2.7',)", "[\n'192.0.2.7']  # printer"])
def test_iredapd_does_not_reject_the_standby(tmp_path, own):
    settings, table = tmp_path / "settings.py", tmp_path / "nodes.cidr"
    settings.write_text(f"MYNETWORKS = {own}")

    def run(script):
        script = script.replace(programs.IREDAPD.files[0], str(settings))
        script = programs.CONFIGURE_VARIABLES + script.replace(programs.TRUSTED_TABLE, str(table))
        return local(Machine()).run_editor(script, "192.0.2.50", "192.0.2.11")

    assert run(programs.IREDAPD.inspect)
    assert run(programs.IREDAPD.configure) == run(programs.IREDAPD.inspect) == ""
    assert list(runpy.run_path(str(settings))["MYNETWORKS"]) == ["192.0.2.7"]
    table.write_text("# Made by setup\n\n#192.0.2.12 OK\n192.0.2.11 OK\n")
    assert runpy.run_path(str(settings))["MYNETWORKS"] == ["192.0.2.7", "192.0.2.11"]


def test_old_message_of_exim_is_reported_only_on_the_standby():
    machine, message = FakePair().bob, "/var/spool/exim4/input/1abcde-000001-00-D"
    machine.write(message, "")
    os.utime(machine.path(message), (0, machine.clock.wall() - 1000))
    assert local_mail.collect(machine) is None
    machine.write("/var/spool/exim4/mailha-standby", "")
    finding = local_mail.finding("bob", local_mail.collect(machine))
    assert finding.level == "warning" and "-qff" in finding.remedy
