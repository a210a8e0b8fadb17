# SPDX-License-Identifier: GPL-2.0-or-later
"""A program of the mail server that runs outside its unit is either a tool or a second server.

Imports call kopano-dagent, administrators call kopano-search --reindex, and cron calls Cyrus's
squatter. Every cleanup and refresh runs a probe, and a failed probe restarts the whole resource.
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


def test_manual_delivery_is_not_a_kopano_service(node: Node) -> None:
    node.started()
    delivery = node.machine.processes.run(IMPORT)
    assert node.probe().code == 0 and node.monitor().code == 0
    assert node.stop().code == 0
    assert delivery.here and delivery.terms == 0, "it holds no data, and its message would be lost"
    assert node.probe().code == 7
    assert node.start().code == 0 and delivery.terms == 0


@pytest.mark.parametrize("option", ["-l", "-d", "-vl", "--listen"])
def test_listening_dagent_is_a_service_and_is_stopped(node: Node, option: str) -> None:
    node.started()
    second = node.machine.processes.run(Program(DAGENT, arguments=[DAGENT, option]))
    answer = node.probe()
    assert answer.code == 0, "a second dagent does no harm"
    assert node.stop().code == 0 and not second.here


def test_manual_reindex_is_not_the_search_service(node: Node) -> None:
    node.parameters["services"] = "server search"
    node._add("search")
    python = "/usr/bin/python3.11"
    reindexing = node.machine.processes.run(
        Program(python, arguments=["python3", SEARCH, "--reindex", "-u", "anna"]))
    assert node.probe().code == 7
    assert node.stop().code == 0 and reindexing.here
    node.machine.processes.run(Program(python, arguments=["python3", SEARCH]))
    answer = node.probe()
    assert answer.code == 1 and "search is running outside its unit" in answer.reason


@pytest.mark.parametrize("tool, manager", [
    ("squatter", "systemd"), ("sync_client", "direct"), ("cyr_expire", "systemd")])
def test_cyrus_tool_from_cron_passes_the_probe_and_is_stopped(
        cyrus: cyrus_instance.Node, tool: str, manager: str) -> None:
    """A failed probe on the standby restarts the mail on the active node."""
    cyrus.machine.children.programs[cyrus_instance.MASTER] = cyrus.one.master()
    cyrus.machine.processes.run(cyrus.one.child(tool))
    assert cyrus.probe(manager=manager).code == 7
    assert cyrus.start(manager=manager).code == 0
    assert cyrus.probe(manager=manager).code == 0 and cyrus.monitor(manager=manager).code == 0
    again = cyrus.machine.processes.run(cyrus.one.child(tool))
    assert cyrus.stop(manager=manager).code == 0
    assert not again.here, "it uses the data, which must move to the other node"


def test_manually_started_cyrus_master_is_a_second_server(cyrus: cyrus_instance.Node) -> None:
    cyrus.machine.processes.run(cyrus.one.master())
    assert cyrus.probe().code == 1
    assert cyrus.stop().code == 0 and cyrus.probe().code == 7


def test_cyrus_tool_in_bluemind_passes_the_probe(mailnode: bluemind_node.Node) -> None:
    mailnode.started()
    mailnode.machine.processes.run(Program("/usr/lib/cyrus/bin/squatter", arguments=["squatter"]))
    assert mailnode.probe().code == 0
    mailnode.stops()


@pytest.mark.parametrize("manager", ["systemd", "direct"])
def test_kopano_behind_a_symlink_is_recognised(node: Node, tmp_path: Path, manager: str) -> None:
    """/opt/kopano links to the release in use, and the kernel reports the resolved path."""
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
        for executable in (path, unit.program.arguments[0]):
            node.machine.files.put(executable, b"")
            node.machine.children.answer([executable, "-V"], stdout=b"Product version: 8,7,25,0\n")
    node.started()
    assert node.monitor().code == 0 and node.probe().code == 0
    node.machine.files.remove("/run/mailha/active/" + node.resource)
    assert node.stop().code == 0
    assert not [process for process in node.machine.processes.table.values()
                if "kopano-8.7.25" in process.program.executable]
