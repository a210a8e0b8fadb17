# SPDX-License-Identifier: GPL-2.0-or-later
"""A running pair adopts a new service with its data."""

from __future__ import annotations

import pytest
from scripted_node import ScriptedNode, interrupted_at_each_command

import sample_sites
from mailha.common import errors
from mailha.services import contents
from mailha.site.model.model import Pair
from mailha.steps import runner
from mailha.tasks.setup.steps import adoption

STOP, START = "systemctl stop -- redis.service", "systemctl start -- redis.service"
MOUNT = "site-mounts start"


def with_new_redis(outputs=()):
    return Pair(sample_sites.site(), ScriptedNode("bob", {
        **dict(outputs), f"cat {contents.FILE}": contents.Contents().to_json(), "date +%s": "1000",
        "list-units": "redis.service", "set_aside": []}), ScriptedNode("alice"))


def mount(pair):
    redis = adoption.Adoption(pair, ["/var/lib/redis"], ["redis.service"])
    runner.run([adoption.MountDirectories(redis)], print)


def test_new_service_restarts_on_its_copy_and_mail_keeps_running():
    pair = with_new_redis()
    mount(pair)
    log = pair.active.log
    assert log.index(STOP) < log.index("rsync") < log.index(MOUNT) < log.index(START)
    assert "target-role" not in log and "/var/lib/redis" in pair.standby.log


def test_interruption_does_not_leave_the_service_stopped():
    outcomes = {(STOP in pair.active.log, MOUNT in pair.active.log, START in pair.active.log)
                for pair in interrupted_at_each_command(with_new_redis, mount)}
    assert outcomes == {(False, False, False), (True, True, True)}


def test_service_runs_on_its_original_data_after_a_failed_copy():
    pair = with_new_redis({"rsync": errors.Failed("no room")})
    with pytest.raises(errors.Failed, match="no room"):
        mount(pair)
    assert START in pair.active.log and "set_aside" not in pair.active.log
    assert not pair.standby.ran


def test_service_does_not_start_if_its_mount_fails():
    pair = with_new_redis({MOUNT: errors.Failed("no room")})
    with pytest.raises(errors.Failed, match="no room"):
        mount(pair)
    assert START not in pair.active.log
