# SPDX-License-Identifier: GPL-2.0-or-later
"""The line "Last failover" tells a failover from a switchover that follows a fault."""

from __future__ import annotations

import json
import time

import pytest
from test_cli_check import node, proof_result  # noqa: F401
from test_cli_status import pair  # noqa: F401

from mailha.cluster import pacemaker


def is_called_failover(pair, *, fenced=False, stopped=False, fail_count=0):  # noqa: F811
    """Start the mail on alice, two minutes after a fault on bob."""
    pair.since = pair.machine.clock.wall()
    fault = pair.since - 120
    pair.show(fenced=fault if fenced else None)
    stop = f'<operation_history task="stop" rc="0" last-rc-change="{time.ctime(pair.since - 5)}"/>'
    failure = '<failure op_key="imapd_monitor_10000" node="bob" exitcode="1" ' \
        f'last-rc-change="{time.ctime(fault)}"/>'
    of_bob = f"""<node name="bob"><resource_history id="imapd" migration-threshold="3"
        fail-count="{fail_count}">{stop if stopped else ""}</resource_history></node>
        </node_history><failures>{failure if fail_count else ""}</failures>"""
    children = pair.machine.children
    children.answer(pacemaker.MONITOR, stdout=children.run(pacemaker.MONITOR, timeout=1)
                    .stdout.replace(b"</node_history>", of_bob.encode()))
    pair.minutes(1)
    return "after a failure" in json.loads(pair.status("--json").out)["last_failover"]["text"]


@pytest.mark.parametrize("fault", [{"fenced": True}, {"fail_count": 1}])
def test_switchover_soon_after_a_fault_is_no_failover(pair, fault):  # noqa: F811
    assert not is_called_failover(pair, stopped=True, **fault)


@pytest.mark.parametrize("fault", [{"fenced": True}, {"fail_count": 3, "stopped": True}])
def test_move_that_a_fault_has_forced_is_a_failover(pair, fault):  # noqa: F811
    assert is_called_failover(pair, **fault)


def test_failover_is_shown_before_the_timer_has_run(pair):  # noqa: F811
    pair.since = pair.machine.clock.wall()
    pair.show(fenced=pair.since - 2)
    assert "after a failure on bob" in pair.status().out


def test_later_switchover_does_not_change_the_time_of_the_failover(pair):  # noqa: F811
    """A reboot of the fenced node erases the stop that shows the switchover."""
    failover = pair.since = pair.machine.clock.wall()
    pair.show(fenced=failover - 2)
    pair.minutes(2)
    pair.since = pair.machine.clock.wall()
    pair.show(fenced=failover - 2)
    assert json.loads(pair.status("--json").out)["last_failover"]["time"] == int(failover)
