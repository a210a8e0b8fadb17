# SPDX-License-Identifier: GPL-2.0-or-later
"""The rules for warnings from a BMC's readings. tests/contract reads simulated BMCs."""

from __future__ import annotations

import time

import configurations
import pytest

from mailha.cluster import cib
from mailha.node.commands import ChildTimedOut
from mailha.node.machine import Machine
from mailha.status import hardware
from mailha.why import bmc

DAY = 86400


@pytest.fixture
def read_bmc(monkeypatch):
    def read(*errors, faults=(), unread=""):
        """errors: the age in days, None for no date, and the text."""
        log = [bmc.BmcEvent(0 if days is None else time.time() - days * DAY, text)
               for days, text in errors]
        monkeypatch.setattr(bmc, "read", lambda *_: bmc.BmcReading(log, log, list(faults), unread))
        return hardware.read(Machine(), None, ["bob"])[0]
    return read


def test_fault_is_a_warning_even_if_other_sensors_failed(read_bmc):
    part = read_bmc(faults=["PS2:\x1b Failure"], unread="KeyError")
    finding, = hardware.findings([part])
    assert (finding.check, finding.level, finding.node) == ("hardware", "warning", "bob")
    assert finding.found.startswith("the BMC of bob reports PS2:\\x1b Failure; its sensors cannot")
    assert finding.why and finding.remedy


@pytest.mark.parametrize("days, state, listed", [
    (0.9, "warning", 1), (1.1, "ok", 1), (31, "ok", 0)])
def test_logged_error_warns_for_a_day_and_is_listed_for_a_month(read_bmc, days, state, listed):
    part = read_bmc((days, "DIMM A2"))
    assert (part.state, len(part.events)) == (state, listed)
    assert len(hardware.findings([part])) == (state == "warning")


def test_five_newest_distinct_errors_are_listed(read_bmc):
    part = read_bmc(*[(0.1, "DIMM")] * 9, *((days, f"fan {days}") for days in range(9, 1, -1)))
    assert [event.text for event in part.events] == ["DIMM", "fan 2", "fan 3", "fan 4", "fan 5"]


def test_errors_without_a_valid_date_are_counted_and_do_not_warn(read_bmc):
    part = read_bmc((None, "DIMM"), (-400, "fan"))
    assert part.state == "ok" and part.text.endswith("logged errors without a valid date: 2")


def test_unread_sensors_are_unknown(read_bmc):
    part = read_bmc(unread="KeyError: 'Memory'")
    assert part.state == "unknown" and "no fault" not in part.text and "web interface" in part.text


def test_unresponsive_or_missing_bmc_is_unknown(monkeypatch):
    def hang(function, timeout):
        raise ChildTimedOut("it hangs", command=["ask"], remedy="look for a dead file system")

    machine = Machine()
    monkeypatch.setattr(machine.children, "bounded", hang)
    alice, bob = hardware.read(machine, cib.parse(configurations.configuration(
        resources=configurations.device("bmc", targets="bob"))), ["alice", "bob"])
    assert (alice.state, bob.state) == ("unknown", "unknown")
    assert "no fence device uses the BMC of alice; read its" in alice.text
    assert "timed out after 60 s; check the address" in bob.text
