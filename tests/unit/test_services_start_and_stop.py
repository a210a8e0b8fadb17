# SPDX-License-Identifier: GPL-2.0-or-later
"""A start or a stop meets another start: one by hand, by the boot, or by systemd's queue."""

from __future__ import annotations

import pytest
from kopano_machine import RESOURCE, program, unit
from kopano_node import Node

from mailha.services import records

LOCK = f"{records.LOCK_DIRECTORY}/{RESOURCE}"
REQUEST = f"{records.STOP_REQUEST_DIRECTORY}/{RESOURCE}"


def test_stop_also_ends_what_a_running_start_launches_later(node: Node) -> None:
    files, requested = node.machine.files, []

    def finish_start() -> None:
        requested.append(files.exists(REQUEST))
        node.machine.processes.run(program("server"))
        files.locked_by_others.remove(LOCK)

    files.locked_by_others.add(LOCK)
    node.machine.clock.after(25.0, finish_start)
    answer = node.stop(timeout=60)
    assert answer.code == 0 and "stopping anyway" in answer.log and node.alive() == []
    assert requested == [True] and not files.exists(REQUEST)


def test_request_of_a_killed_stop_does_not_block_the_start(node: Node) -> None:
    node.machine.files.put(REQUEST, b"")
    assert node.start().code == 0


def test_start_that_yields_to_a_stop_records_no_version(node: Node, monkeypatch) -> None:
    monkeypatch.setattr(
        "mailha.products.kopano.mailserver.Kopano.prepare_start",
        lambda *_: node.machine.files.put(REQUEST, b""),
    )
    assert "a stop was requested" in node.start().reason
    assert node.launched() == [] and not node.is_marked() and not list(node.data.iterdir())


def test_newer_data_that_appear_during_the_wait_are_refused(node: Node) -> None:
    node.install("8.7.26.0-1")
    node.started().stops()
    [record] = node.data.iterdir()
    hidden = record.rename(node.data / "hidden")
    node.install("8.7.25.0-1")
    node.lose_database()
    node.machine.clock.after(20.0, lambda: hidden.rename(record))
    node.machine.clock.after(21.0, node.regain_database)
    answer = node.start()
    assert answer.code == 5 and "is older than 8.7.26" in answer.reason and node.alive() == []


def test_server_that_the_boot_started_is_restarted_cleanly(node: Node) -> None:
    """It may be writing to the directory that the mail disk now hides."""
    node.machine.systemd.start("kopano-server.service")
    early = node.main("server")
    early.program.term_takes = 5.0
    node.machine.clock.sleep(60.0)
    answer = node.start()
    assert answer.code == 0 and not early.here and "SIGKILL" not in answer.log


def test_queued_start_does_not_run_after_the_stop(node: Node) -> None:
    unit(node.machine, "server").queued = True
    node.machine.systemd.start("kopano-server.service")
    node.stops()
    node.machine.systemd.release("kopano-server.service")
    assert node.alive() == []


def test_second_start_completes_a_group(node: Node) -> None:
    node.started().lose("gateway")
    server = node.main("server")
    assert "gateway" in node.started().alive() and server.here


@pytest.mark.parametrize("instances, code", [("1", 0), ("2", 6)])
def test_only_a_clone_of_one_instance_starts(node: Node, instances: str, code: int) -> None:
    assert node.start(CRM_meta_clone_max=instances).code == code


def test_stop_uses_the_manager_of_the_start(node: Node) -> None:
    node.started()
    assert node.stop(manager="direct").code == 0
    assert ("stop", "kopano-server.service") in node.machine.systemd.calls


def test_second_start_without_systemd_launches_no_second_server(node: Node) -> None:
    node.started(manager="direct")
    node.machine.processes.table[node.processes("gateway")[0].pid].die(1)
    node.started(manager="direct")
    assert node.launched().count("server") == 1 and node.monitor(manager="direct").code == 0
