# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha drill --watchdog` skips fencing levels, and always restores them."""

from __future__ import annotations

import contextlib

import pytest
from configurations import BOTH, configuration, device, properties
from fake_machine import FakeMachine

from mailha.cluster import cib, pacemaker
from mailha.common import errors
from mailha.pair import access
from mailha.pair.node import Node
from mailha.tasks.drill import watchdog

DISKLESS = properties(have_watchdog="true", stonith_watchdog_timeout="20s")
SBD = device("sbd", agent="fence_sbd")


def pair(options, resources, *levels):
    topology = "".join(f'<fencing-level id="l{index}" target="bob" index="{index}" '
                       f'devices="{names}"/>' for index, names in enumerate(levels, 1))
    return cib.parse(configuration(options=options, resources=resources,
                                   more=f"<fencing-topology>{topology}</fencing-topology>"))


BEHIND_BMCS = pair(DISKLESS, BOTH, "st-bob", "watchdog")


@pytest.mark.parametrize("cluster, is_default, skipped", [
    (pair(DISKLESS, ""), True, {}), (pair("", SBD), False, {}),
    (BEHIND_BMCS, False, {1: ["st-bob"]}),
    (pair("", BOTH + SBD, "st-bob", "a,b", "sbd"), False, {1: ["st-bob"], 2: ["a", "b"]})])
def test_levels_before_the_watchdog_are_skipped(cluster, is_default, skipped):
    assert watchdog.is_only_fencing(cluster, "bob") == is_default
    assert watchdog.earlier_levels(cluster, "bob") == skipped


@pytest.mark.parametrize("cluster, words", [
    (pair("", BOTH), "bob is not fenced by a watchdog"),
    (pair(DISKLESS, BOTH), "has no level for bob")])
def test_a_drill_that_would_use_the_bmc_is_refused(cluster, words):
    with pytest.raises(errors.Failed, match=words):
        watchdog.earlier_levels(cluster, "bob")


def test_failed_reset_is_reported_and_the_bmc_level_is_restored(monkeypatch):
    machine = FakeMachine()
    monkeypatch.setattr(access, "other_node", lambda *_: contextlib.nullcontext(
        Node(machine, "bob")))
    for program in ("systemd-run", "systemctl", "/usr/sbin/stonith_admin"):
        machine.children.answer([program])
    machine.children.answer(pacemaker.MONITOR,
                            stdout=b'<r><nodes><node name="bob" online="true"/></nodes></r>')
    with pytest.raises(errors.Failed, match="the watchdog has not reset bob"), \
            watchdog.resetting(machine, BEHIND_BMCS, "bob"):
        pytest.fail("the drill continued")
    restore, remove, _, resume, suspend, *_, last = [
        " ".join(ran.argv) for ran in machine.children.ran]
    assert "ExecStopPost=-/usr/sbin/stonith_admin --register-level bob --index 1" in restore
    assert remove == "/usr/sbin/stonith_admin --deregister-level bob --index 1"
    assert "SIGCONT" in resume and "SIGSTOP" in suspend
    assert machine.clock.slept < watchdog.RESET_TIMEOUT
    assert last == f"systemctl stop {watchdog.UNIT}"
