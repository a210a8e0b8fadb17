# SPDX-License-Identifier: GPL-2.0-or-later
"""A program of the mail server that somebody runs beside it: a tool, or a second server?

Imports call kopano-dagent, administrators kopano-search --reindex, cron calls Cyrus's squatter.
A probe comes with each cleanup and refresh, and what it calls failed is restarted as a whole.
"""

from __future__ import annotations

from pathlib import Path

import bluemind_node
import cyrus_instance
import pytest
from fake_machine import Program
from kopano_node import Node

DAGENT, SEARCH = "/usr/sbin/kopano-dagent", "/usr/sbin/kopano-search"
IMPORT = Program(DAGENT, arguments=["kopano-dagent", "-c", "/etc/kopano/dagent.cfg", "-q", "anna"])


@pytest.fixture
def cyrus(tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
          ) -> cyrus_instance.Node:
    """A node with two instances, neither of which runs."""
    node = cyrus_instance.Node(tmp_path, capfd)
    cyrus_instance.prepare(monkeypatch, node)
    return node


def test_a_delivery_by_hand_is_no_service_of_kopano(node: Node) -> None:
    node.started()
    delivery = node.machine.processes.run(IMPORT)
    assert node.probe().code == 0 and node.monitor().code == 0
    assert node.stop().code == 0
    assert delivery.here and delivery.terms == 0, "it holds no data, and its letter would be lost"
    assert node.probe().code == 7
    assert node.start().code == 0 and delivery.terms == 0


@pytest.mark.parametrize("option", ["-l", "-d", "-vl", "--listen"])
def test_a_dagent_that_listens_is_one_and_ends_with_the_others(node: Node, option: str) -> None:
    node.started()
    second = node.machine.processes.run(Program(DAGENT, arguments=[DAGENT, option]))
    answer = node.probe()
    assert answer.code == 0, "a second one harms nobody"
    assert node.stop().code == 0 and not second.here


def test_a_reindexing_by_hand_is_no_search_of_kopano(node: Node) -> None:
    node.parameters["services"] = "server search"
    node._add("search")
    python = "/usr/bin/python3.11"
    reindexing = node.machine.processes.run(
        Program(python, arguments=["python3", SEARCH, "--reindex", "-u", "anna"]))
    assert node.probe().code == 7
    assert node.stop().code == 0 and reindexing.here
    node.machine.processes.run(Program(python, arguments=["python3", SEARCH]))
    answer = node.probe()
    assert answer.code == 1 and "search runs outside of its unit" in answer.reason


@pytest.mark.parametrize("tool, manager", [
    ("squatter", "systemd"), ("sync_client", "direct"), ("cyr_expire", "systemd")])
def test_a_tool_of_cyrus_that_cron_has_started(cyrus: cyrus_instance.Node, tool: str, manager: str
                                               ) -> None:
    """On the passive node a probe that says "failed" restarts the mail of the active one."""
    cyrus.machine.children.programs[cyrus_instance.MASTER] = cyrus.one.master()
    cyrus.machine.processes.run(cyrus.one.child(tool))
    assert cyrus.probe(manager=manager).code == 7
    assert cyrus.start(manager=manager).code == 0
    assert cyrus.probe(manager=manager).code == 0 and cyrus.monitor(manager=manager).code == 0
    again = cyrus.machine.processes.run(cyrus.one.child(tool))
    assert cyrus.stop(manager=manager).code == 0
    assert not again.here, "it works on the data, which is to go to the other node"


def test_a_master_of_cyrus_by_hand_is_a_second_server(cyrus: cyrus_instance.Node) -> None:
    cyrus.machine.processes.run(cyrus.one.master())
    assert cyrus.probe().code == 1
    assert cyrus.stop().code == 0 and cyrus.probe().code == 7


def test_a_tool_of_the_cyrus_of_bluemind(mailnode: bluemind_node.Node) -> None:
    mailnode.started()
    mailnode.machine.processes.run(Program("/usr/lib/cyrus/bin/squatter", arguments=["squatter"]))
    assert mailnode.probe().code == 0
    mailnode.stops()


@pytest.mark.parametrize("manager", ["systemd", "direct"])
def test_a_kopano_behind_a_link(node: Node, tmp_path: Path, manager: str) -> None:
    """/opt/kopano leads to the release in use, and the kernel names a process by that."""
    (tmp_path / "kopano-8.7.25").mkdir()
    (tmp_path / "kopano").symlink_to("kopano-8.7.25")
    node.parameters.update(binary_dir=f"{tmp_path}/kopano", manager=manager)
    for name in node.names:
        unit = node.machine.systemd._units[f"kopano-{name}.service"]
        assert unit.program is not None
        unit.program.executable = path = f"{tmp_path}/kopano-8.7.25/kopano-{name}"
        unit.program.arguments[0] = f"{tmp_path}/kopano/kopano-{name}"
        unit.properties["commands"] = [unit.program.arguments]
        node.machine.children.programs[path] = unit.program
        for each in (path, unit.program.arguments[0]):
            node.machine.files.put(each, b"")
            node.machine.children.answer([each, "-V"], stdout=b"Product version: 8,7,25,0\n")
    node.started()
    assert node.monitor().code == 0 and node.probe().code == 0
    node.machine.files.remove("/run/mailha/active/" + node.resource)
    assert node.stop().code == 0
    assert not [each for each in node.machine.processes.table.values()
                if "kopano-8.7.25" in each.program.executable]
