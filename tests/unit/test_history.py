# SPDX-License-Identifier: GPL-2.0-or-later
"""The last backup, drill and failover are known on both nodes."""

from __future__ import annotations

import json

import pytest
from fake_pair import serving_pair

from mailha.site.records import history
from mailha.tasks.backup.backup_result import BackupRecorder


def back_up(machine, failure=""):
    with machine.process():
        BackupRecorder(machine, pytest.fail, ["alice", "bob"]).record(failure)
    return machine.clock.wall()


def last_backup(pair, node, options=""):
    return json.loads(pair.run(f"status --json {options}", on=node)[1])["last_backup"]["time"]


@pytest.mark.parametrize("options", ["", "--probe"])
def test_record_of_a_backup_does_not_die_with_its_node(options):
    pair = serving_pair()
    success = back_up(pair.alice)
    pair.alice.reboot(is_clean=False)
    pair.cluster.confirm_fencing("alice")
    assert last_backup(pair, "bob", options) == success


def test_node_that_was_away_gets_the_record_and_keeps_it_across_a_boot():
    pair = serving_pair()
    success = back_up(pair.alice)
    pair.clock.sleep(60)
    back_up(pair.alice, "tar exited with code 2")
    pair.cluster.attributes.clear()
    for node in ("alice", "bob"):
        assert pair.run("watch", on=node)[0] == 0
    pair.cluster.leave(pair.alice)
    pair.cluster.attributes.clear()
    assert last_backup(pair, "bob") == success


def test_neither_a_damaged_record_nor_a_wrong_clock_hides_the_next_backup():
    pair = serving_pair()
    future = pair.clock.wall() + 365 * 86400
    pair.alice.write(history.SHARED, json.dumps({"backup": {"time": 1, "last_success": future}}))
    pair.cluster.attributes[history.ATTRIBUTE, "bob"] = "damaged"
    assert back_up(pair.alice) == last_backup(pair, "alice")
