# SPDX-License-Identifier: GPL-2.0-or-later
"""The running Cyrus is found, and nobody else is taken for it."""

from __future__ import annotations

from pathlib import Path

import pytest
from cyrus_node import CyrusNode
from fake_machine import FakeMachine

from mailha.common import errors
from mailha.products.cyrus import master

QUERY = ("-q", "--qf", "installed %{VERSION}-%{RELEASE}\\n")


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
         capfd: pytest.CaptureFixture[str]) -> CyrusNode:
    """A node on which nothing runs."""
    return CyrusNode(tmp_path, monkeypatch, capfd)


def found(node: CyrusNode, configuration: str = "/etc/imapd.conf") -> int:
    """Return the pid of the master, 0 for none."""
    process = master.find(node.machine, configuration, 5.0)
    return process.pid if process is not None else 0


@pytest.mark.parametrize("executable", [
    "/usr/lib/cyrus/bin/master", "/usr/libexec/cyrus-imapd/cyrus-master", "/usr/sbin/cyrmaster",
    "/usr/lib/cyrus-imapd/master (deleted)"])
def test_it_is_found_by_its_program(node: CyrusNode, executable: str) -> None:
    assert found(node) == 0
    node.run_cyrus(executable=executable)
    assert found(node) == 4711


@pytest.mark.parametrize("arguments, configuration", [
    ("master\0-d\0", "/etc/imapd.conf"), ("", "/etc/imapd.conf"),
    ("master\0-C\0/etc/imapd-b.conf\0", "/etc/imapd-b.conf"),
    ("master\0-dC/etc/imapd-b.conf\0", "/etc/imapd-b.conf"),
    ("master\0-l\x0032\0-M\0/etc/cyrus.conf\0-D\0", "/etc/imapd.conf")])
def test_of_two_servers_on_one_node_each_finds_its_own(
        node: CyrusNode, arguments: str, configuration: str) -> None:
    """Two buddies run one configuration each, and both on one node while the other is down."""
    node.run_cyrus(arguments=arguments)
    for asked in ("/etc/imapd.conf", "/etc/imapd-b.conf"):
        assert found(node, asked) == (4711 if asked == configuration else 0)


@pytest.mark.parametrize("told", ["/etc//imapd-b.conf", "/etc/./imapd-b.conf", "./imapd-b.conf",
                                  "imapd-b.conf", "/etc/cyrus/b.conf"])
def test_the_same_file_by_another_name_is_the_same_server(node: CyrusNode, told: str) -> None:
    node.put("/etc/imapd-b.conf", "")
    node.link("/etc/cyrus/b.conf", "../imapd-b.conf")
    node.run_cyrus(arguments=f"cyrmaster\0-C\0{told}\0")
    node.link("/proc/4711/cwd", "/etc")
    assert found(node, "/etc/imapd-b.conf") == 4711
    assert found(node) == 0


def test_two_masters_of_two_files_are_never_taken_for_each_other(node: CyrusNode) -> None:
    node.run_cyrus(pid=4711, arguments="cyrmaster\0-C\0/etc/imapd-a.conf\0")
    node.run_cyrus(pid=4712, arguments="cyrmaster\0-C\0/etc/imapd-b.conf\0")
    assert [found(node, f"/etc/imapd-{name}.conf") for name in "abc"] == [4711, 4712, 0]


def test_postfix_s_master_is_not_cyrus_s(node: CyrusNode) -> None:
    node.run_cyrus(executable="/usr/lib/postfix/sbin/master", arguments="master\0-w\0")
    assert found(node) == 0


def test_a_cyrus_in_a_container_is_nobody_s_business(node: CyrusNode) -> None:
    node.run_cyrus()
    namespace = node.root / "proc/4711/ns/pid"
    namespace.unlink()
    node.link("/proc/4711/ns/pid", "pid:[2]")
    assert found(node) == 0


def test_only_a_namespace_that_is_not_ours_has_other_mounts(node: CyrusNode) -> None:
    node.run_cyrus()
    process = node.machine.processes.read(4711)
    assert process is not None and not master.sees_other_mounts(node.machine, process)
    (node.root / "proc/4711/ns/mnt").unlink()
    assert not master.sees_other_mounts(node.machine, process)      # it has gone
    node.link("/proc/4711/ns/mnt", "mnt:[2]")
    assert master.sees_other_mounts(node.machine, process)


def test_where_no_program_tells_the_version_the_package_does() -> None:
    machine = FakeMachine()
    machine.children.answer(["dpkg-query"], code=1)
    machine.children.answer(["rpm"], code=1)
    machine.children.answer(["rpm", *QUERY, "cyrus-imapd"], stdout=b"installed 2.4.17-15.el7\n")
    found = master.version(machine, "/usr/lib/cyrus-imapd/master", "/etc/imapd.conf", 20.0)
    assert found.text == "2.4.17-15.el7"
    with pytest.raises(errors.Failed, match="cannot determine the version"):
        master.version(machine, "/srv/own/bin/master", "/etc/imapd.conf", 20.0)
